"""Reads a process's CPU time, run queue delay and cgroup throttling."""

import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

_THROTTLED_UNITS = {"throttled_usec": 1e-6, "throttled_time": 1e-9}
"""The `cpu.stat` keys of cgroup v2 and v1, with their units in seconds."""


class CpuTimes(NamedTuple):
    """Cumulative CPU counters in seconds. Those that the OS does not provide are 0."""

    used: float = 0.0
    queued: float = 0.0
    """Time that the calling thread spent in the run queue."""

    throttled: float = 0.0
    """Time spent throttled by a cgroup CPU quota."""


def read_cpu_times(limited_groups: Sequence[Path]) -> CpuTimes:
    """Read the CPU counters. `limited_groups` are the cgroups that have a CPU quota."""
    throttled_s = 0.0
    for group in limited_groups:
        with suppress(OSError, ValueError):
            lines = map(str.split, (group / "cpu.stat").read_text().splitlines())
            throttled_s += sum(int(count) * _THROTTLED_UNITS.get(name, 0) for name, count in lines)
    return CpuTimes(time.process_time(), read_queued_s("thread-self"), throttled_s)


def read_queued_s(thread: int | str) -> float:
    """Return the time that a thread has spent in the run queue, or 0 if that is unknown."""
    with suppress(OSError, ValueError, IndexError):
        return int(Path(f"/proc/{thread}/schedstat").read_bytes().split()[1]) / 1e9
    return 0.0


def is_runnable(pid: int) -> bool:
    """Return True if a process's main thread is known to run, or to wait for a CPU."""
    with suppress(OSError):
        return b"\nState:\tR" in Path(f"/proc/{pid}/status").read_bytes()
    return False
