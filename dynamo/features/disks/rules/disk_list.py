"""A node's disk list, and the diagnosis of each disk from a probe of its directory.

Disks are identified by the random id in their label, so they can swap mount points, and an empty
mount point is never mistaken for a disk.
"""

from collections import Counter
from collections.abc import Iterable, Mapping

import attrs
import msgspec
from msgspec.structs import replace

from dynamo.kernel.hosts import member_name
from dynamo.kernel.ring.layout.host_disks import SANDBOX_FAULT, HostDisk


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
        known_folders = {*self.seen, *(disk.folder for disk in disks if disk.folder)}
        return DiskList(
            tuple(by_index[index] for index in sorted(by_index)), tuple(sorted(known_folders))
        )

    def without(self, disks: Iterable[ListedDisk]) -> DiskList:
        """Return the list without these disks, unless they have changed."""
        removed_disks = set(disks)
        return replace(self, disks=tuple(disk for disk in self.disks if disk not in removed_disks))

    @property
    def active_disks(self) -> list[ListedDisk]:
        """The disks that no operator has removed."""
        return [disk for disk in self.disks if disk.state == "stays"]


@attrs.frozen(kw_only=True)
class DiskProbeResult:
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

    protecting_unit: str = ""
    """The systemd unit that makes a read-only or new directory read-only at each start, or ""."""

    has_dynamic_user: bool = False
    """True if systemd has allocated the node's user, to whom no directory can be given for good."""

    file_system: str = ""
    """Identifies the file system of the chunks (`DiskSpace.id`), to which the sizes apply."""

    own_file_system: str = ""
    """That of the directory itself, which differs if a disk is mounted at `chunks`."""

    size: int = 0
    free: int = 0

    unmounted: str = ""
    """A mount point from /etc/fstab that contains the directory but is not mounted."""


TIMED_OUT_PROBE = DiskProbeResult(fault="does not answer")
"""The result of a probe that timed out."""


def recover_disks(node: str, probes: Mapping[str, DiskProbeResult]) -> dict[int, ListedDisk]:
    """Reconstruct a node's disks from their labels, by index.

    An index with two labels is omitted: one may be a removed disk that still has deleted files.
    """
    disks = [
        ListedDisk(label.index, label.size, label.place, folder, id=label.id)
        for folder, probe in probes.items()
        if (label := probe.label) is not None and label.node == node
    ]
    claims = Counter(disk.index for disk in disks)
    return {disk.index: disk for disk in disks if claims[disk.index] == 1}


def update_paths_from_labels(
    disk_list: DiskList, node: str, probes: Mapping[str, DiskProbeResult]
) -> DiskList:
    """Update each disk's path to where its label was found.

    A disk known only from the ring adopts the label with its index.
    """
    recovered_disks = recover_disks(node, probes)
    for disk in disk_list.disks:
        paths = [folder for folder, probe in probes.items() if has_label_of(disk, probe)]
        if not disk.id and (recovered := recovered_disks.get(disk.index)):
            disk_list = disk_list.put(replace(disk, folder=recovered.folder, id=recovered.id))
        elif paths and disk.folder not in paths:
            disk_list = disk_list.put(replace(disk, folder=paths[0]))
    return disk_list


def has_label_of(disk: ListedDisk, probe: DiskProbeResult | None) -> bool:
    """Return True if the probed directory has this disk's label."""
    return probe is not None and probe.label is not None and probe.label.id == disk.id


def find_fault(disk: ListedDisk, node: str, probe: DiskProbeResult | None) -> str:
    """Return why a disk is unusable according to its probe, or ""."""
    if not disk.index:
        return ""  # Without its data directory a node does not run.
    if probe is None:
        return "was not found in any folder of node.disks"
    if has_label_of(disk, probe):
        if probe.is_read_only and probe.protecting_unit:
            return SANDBOX_FAULT + probe.protecting_unit
        return "is read-only" if probe.is_read_only else ""
    if probe.member == member_name(node, disk.index):
        return "has lost its label, which `dynamo disk add` gives back"
    if probe.label is None:
        return probe.fault or "is not mounted, or has lost its files"
    occupant = "another disk" if probe.label.node == node else f"a disk of {probe.label.node}"
    return f"is not there, because {occupant} is in its place"
