"""A lock for each file, which exists only while somebody holds it."""

from __future__ import annotations

from collections import deque

from twisted.internet.defer import Deferred

from dynamo.errors import Overloaded
from dynamo.kernel.model.record import RecordId

WAITING_MAX = 10_000
"""Requests that may wait for one file."""


class KeyLocks:
    """The locks of files, by bucket id and key. Waiting coroutines get a lock in order."""

    def __init__(self) -> None:
        self._waiting: dict[RecordId, deque[Deferred[None]]] = {}
        """The waiting requests, for each file whose lock somebody holds."""
        self._free: deque[RecordId] = deque()
        """The files whose locks are to be passed on, while another one is being passed on."""

    def of(self, record_id: RecordId) -> _Lock:
        """Return what holds the lock of a file in `async with`.

        That raises `Overloaded` if too many wait for the lock.
        """
        return _Lock(self, record_id)

    async def wait_for_all(self) -> None:
        """Return when all who hold a lock now, or wait for one, have released it."""
        for record_id in list(self._waiting):
            async with self.of(record_id):
                pass

    def _acquire(self, record_id: RecordId) -> Deferred[None] | None:
        """Take the lock and return None, or return a Deferred that fires when it is taken."""
        waiting = self._waiting.get(record_id)
        if waiting is None:
            self._waiting[record_id] = deque()
            return None
        if len(waiting) >= WAITING_MAX:
            raise Overloaded("queue of conditional writes to this file")
        waiting.append(Deferred(waiting.remove))
        return waiting[-1]

    def _release(self, record_id: RecordId) -> None:
        # The next holder runs inside `callback`. Without this loop, hundreds of holders that end at
        # once would exhaust the stack.
        self._free.append(record_id)
        if len(self._free) > 1:
            return
        while self._free:
            waiting = self._waiting[self._free[0]]
            if waiting:
                waiting.popleft().callback(None)
            else:
                del self._waiting[self._free[0]]
            self._free.popleft()


class _Lock:
    def __init__(self, locks: KeyLocks, record_id: RecordId) -> None:
        self._locks, self._record_id = locks, record_id

    async def __aenter__(self) -> None:
        taken = self._locks._acquire(self._record_id)
        if taken is not None:
            await taken

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        # The garbage collector closes the coroutines of a stopped node, also those that wait.
        if kind is not GeneratorExit:
            self._locks._release(self._record_id)
