"""The cores and the memory that `node.processes: auto` may use, and the own core of a process."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Set
from contextlib import suppress
from pathlib import Path, PurePosixPath


def count_cores(root: Path = Path("/")) -> int:
    """Return the cores that the affinity and the control groups of this process allow.

    A part of a core counts only if it is more than half of one. Only Linux spreads connections over
    several processes, so other systems get 1. Tests give another `root` for `/proc` and `/sys`.
    """
    if sys.platform != "linux":
        return 1
    cores = min([len(os.sched_getaffinity(0)), *(cores for _, cores in _quotas(root))])
    return max(1, int(cores + 0.499))


def find_own_core(allowed: Set[int], processes: int, index: int) -> int | None:
    """Return the core that the process with this `index` should stay on, or None for any.

    The threads of a process take turns, because Python runs one at a time. On one core they share
    its caches, and do not interrupt another process. With cores to spare, Linux chooses better.
    """
    return sorted(allowed)[index] if index < processes == len(allowed) else None


def find_memory_limit(root: Path = Path("/")) -> int | None:
    """Return the bytes of memory that the control groups of this process allow, or None for any."""
    limits = []
    for folder in _group_folders(root, "memory"):
        for name in ("memory.max", "memory.limit_in_bytes"):
            with suppress(OSError, ValueError):  # A group without a limit may have "max".
                limits.append(int((folder / name).read_text()))
    return min(limits, default=None)


def find_limited_groups(root: Path = Path("/")) -> list[Path]:
    """Return the folders of the control groups that limit the processor time of this process."""
    return [folder for folder, _ in _quotas(root)]


def _quotas(root: Path) -> Iterator[tuple[Path, float]]:
    """Yield each control group that has a limit, with that limit in cores."""
    for folder in _group_folders(root, "cpu"):
        for files in (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us")):
            # A group without a limit has "max" or -1 for its quota, or lacks the files.
            with suppress(OSError, ValueError):
                words = " ".join((folder / name).read_text() for name in files).split()
                quota, period = map(int, words)
                if quota > 0:
                    yield folder, quota / period


def _group_folders(root: Path, controller: str) -> Iterator[Path]:
    """Yield the folders of the control groups of this process, and of those above them."""
    try:
        lines = (root / "proc/self/cgroup").read_text().splitlines()
    except (OSError, UnicodeError):
        return
    for _, controllers, path in (line.split(":", 2) for line in lines):
        # Version 1 has a tree for each controller. Version 2 has one for all, and names none.
        if not controllers or controller in controllers.split(","):
            group = PurePosixPath(path.lstrip("/"))
            for each in (group, *group.parents):
                yield root / "sys/fs/cgroup" / controllers / each
