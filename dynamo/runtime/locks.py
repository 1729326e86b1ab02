"""A lock and a semaphore whose queues can be of any length.

Twisted resumes the next waiter inside `release`. If waiters finish without waiting again, as after
a cache hit or an error, these calls nest. About 80 overflow the stack, and the lock stays held.
"""

from collections import deque
from collections.abc import Callable

from twisted.internet.defer import DeferredSemaphore  # noqa: TID251


class Trampoline:
    """Turns nested calls into consecutive ones. Use it wherever a waiter may resume the next."""

    def __init__(self) -> None:
        self._calls: deque[Callable[[], None]] = deque()
        self._is_running = False

    def call(self, function: Callable[[], None]) -> None:
        """Call `function` now or, from within another call, as soon as that one returns."""
        self._calls.append(function)
        if self._is_running:
            return
        self._is_running = True
        try:
            while self._calls:
                self._calls.popleft()()
        finally:
            self._is_running = False


class Semaphore(DeferredSemaphore):
    """Admits up to `tokens` holders, in order of arrival."""

    def __init__(self, tokens: int) -> None:
        super().__init__(tokens)
        self._trampoline = Trampoline()

    def release(self) -> None:
        self._trampoline.call(super().release)


class Lock(Semaphore):
    """Admits one holder at a time, in order of arrival."""

    def __init__(self) -> None:
        super().__init__(1)

    @property
    def locked(self) -> bool:
        return not self.tokens
