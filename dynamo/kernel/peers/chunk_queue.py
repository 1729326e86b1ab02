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

from dynamo.kernel.peers.peer_agent import WholeBody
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
    _send: Callable[[WholeBody, int], Coroutine[Any, Any, Sequence[int]]]
    """Sends a body with so many chunks, and returns the status of each."""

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
            body, statuses = _take_batch(waiting)
            sent = Deferred.fromCoroutine(self._send(body, len(statuses)))
            sent.addBoth(_hand_out, body, statuses)


def _take_batch(waiting: deque[_Waiting]) -> tuple[WholeBody, list[Deferred[int]]]:
    """Remove the first chunks. Return the body of their request, and those who wait for it."""
    batch, size = list[_Waiting](), 0
    while waiting and size < BATCH_BYTES and len(batch) < CHUNKS_MAX:
        batch.append(waiting.popleft())
        size += len(batch[-1].data)
    listed, chunks, statuses = zip(*batch, strict=True)
    return WholeBody(encode_head(listed), *chunks), [*statuses]


def _hand_out(
    result: Sequence[int] | Failure, body: WholeBody, statuses: list[Deferred[int]]
) -> None:
    body.pieces = ()  # The frames of a failure keep the body until a garbage collection.
    for at, status in enumerate(statuses):
        if isinstance(result, Failure):
            status.errback(result)
        else:
            status.callback(result[at])
