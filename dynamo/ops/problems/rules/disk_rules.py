"""Problem rules for a node's own disk: failures, low space and corruption."""

import errno
import re
from collections.abc import Iterator

from dynamo.api.problems import Remedy, Severity
from dynamo.ops.capacity.rules import DAY_S, WEEK_S
from dynamo.ops.problems.rules.metadata_rules import metadata_problems
from dynamo.ops.problems.rules.snapshot import DiskState, HealthSnapshot, Problem
from dynamo.ops.problems.rules.space_advice import (
    advise_on_others,
    advise_on_space,
    describe_space_holders,
    is_low,
)
from dynamo.text.phrases import format_count, format_size

MONTH_S = 30 * DAY_S
TRUSTED_HISTORY_S = 3 * DAY_S
"""The usage history required to warn a month, instead of a week, before a disk is full."""

_LMDB_CALL = re.compile(r"\b(mdb_\w+): ")

_OWNER_REMEDY = Remedy(
    "If another user, such as root, has written to the node's directories, give them back to the "
    "node's user with `chown -R`, and restart the node. Until then, those files count as damaged."
)

_OPEN_FILES_REMEDY = Remedy(
    "Raise its limit on open files (`ulimit -n`, `LimitNOFILE`) to 65536, and restart it."
)


def disk_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    yield from _disk_failure_problems(snapshot)
    yield from _space_problems(snapshot)
    yield from metadata_problems(snapshot)
    yield from _damage_problems(snapshot)
    yield from _quarantine_problems(snapshot)


def _describe_disk(disk: DiskState, node: str) -> str:
    return f"The disk {disk.path} of {node}" if disk.is_listed else f"The disk of {node}"


def _disk_failure_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    disk = snapshot.disk
    node = snapshot.name
    impact = f"{node} cannot store anything{' on it' if disk.is_listed else ''}."
    if snapshot.peers:
        impact += " Other nodes store its writes as hints."
    repair_remedy = Remedy(
        "Move the directory back if it was moved, or mount or repair the disk. Restart the node "
        "if the problem persists."
    )
    log_remedy = Remedy("Check the system log for disk errors.", "dmesg | tail")
    # For one of several disks, `disk_away` says how to replace it.
    remedies: tuple[Remedy, ...] = (
        (log_remedy,) if disk.is_listed else (repair_remedy, _advise_on_broken_disk(snapshot))
    )
    if disk.is_read_only:
        impact += " It still serves reads, but cannot start with this disk until it is writable."
        remount_remedy = Remedy(
            "Make the disk writable again. Writes then resume without a restart. If a repair needs "
            f"the disk unmounted, stop {node} only when clients can do without it, and repair one "
            "node at a time."
        )
        remedies = (log_remedy, remount_remedy, *remedies[1:])
    if disk.metadata is not None:
        remedies += (
            Remedy(
                f"Its database is on another disk, at {disk.metadata.path}. If that has failed, "
                'keep the others, and follow "Replacing the SSD" in the guide to disks.'
            ),
        )
    if errno.EACCES in disk.error_numbers:
        remedies = (_OWNER_REMEDY,)
    elif disk.error_numbers & {errno.EMFILE, errno.ENFILE}:
        impact = f"The disk is not at fault: {node} has run out of file descriptors."
        remedies = (_OPEN_FILES_REMEDY,)
    severity: Severity = "warn" if disk.is_listed else "bad"
    for fault in disk.faults:
        cause = _LMDB_CALL.sub("", fault).rstrip(".")
        message = f"{_describe_disk(disk, node)} is failing: {cause}."
        details = "".join(f" The failed call is {call}." for call in _LMDB_CALL.findall(fault))
        yield Problem("disk_fails", severity, node, message, impact + details, remedies, stops=True)
    if disk.silent_s:
        message = f"{_describe_disk(disk, node)} is unresponsive."
        yield Problem("disk_hangs", severity, node, message, impact, (log_remedy,), stops=True)


def _advise_on_broken_disk(snapshot: HealthSnapshot) -> Remedy:
    node = snapshot.name
    copy_advice = "copy what can be read of its data directory to a new disk, and start it there"
    if not snapshot.peers:
        return Remedy(f"If the disk is broken, stop {node}, {copy_advice}. Keep the old disk.")
    return Remedy(
        f"If the disk is broken, stop {node}, mount an empty disk, and let it join again, as "
        '"A disk died" in the recovery guide describes. It then recovers its files from the other '
        f"nodes. If it has the only replica of a file, as with n=1, instead {copy_advice}. Keep "
        "the old disk until `dynamo wait` succeeds."
    )


def _space_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    disk = snapshot.disk
    node = snapshot.name
    remedies = tuple(advise_on_space(snapshot))
    usage = describe_space_holders(snapshot)
    inode_note = ""
    if disk.lacks_inodes:
        inode_note = f" {disk.inodes_free:,} of its {disk.inodes:,} inodes are free."
    is_failing = bool(disk.faults or disk.silent_s)  # That problem says what still works.
    if disk.limit:
        impact = f"{disk.limit} {node} cannot store new files."
        if not is_failing:
            impact += " It still serves reads and deletes."
        limit_remedy = Remedy(
            "Raise that limit, and restart: `ulimit -f` or `LimitFSIZE` for the file size, and "
            "`ulimit -v` or `LimitAS` for the address space. If neither is set, add a disk, which "
            "gets a process of its own, or use a kernel with a larger address space."
        )
        yield Problem(
            "disk_full",
            "bad",
            node,
            f"The store of {node} is full.",
            impact,
            (limit_remedy,),
            stops=True,
        )
    elif not disk.stores_files:
        if disk.full or disk.is_reserve_low:
            yield _spare_directory_problem(disk, node)
    elif disk.full and disk.metadata and disk.metadata.is_full:
        message = f"{_describe_disk(disk, node)} is full too.{inode_note}"
        yield Problem("disk_fills", "warn", node, message, usage.strip(), remedies)
    elif disk.full:
        impact = f"{node} cannot store new files{' on it' if disk.is_listed else ''}."
        if not is_failing:
            impact += (
                " It still serves reads and deletes, because it reserves the last "
                f"{format_size(disk.reserve)} of free space for that."
            )
        impact += usage
        message = f"{_describe_disk(disk, node)} is full.{inode_note}"
        yield Problem("disk_full", "bad", node, message, impact, remedies, stops=True)
    elif message := _low_space_warning(disk, node):
        message += inode_note
        impact = f"No file is affected yet.{usage}"
        yield Problem("disk_fills", "warn", node, message, impact, remedies)


def _spare_directory_problem(disk: DiskState, node: str) -> Problem:
    """Report a data directory that stores no files. Its process leaves clients to the others."""
    return Problem(
        "disk_fills",
        "warn" if disk.is_reserve_low else "note",
        f"{node}:{disk.path}",
        f"The data directory {disk.path} of {node} has little free space.",
        f"It stores no files. Buckets and ring changes need part of its last "
        f"{format_size(disk.reserve)}.",
        (advise_on_others(disk),),
        stops=disk.full,
    )


def is_low_on_space(disk: DiskState) -> bool:
    """Return True if there is a problem whose advice depends on what holds the space."""
    return disk.stores_files and (disk.full or bool(_low_space_warning(disk, "")))


def _low_space_warning(disk: DiskState, node: str) -> str:
    """Return a warning if the disk is low on space or will soon be full, otherwise ""."""
    horizon_s = MONTH_S if disk.growth_history_s >= TRUSTED_HISTORY_S else WEEK_S
    if disk.full_in_s is not None and disk.full_in_s < horizon_s:
        hours = max(round(disk.full_in_s / 3600), 1)
        time_left = f"{hours / 24:.0f} days" if hours >= 48 else format_count(hours, "hour")
        return f"{_describe_disk(disk, node)} will be full in {time_left} at the current rate."
    if is_low(disk):
        if disk.lacks_inodes:
            return f"{_describe_disk(disk, node)} is running out of inodes."
        return f"{_describe_disk(disk, node)} has only {format_size(disk.free)} left for new files."
    return ""


def _damage_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    disk = snapshot.disk
    node = snapshot.name
    process_label = snapshot.process_label
    if disk.restored:
        yield Problem(
            "folders_missing",
            "note",
            node,
            f"Directories disappeared from {disk.path}, and {node} recreated them.",
            "If they contained data, the node restores it from other replicas.",
            (Remedy(f"Exclude {disk.path} from cleanup jobs."),),
        )
    if disk.damaged:
        message = (
            f"{format_count(disk.damaged, 'replica')} on the disk of {process_label} "
            f"{'is' if disk.damaged == 1 else 'are'} damaged."
        )
        replace_remedy = Remedy("Replace the disk if this happens again.")
        if snapshot.peers:
            impact = "They are repaired from intact replicas on other nodes, if there are any."
            scrub_remedy = Remedy(
                "If it persists while all nodes are up, list these files. Restore those that "
                "cannot be read from a backup, or delete them if no object lock forbids it.",
                "dynamo scrub",
            )
            yield Problem(
                "copies_damaged", "warn", node, message, impact, (replace_remedy, scrub_remedy)
            )
        else:
            impact = "No other node has a replica, so the affected files cannot be read."
            restore_remedy = Remedy(
                "List these files, and restore them from a backup.", "dynamo scrub"
            )
            yield Problem(
                "copies_damaged", "bad", node, message, impact, (restore_remedy, replace_remedy)
            )


def _quarantine_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    quarantine = snapshot.disk.set_aside
    node = snapshot.name
    if quarantine.stores:
        worst_store = max(reversed(quarantine.stores), key=lambda store: store.is_loss)
        remedies = [
            Remedy("Check the system log for disk errors.", "dmesg | tail"),
            Remedy(
                f"Once no files are missing, move {worst_store.folder} elsewhere to clear this "
                "notice."
            ),
        ]
        if worst_store.is_loss:
            remedies.insert(0, Remedy("Restore lost files from a backup."))
        message = f"The store of {snapshot.process_label} was damaged, and {node} has rebuilt it."
        severity: Severity = "warn" if worst_store.is_loss else "note"
        yield Problem("store_rebuilt", severity, node, message, worst_store.report, tuple(remedies))
    if quarantine.corrupt_bytes:
        yield Problem(
            "chunks_quarantined",
            "note",
            node,
            f"{format_size(quarantine.corrupt_bytes)} of corrupt chunks are in quarantine in "
            f"{snapshot.disk.path} on {node}.",
            "A chunk is reinstated if it reads correctly again. Its space is freed when it has "
            "been repaired, or its file is deleted.",
            (Remedy("Verify the chunks again, and list the affected files.", "dynamo scrub"),),
        )
    if quarantine.unclaimed:
        yield Problem(
            "chunks_unclaimed",
            "note",
            node,
            f"{quarantine.unclaimed} contains chunks that the store of {node} does not reference.",
            "They may belong to a newer or a lost store. They use disk space, and are never "
            "deleted.",
            (
                Remedy("If a newer store exists, stop the node and restore that store."),
                Remedy(f"Once no files are missing, move {quarantine.unclaimed} elsewhere."),
            ),
        )
