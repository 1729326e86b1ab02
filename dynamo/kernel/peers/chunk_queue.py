"""Batches the chunks written to one peer during a reactor iteration into one HTTP request.

A request costs about as much CPU as encrypting and decrypting a chunk. Batches are sent
concurrently, so that the peer can write them in parallel.
"""

from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, NamedTuple

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.kernel.peers.peer_agent import InMemoryBody
from dynamo.kernel.wire.chunk_batches import CHUNKS_MAX, ListedChunk, encode_batch_header

BATCH_BYTES = 4 * 1024 * 1024
"""Target size of a chunk batch. Larger batches gain little and risk timeouts."""


class _QueuedChunk(NamedTuple):
    header: ListedChunk
    data: bytes
    status: Deferred[int]


@attrs.define(eq=False, repr=False)
class ChunkQueue:
    """The chunks to send to one peer at the end of the current reactor iteration."""

    _clock: IReactorTime
    _send: Callable[[InMemoryBody, int], Coroutine[Any, Any, Sequence[int]]]
    """Sends a batch, given its body and chunk count, and returns each chunk's HTTP status."""

    _queue: deque[_QueuedChunk] = attrs.field(factory=deque)

    def put(self, digest: bytes, data: bytes, upload: bytes) -> Deferred[int]:
        """Send a chunk and return its HTTP status. Fails with a `PeerFault`.

        A cancelled chunk may still be stored.
        """
        if not self._queue:
            self._clock.callLater(0, self._flush)
        status: Deferred[int] = Deferred()
        self._queue.append(_QueuedChunk(ListedChunk(digest, upload, len(data)), data, status))
        return status

    def _flush(self) -> None:
        queue, self._queue = self._queue, deque()
        while queue:
            body, statuses = _take_batch(queue)
            response = Deferred.fromCoroutine(self._send(body, len(statuses)))
            response.addBoth(_deliver, body, statuses)


def _take_batch(queue: deque[_QueuedChunk]) -> tuple[InMemoryBody, list[Deferred[int]]]:
    """Dequeue one batch. Return its request body and the Deferred of each chunk."""
    batch = list[_QueuedChunk]()
    size = 0
    while queue and size < BATCH_BYTES and len(batch) < CHUNKS_MAX:
        batch.append(queue.popleft())
        size += len(batch[-1].data)
    headers, chunks, statuses = zip(*batch, strict=True)
    return InMemoryBody(encode_batch_header(headers), *chunks), [*statuses]


def _deliver(
    result: Sequence[int] | Failure, body: InMemoryBody, statuses: list[Deferred[int]]
) -> None:
    body.pieces = ()  # A failure's traceback would retain the chunks until garbage collection.
    for index, status in enumerate(statuses):
        if isinstance(result, Failure):
            status.errback(result)
        else:
            status.callback(result[index])
