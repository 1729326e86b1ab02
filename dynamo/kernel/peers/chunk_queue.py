"""The chunks for one peer. Those of one turn of the reactor share a request.

A request costs both nodes about as much as to encrypt and decrypt a chunk. No chunk waits for the
answer to another, so a slow disk at the peer gets all of them at once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, NamedTuple

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.kernel.wire.chunk_batches import CHUNKS_MAX, ListedChunk, encode_head

BATCH_BYTES = 4 * 1024 * 1024
"""Bytes after which a batch is full. A larger one would gain little, and might time out."""


class _Waiting(NamedTuple):
    listed: ListedChunk
    data: bytes
    status: Deferred[int]


@attrs.define(eq=False)
class ChunkQueue:
    """The chunks that are sent at the end of this turn."""

    _clock: IReactorTime
    _send: Callable[[Sequence[bytes], int], Coroutine[Any, Any, Sequence[int]]]
    """Sends a body in these pieces with so many chunks, and returns the status of each."""

    _waiting: deque[_Waiting] = attrs.field(factory=deque)

    def put(self, digest: bytes, data: bytes, upload: bytes) -> Deferred[int]:
        """Send a chunk, and return the peer's status for it. Fails with a `PeerFault`.

        If the caller cancels the Deferred, the chunk may still be stored.
        """
        if not self._waiting:
            self._clock.callLater(0, self._flush)
        status: Deferred[int] = Deferred()
        self._waiting.append(_Waiting(ListedChunk(digest, upload, len(data)), data, status))
        return status

    def _flush(self) -> None:
        waiting, self._waiting = self._waiting, deque()
        while waiting:
            batch, size = list[_Waiting](), 0
            while waiting and size < BATCH_BYTES and len(batch) < CHUNKS_MAX:
                batch.append(waiting.popleft())
                size += len(batch[-1].data)
            pieces = [encode_head([each.listed for each in batch]), *(each.data for each in batch)]
            sent = Deferred.fromCoroutine(self._send(pieces, len(batch)))
            sent.addBoth(_hand_out, [each.status for each in batch])


def _hand_out(result: Sequence[int] | Failure, statuses: list[Deferred[int]]) -> None:
    for at, status in enumerate(statuses):
        if isinstance(result, Failure):
            status.errback(result)
        else:
            status.callback(result[at])
