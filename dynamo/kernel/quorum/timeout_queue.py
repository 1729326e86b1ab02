"""Serves many timeouts of equal duration with one reactor timer.

Nearly every timeout is cancelled, so individual timers would be wasted heap operations. Equal
durations expire in FIFO order.
"""

from collections import deque
from collections.abc import Callable

import msgspec
from twisted.internet.interfaces import IReactorTime


class Timeout(msgspec.Struct, eq=False):
    """The timeout of one operation."""

    due_at: float
    callback: Callable[[], None] | None

    def active(self) -> bool:
        return self.callback is not None

    def cancel(self) -> None:
        self.callback = None

    def fire(self) -> None:
        """Call the callback, unless the timeout was cancelled."""
        callback, self.callback = self.callback, None
        if callback is not None:
            callback()


class TimeoutQueue:
    """A queue of timeouts of `seconds` each, the oldest first. `clock` is the reactor."""

    def __init__(self, clock: IReactorTime, seconds: float) -> None:
        self.clock = clock
        self.seconds = seconds
        self._timeouts: deque[Timeout] = deque()
        self._is_ticking = False

    @property
    def queued_count(self) -> int:
        """The number of timeouts in memory, including cancelled ones."""
        return len(self._timeouts)

    def start_timeout(self, callback: Callable[[], None]) -> Timeout:
        """Schedule a callback after this queue's fixed delay, and return a handle to cancel it."""
        timeouts = self._timeouts
        while timeouts and timeouts[0].callback is None:
            # Operations mostly end in the order in which they began.
            timeouts.popleft()
        timeout = Timeout(self.clock.seconds() + self.seconds, callback)
        timeouts.append(timeout)
        if not self._is_ticking:
            self._is_ticking = True
            self.clock.callLater(self.seconds, self._tick)
        return timeout

    def expire(self) -> None:
        """Fire all timeouts now."""
        for timeout in list(self._timeouts):
            timeout.fire()

    def _tick(self) -> None:
        timeouts = self._timeouts
        now = self.clock.seconds()
        try:
            while timeouts and (timeouts[0].due_at <= now or timeouts[0].callback is None):
                timeouts.popleft().fire()
        finally:
            self._is_ticking = bool(timeouts)
            if timeouts:
                self.clock.callLater(max(0.0, timeouts[0].due_at - now), self._tick)
