"""A schedule of actions in virtual time."""

import heapq
from collections.abc import Callable

Action = Callable[[], None]


class Agenda:
    """A schedule that carries out actions in order of time.

    Actions with the same time keep the order in which they were added.
    """

    def __init__(self) -> None:
        self.now = 0.0
        """Virtual time in seconds."""
        self._heap: list[tuple[float, int, Action]] = []
        self._count = 0

    def run(self, seconds: float) -> None:
        """Let virtual time pass."""
        self.run_until(self.now + seconds)

    def run_until(self, end: float, done: Callable[[], bool] | None = None) -> bool:
        """Let virtual time pass until `end` or until `done()` is true. Return True if it was."""
        while self._heap and self._heap[0][0] <= end:
            self.now, _, action = heapq.heappop(self._heap)
            action()
            if done is not None and done():
                return True
        self.now = end
        return done is not None and done()

    def _at(self, when: float, action: Action) -> None:
        self._count += 1
        heapq.heappush(self._heap, (when, self._count, action))
