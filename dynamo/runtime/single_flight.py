"""Lets concurrent callers share one computation."""

from collections.abc import Callable

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure


class SingleFlight[K, T]:
    """The computations in progress, by key. Results are not cached."""

    def __init__(self) -> None:
        self._waiters: dict[K, list[Deferred[T]]] = {}

    def run(self, key: K, start: Callable[[], Deferred[T]]) -> Deferred[T]:
        """Return the outcome of `start()`, or of the call that is already running for `key`.

        Cancelling the Deferred does not affect the computation or the other callers.
        """
        waiter: Deferred[T] = Deferred()
        waiters = self._waiters.setdefault(key, [])
        waiters.append(waiter)
        if len(waiters) == 1:
            maybeDeferred(start).addBoth(self._deliver, key)
        return waiter

    def _deliver(self, outcome: T | Failure, key: K) -> None:
        for waiter in self._waiters.pop(key):
            waiter.callback(outcome)
