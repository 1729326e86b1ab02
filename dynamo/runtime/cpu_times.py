"""The time for which this process has run, and has waited for a processor, as the system tells."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

_SCHEDULER = Path("/proc/thread-self/schedstat")
_THROTTLED = {"throttled_usec": 1e-6, "throttled_time": 1e-9}
"""The lines of `cpu.stat` in both versions of control groups, with the seconds of their units."""


class ProcessorTimes(NamedTuple):
    """Seconds since some moment. What the system does not tell stays 0."""

    used: float = 0.0
    queued: float = 0.0
    """The calling thread was ready to run, and all processors had other work."""

    throttled: float = 0.0
    """A control group had used up its limit, such as that of a container."""


def read_processor_times(limited_groups: Sequence[Path]) -> ProcessorTimes:
    """Return the present times. `limited_groups` are the control groups that have a limit."""
    queued = throttled = 0.0
    with suppress(OSError, ValueError, IndexError):
        queued = int(_SCHEDULER.read_bytes().split()[1]) / 1e9
    for group in limited_groups:
        with suppress(OSError, ValueError):
            lines = map(str.split, (group / "cpu.stat").read_text().splitlines())
            throttled += sum(int(count) * _THROTTLED.get(name, 0) for name, count in lines)
    return ProcessorTimes(time.process_time(), queued, throttled)
