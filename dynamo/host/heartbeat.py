"""One heartbeat for all processes of a host, by which they notice that they stood still.

A node with one process wakes ten times a second for that (`dynamo.cluster.pause_detector`). In a
host only the supervisor does, and writes the times into memory that all processes share. A member
that has waited long for its sockets did not stand still meanwhile if the supervisor did not, and if
nobody has stopped the member alone.
"""

from __future__ import annotations

import mmap
import os
import signal
import threading
import time
from collections.abc import Callable
from typing import Any

from dynamo.cluster.pause_detector import BEAT_S, PAUSE_S, PauseDetector

_BEAT, _PAUSE = range(2)
"""The places of two times: that of the last beat, and the end of the last pause."""

_BYTES = 16


def _map_times(handle: int) -> Any:
    return memoryview(mmap.mmap(handle, _BYTES)).cast("d")


class Heartbeat:
    """The supervisor's side. The members get the descriptor `handle`. `seconds` is their clock."""

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds
        self.handle = os.memfd_create("heartbeat")
        os.ftruncate(self.handle, _BYTES)
        self._times = _map_times(self.handle)

    def start(self) -> None:
        """Beat from now on, in a thread, which goes on while the reactor waits for the log."""

        def run() -> None:
            while True:
                self.beat()
                time.sleep(BEAT_S)

        threading.Thread(target=run, name="heartbeat", daemon=True).start()

    def beat(self) -> None:
        """Note the time, and whether the last beat is long ago."""
        now, times = self._seconds(), self._times
        if now > times[_BEAT] + PAUSE_S:
            times[_PAUSE] = now
        times[_BEAT] = now


class SleepingDetector(PauseDetector):
    """A member's side. It has no timer, but stands in for the `epoll` object of `reactor`.

    SIGCONT must be blocked in all threads. It then still ends a stop, and waits to be looked at.
    """

    def __init__(self, reactor: Any, handle: int) -> None:
        super().__init__(reactor)
        self._times, self._poller = _map_times(handle), reactor._poller

    def start(self) -> None:
        self._restart_beats(self._clock.seconds())
        self._clock._poller = self

    def stop(self) -> None:
        super().stop()
        self._clock._poller = self._poller

    def __getattr__(self, name: str) -> Any:
        return getattr(self._poller, name)

    def poll(self, timeout: float, most: int) -> Any:
        """Wait for the sockets, and beat if that is due."""
        began = self._clock.seconds()
        events = self._poller.poll(timeout, most)
        now = self._clock.seconds()
        assert self._beats is not None
        if now > self._beats[1] + BEAT_S:
            is_asleep = now > began + BEAT_S and began <= self._late_from
            if is_asleep and not self._has_stood_still(began, now):
                self._restart_beats(now - BEAT_S)
            self._note_beat()
        return events

    def _has_stood_still(self, began: float, now: float) -> bool:
        was_stopped = signal.sigtimedwait([signal.SIGCONT], 0) is not None
        return was_stopped or now > self._times[_BEAT] + PAUSE_S or self._times[_PAUSE] > began
