"""Limits a process's memory and disk reads with cgroups (v1 or v2). Requires root.

The memory limit includes the page cache, so only part of a large store stays cached.
"""

import os
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")

NO_LIMIT = 1_000_000_000
"""More reads a second than any disk can do."""


class Limits:
    """The cgroup `name`, for a process that has its data in `folder`.

    `memory` is in bytes, and `reads` is a number of reads a second. Either may be 0 for no limit.
    """

    def __init__(self, name: str, folder: Path, memory: int, reads: int) -> None:
        self._device = _device_of(folder)
        self._unified = (ROOT / "cgroup.controllers").exists()
        kinds = [""] if self._unified else ["memory", "blkio"]
        self._groups = [ROOT / kind / name for kind in kinds]
        try:
            if self._unified:
                (ROOT / "cgroup.subtree_control").write_text("+memory +io")
            for group in self._groups:
                group.mkdir()
            if memory:
                file = "memory.max" if self._unified else "memory.limit_in_bytes"
                (self._groups[0] / file).write_text(str(memory))
            if self._unified and reads:
                (self._groups[0] / "io.max").write_text(f"{self._device} riops={reads}")
            elif not self._unified:
                # Without a limit, some versions of Linux count no reads.
                file = "blkio.throttle.read_iops_device"
                (self._groups[1] / file).write_text(f"{self._device} {reads or NO_LIMIT}")
        except OSError as error:
            self.remove()
            raise SystemExit(f"Limits need root and cgroups with memory and io: {error}") from None

    def enter(self) -> None:
        """Put the calling process under the limits."""
        for group in self._groups:
            (group / "cgroup.procs").write_text(str(os.getpid()))

    def reads(self) -> int:
        """Return how many reads the disk has served so far."""
        if self._unified:
            for line in (self._groups[0] / "io.stat").read_text().splitlines():
                device, *fields = line.split()
                if device == self._device:
                    return int(dict(field.split("=") for field in fields)["rios"])
            return 0
        text = (self._groups[1] / "blkio.throttle.io_serviced").read_text()
        start = f"{self._device} Read "
        return sum(int(x[len(start) :]) for x in text.splitlines() if x.startswith(start))

    def remove(self) -> None:
        """Remove the cgroup. Its process must have ended."""
        for group in self._groups:
            if group.exists():
                group.rmdir()


def _device_of(folder: Path) -> str:
    """Return the numbers of the disk that has `folder`, such as 254:0."""
    number = folder.stat().st_dev
    device = f"{os.major(number)}:{os.minor(number)}"
    known = Path("/sys/dev/block") / device
    # The limit is for a whole disk, also if the folder is on a partition.
    return (known / "../dev").read_text().strip() if (known / "partition").exists() else device
