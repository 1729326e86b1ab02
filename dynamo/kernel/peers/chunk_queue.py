"""The chunks for one peer. Those of one turn of the reactor share a request.

A request costs both nodes about as much as to encrypt and decrypt a chunk. No chunk waits for the
answer to another, so a slow disk at the peer gets all of them at once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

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
    _send: Callable[[Sequence[bytes], int], Awaitable[Sequence[int]]]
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
            Deferred.fromCoroutine(self._send_batch(batch))

    async def _send_batch(self, batch: list[_Waiting]) -> None:
        pieces = [encode_head([each.listed for each in batch]), *(each.data for each in batch)]
        outcomes: Sequence[int | Failure]
        try:
            outcomes = await self._send(pieces, len(batch))
        except Exception:
            outcomes = [Failure()] * len(batch)
        for each, outcome in zip(batch, outcomes, strict=True):
            each.status.callback(outcome)  # A `Failure` goes to the errbacks.
