"""The CPU time of a process and all its descendants. Only Linux reports running descendants."""

import os
from contextlib import suppress
from pathlib import Path

TICKS_PER_S = os.sysconf("SC_CLK_TCK")

_orphans_cpu_s = 0.0


def list_children(pid: int) -> list[int]:
    children: list[int] = []
    with suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            with suppress(OSError):
                children += map(
                    int, Path(f"/proc/{pid}/task/{thread}/children").read_text().split()
                )
    return children


def _measure_descendants(pid: int) -> float:
    total_s = 0.0
    for child in list_children(pid):
        with suppress(OSError):
            fields = Path(f"/proc/{child}/stat").read_bytes().rpartition(b")")[2].split()
            total_s += sum(map(int, fields[11:15])) / TICKS_PER_S + _measure_descendants(child)
    return total_s


def count_orphans(pid: int) -> None:
    """Call this before killing a process. The kernel will not report the time of its children."""
    global _orphans_cpu_s
    _orphans_cpu_s += _measure_descendants(pid)


def measure_cpu_s() -> float:
    """Return the CPU seconds of this process and of its descendants, running or ended."""
    return sum(os.times()[:4]) + _measure_descendants(os.getpid()) + _orphans_cpu_s
