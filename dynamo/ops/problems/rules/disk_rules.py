"""Problem rules for a node's own disk: failures, low space and corruption."""

from __future__ import annotations

from collections.abc import Iterator

from dynamo.ops.capacity.rules import DAY_S, WEEK_S
from dynamo.ops.problems.rules.snapshot import DiskState, Problem, Remedy, Severity, Snapshot
from dynamo.text.phrases import format_count, format_size

MONTH_S = 30 * DAY_S
TRUSTED_S = 3 * DAY_S
"""The usage history required to warn a month, instead of a week, before a disk is full."""

LOW_SHARE = 0.2
"""Warn below this fraction of free space, unless the free space exceeds the node's own data."""

LOW_BYTES = 2 * 10**9
"""Below this many free bytes, the `LOW_SHARE` warning applies even if the node stores little
data."""


def disk_problems(seen: Snapshot) -> Iterator[Problem]:
    yield from _failures(seen)
    yield from _space_problems(seen)
    yield from _damages(seen)
    yield from _set_aside(seen)


def _the_disk(disk: DiskState, me: str) -> str:
    return f"The disk {disk.where} of {me}" if disk.is_listed else f"The disk of {me}"


def _failures(seen: Snapshot) -> Iterator[Problem]:
    disk = seen.disk
    me = seen.name
    means = f"{me} cannot store anything{' on it' * disk.is_listed}."
    if seen.neighbours:
        means += " Other nodes store its writes as hints."
    repair = Remedy(
        "Move the directory back if it was moved, or mount or repair the disk. Restart the node "
        "if the problem persists."
    )
    move = Remedy(
        f"If the disk is broken, stop {me}, copy what can be read of its data directory to a new "
        "disk, and start it there. The node then repairs the damaged data. Keep the old disk "
        "until then."
    )
    look = Remedy("Check the system log for disk errors.", "dmesg | tail")
    # For one of several disks, `disk_away` says how to replace it.
    remedies = (look,) if disk.is_listed else (repair, move)
    severity: Severity = "warn" if disk.is_listed else "bad"
    for fault in disk.faults:
        says = f"{_the_disk(disk, me)} is failing: {fault}"
        yield Problem("disk_fails", severity, me, says, means, remedies, stops=True)
    if disk.silent_s:
        says = f"{_the_disk(disk, me)} is unresponsive."
        yield Problem("disk_hangs", severity, me, says, means, (look,), stops=True)


def _space_problems(seen: Snapshot) -> Iterator[Problem]:
    disk = seen.disk
    me = seen.name
    make_room = Remedy("Free up space, or add a disk or a node.", f"df -h '{disk.where}'")
    inodes = ""
    if disk.inodes_free < LOW_SHARE * disk.inodes:
        inodes = f" {disk.inodes_free:,} of its {disk.inodes:,} inodes are free."
        make_room = Remedy(
            "Each chunk of a file takes one inode. Delete files, add a disk or a node, or move the "
            "data to a file system with more inodes, such as XFS.",
            f"df -i '{disk.where}'",
        )
    if disk.limit:
        means = f"{disk.limit} {me} cannot store new files. It still serves reads and deletes."
        more = Remedy(
            "Raise the virtual address space limit (`ulimit -v`, `LimitAS`) if there is one, and "
            "restart. Otherwise add a node, or use a kernel with a larger address space."
        )
        yield Problem(
            "disk_full", "bad", me, f"The store of {me} is full.", means, (more,), stops=True
        )
    elif disk.full:
        means = (
            f"{me} cannot store new files{' on it' * disk.is_listed}. It still serves reads and "
            f"deletes, because it reserves the last {format_size(disk.reserve)} of free space for "
            "that."
        )
        says = f"{_the_disk(disk, me)} is full.{inodes}"
        yield Problem("disk_full", "bad", me, says, means, (make_room,), stops=True)
    elif says := _early_warning(disk, me):
        says += inodes
        yield Problem("disk_fills", "warn", me, says, "No file is affected yet.", (make_room,))


def _early_warning(disk: DiskState, me: str) -> str:
    """Return a warning if the disk is low on space or will soon be full, otherwise ""."""
    ahead_s = MONTH_S if disk.growth_history_s >= TRUSTED_S else WEEK_S
    if disk.full_in_s is not None and disk.full_in_s < ahead_s:
        hours = max(round(disk.full_in_s / 3600), 1)
        soon = f"{hours / 24:.0f} days" if hours >= 48 else format_count(hours, "hour")
        return f"{_the_disk(disk, me)} will be full in {soon} at the current rate."
    # A small store on a large disk that other programs have filled is in no danger.
    if disk.free < min(LOW_SHARE * disk.size, max(disk.stored, LOW_BYTES)):
        return f"{_the_disk(disk, me)} has only {format_size(disk.free)} left for new files."
    return ""


def _damages(seen: Snapshot) -> Iterator[Problem]:
    disk = seen.disk
    me = seen.name
    part = seen.part
    if disk.restored:
        yield Problem(
            "folders_missing",
            "note",
            me,
            f"Directories disappeared from {disk.where}, and {me} recreated them.",
            "If they contained data, the node restores it from other replicas.",
            (Remedy(f"Exclude {disk.where} from cleanup jobs."),),
        )
    if disk.damaged:
        says = (
            f"{format_count(disk.damaged, 'replica')} on the disk of {part} "
            f"{'is' if disk.damaged == 1 else 'are'} damaged."
        )
        again = Remedy("Replace the disk if this happens again.")
        if seen.neighbours:
            means = "They are repaired from intact replicas on other nodes, if there are any."
            yield Problem("copies_damaged", "warn", me, says, means, (again,))
        else:
            means = "No other node has a replica, so the affected files cannot be read."
            restore = Remedy("List these files, and restore them from a backup.", "dynamo scrub")
            yield Problem("copies_damaged", "bad", me, says, means, (restore, again))


def _set_aside(seen: Snapshot) -> Iterator[Problem]:
    aside = seen.disk.set_aside
    me = seen.name
    if aside.stores:
        worst = max(reversed(aside.stores), key=lambda store: store.is_loss)
        remedies = [
            Remedy("Check the system log for disk errors.", "dmesg | tail"),
            Remedy(
                f"Once no files are missing, move {worst.folder} elsewhere to clear this notice."
            ),
        ]
        if worst.is_loss:
            remedies.insert(0, Remedy("Restore lost files from a backup."))
        says = f"The store of {seen.part} was damaged, and {me} has rebuilt it."
        severity: Severity = "warn" if worst.is_loss else "note"
        yield Problem("store_rebuilt", severity, me, says, worst.report, tuple(remedies))
    if aside.corrupt_bytes:
        yield Problem(
            "chunks_quarantined",
            "note",
            me,
            f"{format_size(aside.corrupt_bytes)} of corrupt chunks are in quarantine in "
            f"{seen.disk.where} on {me}.",
            "A chunk is reinstated if it reads correctly again. Its space is freed when it has "
            "been repaired, or its file is deleted.",
            (Remedy("Verify the chunks again, and list the affected files.", "dynamo scrub"),),
        )
    if aside.unclaimed:
        yield Problem(
            "chunks_unclaimed",
            "note",
            me,
            f"{aside.unclaimed} contains chunks that the store of {me} does not reference.",
            "They may belong to a newer or a lost store. They use disk space, and are never "
            "deleted.",
            (
                Remedy("If a newer store exists, stop the node and restore that store."),
                Remedy(f"Once no files are missing, move {aside.unclaimed} elsewhere."),
            ),
        )
