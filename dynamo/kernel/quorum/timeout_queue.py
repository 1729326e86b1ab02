"""A timeout for many operations that all have the same time limit.

Nearly every operation ends long before its limit. A reactor timer for each of them would be made,
sorted into a heap and cancelled for nothing. Here one timer serves all. Because the limit is the
same, the operation that began first is also the first to time out.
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
        """Return True if the timeout can still fire."""
        return self.late is not None

    def cancel(self) -> None:
        """Prevent the timeout from firing."""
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
        """Call `late` after this queue's number of seconds, unless the result is cancelled."""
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
        watched, now = self._watched, self.clock.seconds()
        try:
            while watched and (watched[0].at <= now or watched[0].late is None):
                watched.popleft().fire()
        finally:
            self._ticking = bool(watched)
            if watched:
                self.clock.callLater(max(0.0, watched[0].at - now), self._tick)
