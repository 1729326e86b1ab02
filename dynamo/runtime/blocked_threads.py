"""Tells a thread that is blocked on I/O from one that waits for a CPU, the GIL or a lock.

Elapsed time cannot: on an overloaded node, every call is late. Linux shows where each thread
sleeps, and how often it wakes up. Where it does not, a thread counts as waiting for I/O.
"""

import os
import re
from collections.abc import Callable, Hashable, Mapping
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import NamedTuple

import attrs

PROC = Path("/proc")

BLOCKED_S = 3.5
"""How long all samples must find a thread waiting for I/O before it counts as blocked."""

SAMPLE_INTERVAL_MIN_S = 0.5

WAKEUPS_PER_S_MAX = 8
"""A thread that wakes up more often is getting responses. Linux itself wakes a blocked writer five
times a second."""

_STATUS = re.compile(rb"\nState:\s+(\w).*\nvoluntary_ctxt_switches:\s+(\d+)", re.DOTALL)
_OTHER_WAITS = re.compile(rb"futex|poll|select|pipe|nanosleep")
"""The kernel functions that wait for the GIL, a lock, the network, a process or a timer."""

IoWaits = Mapping[Hashable, int]
"""The threads or calls that are waiting for I/O, with the number of wakeups of each thread."""


def read_io_wait(thread_id: int, process: int | str = "self") -> int | None:
    """Return a thread's number of wakeups if it is waiting for I/O, otherwise None."""
    folder = PROC / f"{process}/task/{thread_id}"
    try:
        status = _STATUS.search((folder / "status").read_bytes())
    except OSError:
        return 0
    if status is None:
        return 0
    if status[1] not in b"DS":  # FUSE and some network file systems sleep interruptibly.
        return None
    with suppress(OSError):
        if _OTHER_WAITS.search((folder / "wchan").read_bytes()):
            return None
    return int(status[2])


def read_process_io_waits(pid: int) -> IoWaits:
    """Return the threads of a process that are waiting for I/O."""
    thread_ids = [pid]
    with suppress(OSError):
        thread_ids = list(map(int, os.listdir(PROC / f"{pid}/task")))
    return {
        thread_id: wakeups
        for thread_id in thread_ids
        if (wakeups := read_io_wait(thread_id, pid)) is not None
    }


class _Wait(NamedTuple):
    since: float
    wakeups: int


@attrs.define(eq=False, repr=False)
class BlockedThreadDetector:
    """Compares successive samples of `read_waits`. `seconds` is a monotonic clock."""

    _seconds: Callable[[], float]
    _read_waits: Callable[[], IoWaits]
    _waits: dict[Hashable, _Wait] = attrs.field(factory=dict, init=False)
    _sampled_at: float = attrs.field(default=-inf, init=False)

    def check_blocked(self) -> bool:
        """Take a sample, and return True if a thread is blocked. Call this periodically."""
        now = self._seconds()
        if now - self._sampled_at >= SAMPLE_INTERVAL_MIN_S:
            self._waits = {
                key: _Wait(self._find_start(key, wakeups, now), wakeups)
                for key, wakeups in self._read_waits().items()
            }
            self._sampled_at = now
        return any(self._sampled_at - wait.since >= BLOCKED_S for wait in self._waits.values())

    def _find_start(self, key: Hashable, wakeups: int, now: float) -> float:
        wait = self._waits.get(key)
        if wait is None or wakeups - wait.wakeups > WAKEUPS_PER_S_MAX * (now - self._sampled_at):
            return now
        return wait.since
