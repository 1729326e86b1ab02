"""Loop devices with ext4 that are as slow as hard disks, and a memory limit for their users.

Requires root and cgroups. The limit counts operations, and knows no difference between sequential
and random ones. Reads and writes each have it.
"""

import os
import re
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from bench.harness.limits import ROOT

DISK_BYTES = 100 * 10**9
"""The images are sparse."""

TOOLS = ("losetup", "mkfs.ext4", "mount", "umount")


@dataclass
class SlowDisks:
    """Mounted disks, and the cgroup of the servers that use them."""

    folders: Sequence[Path]
    group: Path

    @property
    def _is_unified(self) -> bool:
        return self.group.parent == ROOT

    def admit(self, pids: Iterable[int], memory_bytes: int) -> None:
        """Limit the page cache of these processes, together with the memory that they add."""
        limit_file = "memory.max" if self._is_unified else "memory.limit_in_bytes"
        (self.group / limit_file).write_text(str(memory_bytes))
        for pid in pids:
            (self.group / "cgroup.procs").write_text(str(pid))

    def throttle(self, operations: int) -> None:
        """Limit each disk to so many operations a second, or with 0 lift the limit."""
        for folder in self.folders:
            device = f"{os.major(folder.stat().st_dev)}:{os.minor(folder.stat().st_dev)}"
            if self._is_unified:
                limit = operations or "max"
                (self.group / "io.max").write_text(f"{device} riops={limit} wiops={limit}")
                continue
            # Only the root group has the kernel's threads, which write the journal and the cache.
            for kind in ("read", "write"):
                file = ROOT / "blkio" / f"blkio.throttle.{kind}_iops_device"
                file.write_text(f"{device} {operations}")

    def evict(self) -> None:
        """Empty the servers' share of the page cache and of the inode cache."""
        os.sync()
        if self._is_unified:
            with suppress(BlockingIOError):  # It has reclaimed less than everything.
                (self.group / "memory.reclaim").write_text(str(1 << 40))
        else:
            (self.group / "memory.force_empty").write_text("0")


@contextmanager
def mounted_disks(folder: Path, count: int) -> Iterator[SlowDisks]:
    """Yield disks with images in `folder`. Their servers must end before this does."""
    name = f"dynamo-bench-{os.getpid()}"
    with ExitStack() as stack:
        try:
            if (ROOT / "cgroup.controllers").exists():
                (ROOT / "cgroup.subtree_control").write_text("+memory +io")
                group = ROOT / name
            else:
                own_group = re.findall(r":memory:/(.*)", Path("/proc/self/cgroup").read_text())[0]
                group = ROOT / "memory" / own_group / name
            group.mkdir()
        except OSError as error:
            raise SystemExit(f"Slow disks need root and cgroups: {error}") from None
        stack.callback(group.rmdir)
        mounts = [stack.enter_context(_mounted(folder / f"hdd{n}")) for n in range(count)]
        disks = SlowDisks(mounts, group)
        stack.callback(disks.throttle, 0)
        yield disks


@contextmanager
def _mounted(folder: Path) -> Iterator[Path]:
    image = folder.with_suffix(".img")
    folder.mkdir()
    with image.open("wb") as file:
        file.truncate(DISK_BYTES)
    subprocess.run(["mkfs.ext4", "-q", "-E", "assume_storage_prezeroed=1", image], check=True)
    attach = ["losetup", "--find", "--show", "--direct-io=on", str(image)]
    device = subprocess.check_output(attach, text=True).strip()
    with ExitStack() as stack:
        stack.callback(subprocess.run, ["losetup", "--detach", device], check=True)
        subprocess.run(["mount", device, folder], check=True)
        stack.callback(subprocess.run, ["umount", "--lazy", folder], check=True)
        yield folder
