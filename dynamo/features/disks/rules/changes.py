"""Validates and applies changes to a disk list."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from dynamo.errors import Refused
from dynamo.features.disks.rules.disk_list import DiskList, DiskProbe, ListedDisk
from dynamo.kernel.hosts import PROCESSES_MAX, member_name
from dynamo.text.phrases import format_names, format_size

RESERVED_BYTES = 80 * 1024**2
"""The space reserved on each disk so that deletes always succeed."""

SIZE_MIN = 16 * 1024**2


class Use(NamedTuple):
    """A member's file system, with its free and stored bytes."""

    file_system: str
    free: int
    stored: int


def find_disk(listed: DiskList, node: str, name: str) -> ListedDisk:
    """Find a disk by path or member name. Raises `Refused`."""
    named = [d for d in listed.disks if name in (d.folder, member_name(node, d.index))]
    if not named:
        known = format_names(d.folder or member_name(node, d.index) for d in listed.disks)
        raise Refused("no_such_disk", f"{node} has no disk {name}. Its disks are {known}.")
    # A replaced disk keeps its path until it has left the ring, so prefer its successor.
    return min(named, key=lambda disk: disk.state == "lost")


def check_new_folder(folder: str, node: str, seen: DiskProbe) -> None:
    """Raise `Refused` unless a directory is usable as a new disk."""
    if seen.fault:
        why = f"{seen.fault}. Mount the disk, and create the directory on it"
    elif seen.unmounted:
        why = f"is below {seen.unmounted}, which /etc/fstab names but is not mounted. Mount it"
    elif seen.label is not None and seen.label.node != node:
        why = f"is a disk of {seen.label.node}. Put it back there, or name another folder"
    elif seen.label is not None and not seen.is_empty:
        why = (
            f"has a disk that {node} does not list, perhaps one that was removed. It may hold "
            "files that were deleted since, so name a new folder. To repair damaged files from "
            f"it, run `dynamo disk salvage {node} {folder}`"
        )
    elif not seen.is_empty:
        why = "is not empty. Create an empty subdirectory, and use that"
    elif seen.is_read_only:
        why = "is read-only. Mount it for writing. For a systemd service, add ReadWritePaths="
    elif not seen.is_writable:
        why = f"cannot be written to by the user of {node}. Change its owner"
    elif seen.free < RESERVED_BYTES + SIZE_MIN:
        why = f"has only {format_size(seen.free)} free. Free some space, or use a larger disk"
    else:
        return
    raise Refused("bad_folder", f"{folder} {why}.")


def new_disk(
    listed: DiskList, folder: str, disk_id: str, in_ring: Collection[int], place: int | None = None
) -> ListedDisk:
    """Return an unmeasured disk with the lowest unused index.

    An empty `disk_id` denotes the data directory. `place` is the slot of a disk being replaced.
    """
    free = set(range(1, PROCESSES_MAX)) - {disk.index for disk in listed.disks} - set(in_ring)
    if not free:
        raise Refused("too_many_disks", f"A node can have at most {PROCESSES_MAX - 1} disks.")
    index = min(free) if disk_id else 0
    if place is None:
        # Avoid the slots of leaving disks, which would make this disk their replacement.
        slots = set(range(PROCESSES_MAX)) - {disk.place for disk in listed.disks}
        place = index if index in slots else min(slots)
    return ListedDisk(index, 0, place, folder, id=disk_id)


def measure(listed: DiskList, uses: Mapping[int, Use], file_systems: Collection[str]) -> DiskList:
    """Update the sizes of the disks on these file systems. `uses` is keyed by disk index.

    A size excludes other programs' files. Disks on one file system share it equally.
    """
    for file_system in file_systems:
        users = {index: use for index, use in uses.items() if use.file_system == file_system}
        if disks := [disk for disk in listed.staying if disk.index in users]:
            free = min(use.free for use in users.values()) - RESERVED_BYTES
            capacity = free + sum(use.stored for use in users.values())
            listed = listed.put(*(replace(d, size=max(capacity // len(disks), 1)) for d in disks))
    return listed
