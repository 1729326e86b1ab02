"""A queue for the work of demanding clients, so that other clients need not wait for it.

Some clients send many requests at once, or bytes that take long to decode. Their work goes through
this queue. Clients that send one request and wait for the response are served at once.

If a turn of the reactor takes long, the next turn takes less work from the queue.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from twisted.internet.interfaces import IReactorTime

from dynamo.runtime.stalls import timed

TURN_S = 0.01
"""Seconds that a turn of the reactor should take at most. After a longer turn, the next one takes
half as many calls from the queue."""

AT_ONCE_MAX = 64
"""Calls that one turn takes from the queue, at most."""


class Turns:
    """The queue of one port."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._waiting: deque[Callable[[], None]] = deque()
        self._at_once = AT_ONCE_MAX
        self._last: float | None = None

    def run_later(self, act: Callable[[], None]) -> None:
        """Call `act` in a later turn of the reactor, after the calls that are already queued."""
        self._waiting.append(act)
        if len(self._waiting) == 1 and self._last is None:
            self._last = self._clock.seconds()
            self._clock.callLater(0, self._run)

    @timed
    def _run(self) -> None:
        now = self._clock.seconds()
        if self._last is not None and now - self._last > TURN_S:
            self._at_once = max(1, self._at_once // 2)
        else:
            self._at_once = min(AT_ONCE_MAX, self._at_once + 1)
        for _ in range(min(self._at_once, len(self._waiting))):
            self._waiting.popleft()()
        self._last = now if self._waiting else None
        if self._waiting:
            self._clock.callLater(0, self._run)
