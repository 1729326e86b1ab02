"""A queue that prevents expensive clients from starving others.

Pipelined requests and input that is slow to decode are queued; ordinary requests bypass the queue.
"""

from collections import deque
from collections.abc import Callable

from twisted.internet.interfaces import IReactorTime

from dynamo.runtime.stalls import timed

TURN_S = 0.01
"""Target duration of a reactor iteration. Exceeding it halves the next batch."""

BATCH_MAX = 64
"""Maximum number of queued calls per reactor iteration."""


class FairQueue:
    """A port's FIFO queue of deferred work, run in batches of adaptive size."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._waiting: deque[Callable[[], None]] = deque()
        self._batch_size = BATCH_MAX
        self._last_run_at: float | None = None

    def run_later(self, call: Callable[[], None]) -> None:
        """Queue `call` for a later reactor iteration."""
        self._waiting.append(call)
        if len(self._waiting) == 1 and self._last_run_at is None:
            self._last_run_at = self._clock.seconds()
            self._clock.callLater(0, self._run)

    @timed
    def _run(self) -> None:
        now = self._clock.seconds()
        if self._last_run_at is not None and now - self._last_run_at > TURN_S:
            self._batch_size = max(1, self._batch_size // 2)
        else:
            self._batch_size = min(BATCH_MAX, self._batch_size + 1)
        for _ in range(min(self._batch_size, len(self._waiting))):
            self._waiting.popleft()()
        self._last_run_at = now if self._waiting else None
        if self._waiting:
            self._clock.callLater(0, self._run)
