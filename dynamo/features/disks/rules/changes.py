"""Validates and applies changes to a disk list."""

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from dynamo.errors import OperationRefused
from dynamo.features.disks.rules.disk_list import DiskList, DiskProbeResult, ListedDisk
from dynamo.kernel.hosts import PROCESSES_MAX, member_name
from dynamo.ops.capacity.fit import DiskUsage
from dynamo.text.phrases import format_names, format_size
from dynamo.text.systemd import suggest_unit_change

RESERVED_BYTES = 80 * 1024**2
"""The space reserved on each disk so that deletes always succeed."""

SIZE_MIN = 16 * 1024**2


def find_disk(disk_list: DiskList, node: str, name: str) -> ListedDisk:
    """Find a disk by path or member name. Raises `OperationRefused`."""
    matches = [d for d in disk_list.disks if name in (d.folder, member_name(node, d.index))]
    if not matches:
        disk_names = format_names(d.folder or member_name(node, d.index) for d in disk_list.disks)
        raise OperationRefused(
            "no_such_disk", f"{node} has no disk {name}. Its disks are {disk_names}."
        )
    # A replaced disk keeps its path until it has left the ring, so prefer its successor.
    return min(matches, key=lambda disk: disk.state == "lost")


def check_new_folder(folder: str, node: str, probe: DiskProbeResult) -> None:
    """Raise `OperationRefused` unless a directory is usable as a new disk."""
    if probe.fault:
        reason = f"{probe.fault}. Mount the disk, and create the directory on it"
    elif probe.unmounted:
        reason = f"is below {probe.unmounted}, which /etc/fstab names but is not mounted. Mount it"
    elif probe.label is not None and probe.label.node != node:
        reason = f"is a disk of {probe.label.node}. Put it back there, or name another folder"
    elif probe.label is not None and not probe.is_empty:
        reason = (
            f"has a disk that {node} does not list, perhaps one that was removed. It may hold "
            "files that were deleted since, so name a new folder. To repair damaged files from "
            f"it, run `dynamo disk salvage {node} {folder}`"
        )
    elif not probe.is_empty:
        reason = "is not empty. Create an empty subdirectory, and use that"
    elif probe.protecting_unit:
        reason = _explain_sandbox(folder, node, probe)
    elif probe.is_read_only:
        reason = (
            "is read-only. Mount it for writing. If you have just added ReadWritePaths= to a "
            "systemd service, restart that"
        )
    elif not probe.is_writable and probe.has_dynamic_user:
        reason = (
            f"cannot be written to by {node}, which runs as a dynamic user of systemd. Give the "
            "service a permanent user that owns the folder, as docs/guides/systemd.md describes"
        )
    elif not probe.is_writable:
        reason = f"cannot be written to by the user of {node}. Change its owner"
    elif probe.free < RESERVED_BYTES + SIZE_MIN:
        reason = f"has only {format_size(probe.free)} free. Free some space, or use a larger disk"
    else:
        return
    raise OperationRefused("bad_folder", f"{folder} {reason}.")


def _explain_sandbox(folder: str, node: str, probe: DiskProbeResult) -> str:
    unit = probe.protecting_unit
    advice = f"On {node}, {suggest_unit_change(unit, folder)}"
    if probe.is_read_only:
        return f"is read-only for {unit}. {advice}. Then run `systemctl restart {unit}`"
    return f"would be read-only after the next restart of {unit}. {advice}. Then try again"


def make_disk(
    disk_list: DiskList,
    folder: str,
    disk_id: str,
    ring_indexes: Collection[int],
    place: int | None = None,
) -> ListedDisk:
    """Return an unmeasured disk with the lowest unused index.

    An empty `disk_id` denotes the data directory. `place` is the slot of a disk being replaced.
    """
    free_indexes = (
        set(range(1, PROCESSES_MAX)) - {disk.index for disk in disk_list.disks} - set(ring_indexes)
    )
    if not free_indexes:
        raise OperationRefused(
            "too_many_disks", f"A node can have at most {PROCESSES_MAX - 1} disks."
        )
    index = min(free_indexes) if disk_id else 0
    if place is None:
        # Avoid the slots of leaving disks, which would make this disk their replacement.
        slots = set(range(PROCESSES_MAX)) - {disk.place for disk in disk_list.disks}
        place = index if index in slots else min(slots)
    return ListedDisk(index, 0, place, folder, id=disk_id)


def measure_disks(
    disk_list: DiskList, usages: Mapping[int, DiskUsage], file_systems: Collection[str]
) -> DiskList:
    """Update the sizes of the disks on these file systems. `usages` is keyed by disk index.

    A size excludes other programs' files. Disks on one file system share it equally.
    """
    for file_system in file_systems:
        shared_usages = {
            index: usage for index, usage in usages.items() if usage.file_system == file_system
        }
        if disks := [disk for disk in disk_list.active_disks if disk.index in shared_usages]:
            free_bytes = min(usage.free for usage in shared_usages.values()) - RESERVED_BYTES
            capacity = free_bytes + sum(usage.stored for usage in shared_usages.values())
            disk_list = disk_list.put(
                *(replace(d, size=max(capacity // len(disks), 1)) for d in disks)
            )
    return disk_list
