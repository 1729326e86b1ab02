"""Serves many timeouts of equal duration with one reactor timer.

Nearly every timeout is cancelled, so individual timers would be wasted heap operations. Equal
durations expire in FIFO order.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import msgspec
from twisted.internet.interfaces import IReactorTime


class Timeout(msgspec.Struct, eq=False):
    """The timeout of one operation."""

    at: float
    late: Callable[[], None] | None

    def active(self) -> bool:
        return self.late is not None

    def cancel(self) -> None:
        self.late = None

    def fire(self) -> None:
        """Call the callback, unless the timeout was cancelled."""
        late, self.late = self.late, None
        if late is not None:
            late()


class TimeoutQueue:
    """A queue of timeouts of `seconds` each, the oldest first. `clock` is the reactor."""

    def __init__(self, clock: IReactorTime, seconds: float) -> None:
        self.clock = clock
        self.seconds = seconds
        self._watched: deque[Timeout] = deque()
        self._ticking = False

    def start_timeout(self, late: Callable[[], None]) -> Timeout:
        """Schedule a callback after this queue's fixed delay, and return a handle to cancel it."""
        watched = self._watched
        while watched and watched[0].late is None:
            # Operations mostly end in the order in which they began.
            watched.popleft()
        watch = Timeout(self.clock.seconds() + self.seconds, late)
        watched.append(watch)
        if not self._ticking:
            self._ticking = True
            self.clock.callLater(self.seconds, self._tick)
        return watch

    def expire(self) -> None:
        """Fire all timeouts now."""
        for watch in list(self._watched):
            watch.fire()

    def _tick(self) -> None:
        watched = self._watched
        now = self.clock.seconds()
        try:
            while watched and (watched[0].at <= now or watched[0].late is None):
                watched.popleft().fire()
        finally:
            self._ticking = bool(watched)
            if watched:
                self.clock.callLater(max(0.0, watched[0].at - now), self._tick)
