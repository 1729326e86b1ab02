"""The disk list and the mount points of a simulated host."""

from collections.abc import Callable, Iterable
from pathlib import Path

from dynamo.features.disks.rules.disk_list import DiskList, DiskProbeResult, Label, ListedDisk
from dynamo.kernel.ring.layout.host_disks import HostDisk
from sim.world.memory_engine import AMPLE_BYTES


class SimulatedFolders:
    """An in-memory `DiskFileOperations`. Any unlabelled path appears as a new, empty disk."""

    def __init__(self, host: str, disks: Iterable[HostDisk]) -> None:
        self.disk_list = DiskList().put(
            *(
                ListedDisk(
                    disk.index, disk.size, disk.place, f"/mnt/{disk.index}", id=str(disk.index)
                )
                for disk in disks
            )
        )
        self._labels = {disk.folder: disk.label(host) for disk in self.disk_list.disks}

    def read_disk_list(self, data_dir: Path) -> DiskList | None:
        return self.disk_list

    def update_disk_list(
        self, data_dir: Path, change: Callable[[DiskList | None], DiskList]
    ) -> DiskList:
        self.disk_list = change(self.disk_list)
        return self.disk_list

    def write_label(self, folder: str, label: Label) -> None:
        self._labels[folder] = label

    def is_probe_starved(self, folder: str) -> bool:
        return False

    def probe_in_thread(self, folder: str, on_result: Callable[[DiskProbeResult], object]) -> None:
        label = self._labels.get(folder)
        size = AMPLE_BYTES
        on_result(
            DiskProbeResult(
                label=label, is_empty=not label, file_system=folder, size=size, free=size
            )
        )
