"""Per-file locks, allocated only while they are held."""

from collections import deque
from functools import partial

import attrs
from twisted.internet.defer import Deferred

from dynamo.errors import Overloaded
from dynamo.kernel.model.record import RecordId
from dynamo.runtime.locks import Trampoline

WAITING_MAX = 10_000
"""Maximum requests queued for one file."""


class KeyLocks:
    """FIFO locks by bucket id and key."""

    def __init__(self) -> None:
        self._waiters: dict[RecordId, deque[Deferred[None]]] = {}
        """The queue of waiters for each held lock."""
        self._trampoline = Trampoline()

    def lock_for(self, record_id: RecordId) -> _Lock:
        """Return a file's lock for `async with`, which raises `Overloaded` if its queue is full."""
        return _Lock(self, record_id)

    async def wait_for_all(self) -> None:
        """Wait until all current holders and waiters have released their locks."""
        for record_id in list(self._waiters):
            async with self.lock_for(record_id):
                pass

    def _acquire(self, record_id: RecordId) -> Deferred[None] | None:
        """Take the lock and return None, or return a Deferred that fires when it is taken."""
        waiters = self._waiters.get(record_id)
        if waiters is None:
            self._waiters[record_id] = deque()
            return None
        if len(waiters) >= WAITING_MAX:
            raise Overloaded("queue of conditional writes to this file")
        waiters.append(Deferred(waiters.remove))
        return waiters[-1]

    def _release(self, record_id: RecordId) -> None:
        self._trampoline.call(partial(self._hand_over, record_id))

    def _hand_over(self, record_id: RecordId) -> None:
        if waiters := self._waiters[record_id]:
            waiters.popleft().callback(None)
        else:
            del self._waiters[record_id]


@attrs.define(eq=False, repr=False)
class _Lock:
    _locks: KeyLocks
    _record_id: RecordId

    async def __aenter__(self) -> None:
        acquisition = self._locks._acquire(self._record_id)
        if acquisition is not None:
            await acquisition

    async def __aexit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        # Do not wake waiters while a stopped node's coroutines are being garbage collected.
        if exc_type is not GeneratorExit:
            self._locks._release(self._record_id)
