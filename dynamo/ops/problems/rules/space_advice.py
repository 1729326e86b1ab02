"""The advice on a disk that is full or nearly full: what holds the space, and what frees it."""

import shlex
from collections.abc import Iterator

from dynamo.api.problems import Remedy
from dynamo.ops.problems.rules.snapshot import (
    DiskState,
    HealthSnapshot,
    HolderKind,
    MetadataDiskState,
    SpaceHolder,
)
from dynamo.text.commands import format_bucket_command
from dynamo.text.phrases import format_count, format_names, format_size

LOW_SHARE = 0.2
"""Warn below this fraction of free space, unless the free space exceeds the node's own data."""

LOW_BYTES = 2 * 10**9
"""Below this many free bytes, the `LOW_SHARE` warning applies even if the node stores little
data."""

HOLDERS_MAX = 5
MINOR_SHARE = 0.1
"""A holder is left out if it is smaller than this fraction of the largest one."""

_FILE_KINDS = ("files", "old_versions", "uploads", "bucket")

_NAMES: dict[HolderKind, str] = {
    "files": "current files in {}",
    "old_versions": "old versions in {}",
    "locked": "locked versions in {}",
    "uploads": "unfinished uploads in {}",
    "bucket": "the bucket {}",
    "deleted_bucket": "the deleted bucket {}",
    "set_aside": "set-aside files",
    "unowned": "{hints}database overhead and deleted or moved data",
    "foreign": "other files on the same file system",
}

_BUCKET_REMEDIES: dict[HolderKind, tuple[str, str]] = {
    "files": ("Find files in {bucket} that you do not need. Delete them with {removal}.", "du"),
    "old_versions": (
        "Delete the old versions in {bucket} for good. To let them expire from now on, use "
        "`dynamo bucket set --keep-old`.",
        "rm -r --old-versions",
    ),
    "locked": (
        "Object lock protects versions in {bucket} until their retention or legal hold ends. "
        "`dynamo rm --old-versions --bypass-governance` overrides only a governance retention.",
        "",
    ),
    "uploads": (
        "Remove the unfinished uploads in {bucket}. Add `--older-than 1d` to spare those that may "
        "still be running.",
        "uploads rm",
    ),
    "bucket": (
        "See how much of {bucket} is old versions or unfinished uploads, and how to remove them.",
        "du --versions",
    ),
    "deleted_bucket": (
        "Free the deleted bucket {bucket}. It can then no longer be restored.",
        "bucket purge --id {id}",
    ),
}
"""The text of each remedy, and the words of its command before the bucket's name."""


def is_low(disk: DiskState | MetadataDiskState) -> bool:
    """A small store on a large disk that other programs have filled is in no danger."""
    return disk.free < min(LOW_SHARE * disk.size, max(disk.stored, LOW_BYTES))


def describe_space_holders(snapshot: HealthSnapshot) -> str:
    """Return a sentence after a space, or "". It names buckets, so it is only for admins."""
    hints = f"hints for {format_names(snapshot.hint_targets)}, " if snapshot.hint_targets else ""
    holders = [
        f"{_NAMES[holder.kind].format(holder.bucket, hints=hints)} ({format_size(holder.size)})"
        for holder in _select_holders(snapshot)
    ]
    if _has_foreign_inodes(snapshot):
        holders.insert(0, f"{_NAMES['foreign']} ({snapshot.space_usage.foreign_inodes:,} inodes)")
    return f" Its largest contents: {'; '.join(holders)}." if holders else ""


def advise_on_space(snapshot: HealthSnapshot) -> Iterator[Remedy]:
    """Yield the ways to free space, the most effective first, and then the ways to add some."""
    disk = snapshot.disk
    path = shlex.quote(disk.path)
    holders = _select_holders(snapshot)
    if disk.is_over_quota:
        yield Remedy(
            f"The file system refuses writes although it has {format_size(disk.free)} free. Raise "
            "the disk quota of the node's user or directory."
        )
    if _has_foreign_inodes(snapshot):
        yield advise_on_others(disk)
    for holder in holders:
        yield from _advise_on_holder(snapshot, holder)
    buckets = sorted({holder.bucket for holder in holders if holder.kind in _FILE_KINDS})
    if buckets and snapshot.requires_keys:
        grants = " ".join(f"--owner={shlex.quote(bucket)}" for bucket in buckets)
        yield Remedy(
            "Commands on files need an access key. If you have only the admin token, create one, "
            "and pass it to `dynamo login` or in DYNAMO_KEY.",
            f"dynamo key make cleanup {grants} --expires 1d",
        )
    if disk.lacks_inodes:
        yield Remedy(
            "Each file above 64 KiB takes about one inode per MiB, and smaller files take none. "
            "Delete such files, or move the data to a file system with more inodes, such as XFS.",
            f"df -i {path}",
        )
    elif not holders:
        yield Remedy("Check the usage of the file system.", f"df -h {path}")
    if snapshot.next_hosts:
        yield Remedy("Data that the ring change moves off this disk is freed when the change ends.")
    yield _advise_on_capacity(snapshot, holders)


def advise_on_others(disk: DiskState) -> Remedy:
    """Return the remedy for files that are not the node's."""
    mount_point = f'"$(stat -c %m {shlex.quote(disk.path)})"'
    options = f"{'--inodes' if disk.lacks_inodes else '-a'} --exclude=store --exclude=chunks"
    return Remedy(
        "On that machine, find the files of other programs, logs and snapshots of the file system, "
        "and move or delete them. Leave the node's store/ and chunks/ alone.",
        f"du -hx -d 2 {options} {mount_point} | sort -h | tail",
    )


def _has_foreign_inodes(snapshot: HealthSnapshot) -> bool:
    disk = snapshot.disk
    return disk.lacks_inodes and snapshot.space_usage.foreign_inodes > MINOR_SHARE * disk.inodes


def _select_holders(snapshot: HealthSnapshot) -> list[SpaceHolder]:
    holders = list(snapshot.space_usage.holders)
    if snapshot.disk.lacks_inodes:
        holders = [holder for holder in holders if holder.kind != "foreign"]
    return [h for h in holders[:HOLDERS_MAX] if h.size >= MINOR_SHARE * holders[0].size]


def _advise_on_holder(snapshot: HealthSnapshot, holder: SpaceHolder) -> Iterator[Remedy]:
    node = snapshot.name
    if holder.kind == "foreign":
        yield advise_on_others(snapshot.disk)
    elif holder.kind == "unowned":
        yield from _advise_on_cleanup(snapshot)
    elif holder.kind == "set_aside":
        yield Remedy(
            f"Save the set-aside files on another disk with `dynamo aside export {node} FOLDER`, "
            "because they may exist nowhere else. Then discard them.",
            f"dynamo aside discard {node}",
        )
    else:
        text, words = _BUCKET_REMEDIES[holder.kind]
        removal = f"`{format_bucket_command('rm -r', f'{holder.bucket}/FOLDER')}`"
        if holder.is_versioned and snapshot.disk.is_reserve_low:
            removal = (
                "`dynamo rm --version` and the ids from `dynamo versions`. A plain `rm` adds a "
                f"delete marker, which needs {format_size(snapshot.disk.reserve // 2)} free"
            )
        elif holder.is_versioned:
            removal += ", and then again with `--old-versions`"
        words = words.format(id=holder.generation)
        yield Remedy(
            text.format(bucket=holder.bucket, removal=removal),
            words and format_bucket_command(words, holder.bucket, snapshot.node),
        )


def _advise_on_cleanup(snapshot: HealthSnapshot) -> Iterator[Remedy]:
    """Yield what the background tasks need in order to free space."""
    if down_nodes := format_names(snapshot.silent):
        yield Remedy(
            f"Start {down_nodes} again. Hints and some deleted data stay while a node is down."
        )
    elif targets := format_names(snapshot.hint_targets):
        yield Remedy(f"Hints are freed when {targets} can take them, which needs free space there.")
    if snapshot.paused:
        yield Remedy("Resume the paused background tasks, because some of them free space.")
    elif not down_nodes:
        yield Remedy(
            "Deleted and moved data is freed in the background. If it stays, `dynamo doctor` names "
            "the reason, such as a blocked compaction or a hold for snapshots."
        )


def _advise_on_capacity(snapshot: HealthSnapshot, holders: list[SpaceHolder]) -> Remedy:
    """Offer a node only if it would take over replicas from this one."""
    node = snapshot.name
    text = f"Or enlarge the file system, or add a disk with `dynamo disk add {node} FOLDER`."
    copies = [holder.copies for holder in holders if holder.copies]
    if snapshot.members < (needed := min(copies, default=snapshot.copies)):
        text += (
            f" A new node would only add a replica, because the cluster has "
            f"{format_count(snapshot.members, 'node')} for {needed} replicas."
        )
    elif copies:
        zone = ""
        if snapshot.zone_count > 1:
            new_zone = "a new zone or in " if snapshot.zone_count >= needed else ""
            zone = f" in {new_zone}the zone {snapshot.zone!r}"
        text += f" A new node{zone} would also take over some of the files of {node}."
    return Remedy(text)
