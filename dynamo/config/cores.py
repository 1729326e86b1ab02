"""CPU and memory limits for `node.processes: auto`, and CPU pinning."""

import os
import sys
from collections.abc import Iterator, Set
from contextlib import suppress
from pathlib import Path, PurePosixPath


def count_cores(root: Path = Path("/")) -> int:
    """Return the number of cores allowed by CPU affinity and cgroup quotas, rounding halves down.

    Only Linux balances connections across processes, so other systems get 1. Tests override `root`.
    """
    if sys.platform != "linux":
        return 1
    cores = min([len(os.sched_getaffinity(0)), *(cores for _, cores in _cpu_quotas(root))])
    return max(1, int(cores + 0.499))


def choose_core_to_pin(allowed_cores: Set[int], processes: int, index: int) -> int | None:
    """Return the core to pin process `index` to, or None for no pinning.

    The GIL serializes a process's threads, so on one core they share caches without disturbing
    other processes. With spare cores, the Linux scheduler does better.
    """
    return sorted(allowed_cores)[index] if index < processes == len(allowed_cores) else None


def find_memory_limit(root: Path = Path("/")) -> int | None:
    """Return this process's cgroup memory limit in bytes, or None if unlimited."""
    limits = []
    for folder in _cgroup_folders(root, "memory"):
        for name in ("memory.max", "memory.limit_in_bytes"):
            with suppress(OSError, ValueError):  # A group without a limit may have "max".
                limits.append(int((folder / name).read_text()))
    return min(limits, default=None)


def find_cpu_limited_cgroups(root: Path = Path("/")) -> list[Path]:
    """Return the directories of the cgroups that limit this process's CPU time."""
    return [folder for folder, _ in _cpu_quotas(root)]


def _cpu_quotas(root: Path) -> Iterator[tuple[Path, float]]:
    """Yield each control group that has a limit, with that limit in cores."""
    for folder in _cgroup_folders(root, "cpu"):
        for files in (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us")):
            # A group without a limit has "max" or -1 for its quota, or lacks the files.
            with suppress(OSError, ValueError):
                words = " ".join((folder / name).read_text() for name in files).split()
                quota, period = map(int, words)
                if quota > 0:
                    yield folder, quota / period


def _cgroup_folders(root: Path, controller: str) -> Iterator[Path]:
    """Yield the directories of this process's cgroups and their ancestors."""
    try:
        lines = (root / "proc/self/cgroup").read_text().splitlines()
    except OSError, UnicodeError:
        return
    for _, controllers, path in (line.split(":", 2) for line in lines):
        # cgroup v1 has one hierarchy per controller; v2 has a single unnamed one.
        if not controllers or controller in controllers.split(","):
            group = PurePosixPath(path.lstrip("/"))
            for ancestor in (group, *group.parents):
                yield root / "sys/fs/cgroup" / controllers / ancestor
