"""A lock for each file, which exists only while somebody holds it."""

from __future__ import annotations

from collections import deque

from twisted.internet.defer import Deferred

from dynamo.errors import Overloaded

WAITING_MAX = 10_000
"""Requests that may wait for one file."""

Place = tuple[bytes, bytes]


class KeyLocks:
    """The locks of files, by bucket id and key. Waiting coroutines get a lock in order."""

    def __init__(self) -> None:
        self._waiting: dict[Place, deque[Deferred[None]]] = {}
        """Those who wait, for each file whose lock somebody holds."""
        self._free: deque[Place] = deque()
        """The files whose locks are to be passed on, while another one is being passed on."""

    def of(self, place: Place) -> _Turn:
        """Return what holds the lock of a file in `async with`.

        That raises `Overloaded` if too many wait for the lock.
        """
        return _Turn(self, place)

    async def wait_for_all(self) -> None:
        """Return when all who hold a lock now, or wait for one, have released it."""
        for place in list(self._waiting):
            async with self.of(place):
                pass

    def _acquire(self, place: Place) -> Deferred[None] | None:
        """Take the lock and return None, or return a Deferred that fires when it is taken."""
        waiting = self._waiting.get(place)
        if waiting is None:
            self._waiting[place] = deque()
            return None
        if len(waiting) >= WAITING_MAX:
            raise Overloaded("queue of conditional writes to this file")
        waiting.append(Deferred(waiting.remove))
        return waiting[-1]

    def _release(self, place: Place) -> None:
        # The next holder runs inside `callback`. Without this loop, hundreds of holders that end at
        # once would exhaust the stack.
        self._free.append(place)
        if len(self._free) > 1:
            return
        while self._free:
            waiting = self._waiting[self._free[0]]
            if waiting:
                waiting.popleft().callback(None)
            else:
                del self._waiting[self._free[0]]
            self._free.popleft()


class _Turn:
    def __init__(self, locks: KeyLocks, place: Place) -> None:
        self._locks, self._place = locks, place

    async def __aenter__(self) -> None:
        taken = self._locks._acquire(self._place)
        if taken is not None:
            await taken

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        # The garbage collector closes the coroutines of a stopped node, also those that wait.
        if kind is not GeneratorExit:
            self._locks._release(self._place)
