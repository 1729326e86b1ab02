"""A node's disk list, and the diagnosis of each disk from a probe of its directory.

Disks are identified by the random id in their label, so they can swap mount points, and an empty
mount point is never mistaken for a disk.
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
    """The contents of a disk's label file. The disk list can be rebuilt from the labels."""

    node: str
    id: str
    index: int
    size: int
    place: int


class ListedDisk(HostDisk, frozen=True):
    """An entry of the disk list."""

    id: str = ""
    """The label's id. Empty for the data directory, and for disks known only from the ring."""

    def label(self, node: str) -> Label:
        return Label(node, self.id, self.index, self.size, self.place)

    def with_fault(self, fault: str) -> HostDisk:
        """Return the `HostDisk` that is published to the kernel and to peers."""
        return HostDisk(self.index, self.size, self.place, self.folder, self.state, fault)


class DiskList(msgspec.Struct, frozen=True):
    """The disks of a node, by index."""

    disks: tuple[ListedDisk, ...] = ()

    seen: tuple[str, ...] = ()
    """All paths that have ever been disks. Startup never initializes them again."""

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
class DiskProbe:
    """The result of probing a directory."""

    fault: str = ""
    """Why the directory is unreadable, worded as `HostDisk.fault`, or ""."""

    label: Label | None = None
    has_store: bool = False

    member: str = ""
    """For an unlabeled directory, the member whose chunks it contains."""

    is_empty: bool = False
    """True if the directory contains at most a label and `lost+found`."""

    is_read_only: bool = False
    is_writable: bool = True

    file_system: str = ""
    """Identifies the file system (`DiskSpace.id`)."""

    size: int = 0
    free: int = 0

    unmounted: str = ""
    """A mount point from /etc/fstab that contains the directory but is not mounted."""


SILENT = DiskProbe(fault="does not answer")
"""The result of a probe that timed out."""


def recall_disks(node: str, seen: Mapping[str, DiskProbe]) -> dict[int, ListedDisk]:
    """Reconstruct a node's disks from their labels, by index.

    An index with two labels is omitted: one may be a removed disk that still has deleted files.
    """
    disks = [
        ListedDisk(label.index, label.size, label.place, folder, id=label.id)
        for folder, each in seen.items()
        if (label := each.label) is not None and label.node == node
    ]
    claims = Counter(disk.index for disk in disks)
    return {disk.index: disk for disk in disks if claims[disk.index] == 1}


def follow_labels(listed: DiskList, node: str, seen: Mapping[str, DiskProbe]) -> DiskList:
    """Update each disk's path to where its label was found.

    A disk known only from the ring adopts the label with its index.
    """
    recalled = recall_disks(node, seen)
    for disk in listed.disks:
        paths = [folder for folder, each in seen.items() if is_at(disk, each)]
        if not disk.id and (found := recalled.get(disk.index)):
            listed = listed.put(replace(disk, folder=found.folder, id=found.id))
        elif paths and disk.folder not in paths:
            listed = listed.put(replace(disk, folder=paths[0]))
    return listed


def is_at(disk: ListedDisk, seen: DiskProbe | None) -> bool:
    """Return True if the probed directory has this disk's label."""
    return seen is not None and seen.label is not None and seen.label.id == disk.id


def find_fault(disk: ListedDisk, node: str, seen: DiskProbe | None) -> str:
    """Return why a disk is unusable according to its probe, or ""."""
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
