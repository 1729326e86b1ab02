"""Delays writes until their chunks are durable, so that no commit has to wait for a flush.

Other writes overtake them, except those of the same key. A delayed write counts as in flight, and
cancels any purge of its key when it proceeds. Otherwise it could resurrect a deleted file.
"""

from collections import deque
from collections.abc import Callable, Collection

import attrs
from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure

from dynamo.errors import Overloaded
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.quorum.barriers import KeyWatches, WorkInFlight
from dynamo.kernel.storage.disk.chunks import Chunks
from dynamo.kernel.storage.disk.group_commit import QUEUE_MAX


@attrs.define(eq=False, repr=False)
class ChunkFlushQueue:
    """The operations that wait for a flush, in order of arrival. They share one chunk thread."""

    chunks: Chunks
    watches: KeyWatches
    in_flight: WorkInFlight
    last_turns: dict[RecordId, Deferred[None]] = attrs.Factory(dict)
    """The keys with a delayed write, each with the turn of its latest one."""

    _queue: deque[tuple[Collection[bytes], Deferred[None]]] = attrs.Factory(deque)

    def wait(self, digests: Collection[bytes] = ()) -> Deferred[None]:
        """Fire once all earlier operations have proceeded, and these chunks have been flushed."""
        if len(self._queue) >= QUEUE_MAX:
            return fail(Overloaded("flush queue"))
        turn: Deferred[None] = Deferred()
        self._queue.append((digests, turn))
        if len(self._queue) == 1:
            Deferred.fromCoroutine(self._flush_queued())
        return turn

    def delay[T](
        self, record_id: RecordId, digests: Collection[bytes], submit: Callable[[], Deferred[T]]
    ) -> Deferred[T]:
        """Call `submit` after the flush of these chunks, even if the result is cancelled."""

        def proceed(failure: Failure | None) -> Deferred[T] | Failure:
            if self.last_turns.get(record_id) is turn:
                del self.last_turns[record_id]
            self.watches.record_write(*record_id)
            self.in_flight.leave(epoch)
            return failure or submit()

        epoch = self.in_flight.enter()
        turn = self.last_turns[record_id] = self.wait(digests)
        deferred: Deferred[T] = Deferred()
        turn.addBoth(proceed).chainDeferred(deferred)
        return deferred

    async def _flush_queued(self) -> None:
        while self._queue:
            digests, turn = self._queue[0]
            if pending_digests := self.chunks.find_unsynced(digests):
                await self.chunks.flush(pending_digests).addBoth(turn.callback)
            else:  # An earlier flush has covered them.
                turn.callback(None)
            self._queue.popleft()
