"""The list of a node's disks, and what a look at their folders says about each of them.

A disk is known by the random id in its label, and not by its path. So disks may swap their mount
points, and an empty folder is never taken for one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping

import attrs
import msgspec
from msgspec.structs import replace

from dynamo.kernel.hosts import member_name
from dynamo.kernel.ring.layout.host_disks import HostDisk


class Label(msgspec.Struct, frozen=True):
    """The file that makes a folder a disk. The list can be made anew from the labels."""

    node: str
    id: str
    index: int
    size: int
    place: int


class ListedDisk(HostDisk, frozen=True):
    """A disk in the list."""

    id: str = ""
    """The id in its label. It is empty for the data directory, and for a disk of which only the
    ring knows."""

    def label(self, node: str) -> Label:
        """Return the label for this disk."""
        return Label(node, self.id, self.index, self.size, self.place)

    def with_fault(self, fault: str) -> HostDisk:
        """Return the disk as the kernel and other nodes know it."""
        return HostDisk(self.index, self.size, self.place, self.folder, self.state, fault)


class DiskList(msgspec.Struct, frozen=True):
    """The disks of a node, by index."""

    disks: tuple[ListedDisk, ...] = ()

    seen: tuple[str, ...] = ()
    """All folders that have been disks. No start makes one of them a disk again."""

    def put(self, *disks: ListedDisk) -> DiskList:
        """Return the list with these disks, in place of those with the same index."""
        by_index = {disk.index: disk for disk in (*self.disks, *disks)}
        seen = {*self.seen, *(disk.folder for disk in disks if disk.folder)}
        return DiskList(tuple(by_index[index] for index in sorted(by_index)), tuple(sorted(seen)))

    def without(self, disks: Iterable[ListedDisk]) -> DiskList:
        """Return the list without these disks, unless they have changed."""
        gone = set(disks)
        return replace(self, disks=tuple(disk for disk in self.disks if disk not in gone))

    @property
    def staying(self) -> list[ListedDisk]:
        """The disks that no operator has removed."""
        return [disk for disk in self.disks if disk.state == "stays"]


@attrs.frozen(kw_only=True)
class Sighting:
    """The result of a look at a folder."""

    fault: str = ""
    """The reason why it cannot be read, as in `HostDisk`, or ""."""

    label: Label | None = None
    has_store: bool = False

    member: str = ""
    """The member whose chunks it has, if it has no label."""

    is_empty: bool = False
    """True if it has nothing but a label, and what a new file system has."""

    is_read_only: bool = False
    is_writable: bool = True

    file_system: str = ""
    """It is equal for folders that share their room (`DiskSpace.id`)."""

    size: int = 0
    free: int = 0

    unmounted: str = ""
    """The mount point above it that /etc/fstab names, if nothing is mounted there."""


SILENT = Sighting(fault="does not answer")
"""Stands for a look that has not ended in time."""


def recall_disks(node: str, seen: Mapping[str, Sighting]) -> dict[int, ListedDisk]:
    """Return the disks of a node as their labels tell, by index.

    An index that two folders claim is left out. One of them may be a disk that was given up, and
    has files that were deleted since.
    """
    disks = [
        ListedDisk(label.index, label.size, label.place, folder, id=label.id)
        for folder, each in seen.items()
        if (label := each.label) is not None and label.node == node
    ]
    claims = Counter(disk.index for disk in disks)
    return {disk.index: disk for disk in disks if claims[disk.index] == 1}


def follow_labels(listed: DiskList, node: str, seen: Mapping[str, Sighting]) -> DiskList:
    """Return the list in which each disk has the folder that has its label now.

    A disk of which only the ring knew gets the id of the label with its index.
    """
    recalled = recall_disks(node, seen)
    for disk in listed.disks:
        places = [folder for folder, each in seen.items() if is_at(disk, each)]
        if not disk.id and (found := recalled.get(disk.index)):
            listed = listed.put(replace(disk, folder=found.folder, id=found.id))
        elif places and disk.folder not in places:
            listed = listed.put(replace(disk, folder=places[0]))
    return listed


def is_at(disk: ListedDisk, seen: Sighting | None) -> bool:
    """Return True if a folder has the label of this disk."""
    return seen is not None and seen.label is not None and seen.label.id == disk.id


def find_fault(disk: ListedDisk, node: str, seen: Sighting | None) -> str:
    """Return why a disk cannot be used, from a look at its folder, or ""."""
    if not disk.index:
        return ""  # Without its data directory a node does not run.
    if seen is None:
        return "was not found in any folder of node.disks"
    if is_at(disk, seen):
        return "is read-only" if seen.is_read_only else ""
    if seen.member == member_name(node, disk.index):
        return "has lost its label, which `dynamo disk add` gives back"
    if seen.label is None:
        return seen.fault or "is not mounted, or has lost its files"
    other = "another disk" if seen.label.node == node else f"a disk of {seen.label.node}"
    return f"is not there, because {other} is in its place"
