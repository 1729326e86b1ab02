"""Streams chunked files to clients.

`send_spans` sends the requested byte ranges in order, and prefetches one buffer.
`ReplicaChunkFetcher` fetches them, and hedges against slow nodes.

A file may be overwritten during a download, so `ChunkLease` pins its chunks on the nodes that store
them before the first byte is sent. A single chunk is instead held in memory, and leased only if it
must be evicted.

`EvictableChunkBuffer` buffers one chunk and sends it in pieces. Under memory pressure, or if
clients stall (`ClientStallTimer`), the buffer is evicted and fetched again. A stalled client thus
holds only one piece. Buffers and pieces shrink as more downloads share the memory budget.

Fast downloads take turns (`Allowance`). One whose turn is over waits before it fetches its next
buffer, so that the others can keep large buffers, which cost far less CPU for each byte.
"""

from collections.abc import (
    AsyncGenerator,
    Callable,
    Container,
    Coroutine,
    Iterator,
    Mapping,
    Sequence,
)
from typing import Any, Protocol

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from dynamo.errors import MissingChunks
from dynamo.kernel.coordinator.replica_selector import ReplicaSelector
from dynamo.kernel.interfaces import ClusterView, Replica
from dynamo.kernel.model.chunk_spans import ChunkSpan, ChunkSpans
from dynamo.kernel.quorum.hedging import WRITE_HEDGE_DELAY_S, HedgeTimer
from dynamo.kernel.quorum.latency import DISK_COST
from dynamo.kernel.quorum.scatter_gather import HedgedRequest
from dynamo.kernel.storage.disk.chunks import CACHED_END
from dynamo.kernel.wire.peer_messages import ChunksKeep
from dynamo.runtime.memory_budget import STALL_S, MemoryBudget, MemoryLease
from dynamo.runtime.timeline import find_allowance

LEASE_S = 300.0
"""The duration of a chunk lease, in seconds."""

RENEW_S = 100.0
"""Seconds between lease renewals."""

ACQUIRE_TIMEOUT_S = 1.0
"""Seconds that acquiring a lease waits for unresponsive nodes."""

CHECKS_MAX = 60
"""Chunk look-ups before the first byte, on all nodes together. Each may cost a disk seek."""


@attrs.define(eq=False, repr=False)
class ChunkLease:
    """Pins one download's chunks on the nodes in `keepers`.

    `reader_id` is unique to the download. `sent_count` counts the `digests` already sent.
    """

    _reader_id: str
    _digests: Sequence[bytes]
    _origin: ChunkOrigin
    _keepers: Sequence[Replica]
    _clock: IReactorTime
    _pieces: Mapping[bytes, Sequence[bytes]] = attrs.field(factory=dict)
    _timer: IDelayedCall | None = None
    _missing: set[bytes] = attrs.field(factory=set)
    _pending_count: int = 0
    _acquired: Deferred[None] = attrs.field(factory=Deferred)
    sent_count: int = 0

    async def acquire(self) -> list[bytes]:
        """Pin all chunks, check the first few, and return those found missing on all nodes."""
        self._pieces = pieces = await self._origin.find_tail_chunks(self._digests)
        if not self._keepers:
            return list(self._digests)
        self._missing = set(self._digests).difference(pieces).union(*pieces.values())
        self._pending_count = len(self._keepers)
        self._timer = self._clock.callLater(RENEW_S, self._renew)
        # The result decides whether a single chunk may be evicted from memory, so check it fully.
        checks = CHECKS_MAX // (len(self._keepers) if len(self._digests) > 1 else 1)
        for deferred in self._send(self._digests, LEASE_S, checks):
            deferred.addBoth(self._on_reply)
        self._acquired.addTimeout(ACQUIRE_TIMEOUT_S, self._clock, lambda result, seconds: None)
        await self._acquired
        self._missing |= {d for d in pieces if not self._missing.isdisjoint(pieces[d])}
        return [digest for digest in self._digests if digest in self._missing]

    def release(self) -> None:
        """Unpin the chunks."""
        timer, self._timer = self._timer, None
        if timer is not None and timer.active():
            timer.cancel()
            for deferred in self._send((), 0.0):
                deferred.addErrback(lambda _: None)  # The lease expires anyway.
        self._keepers = ()  # A concurrent `acquire` must not pin anything.

    def _send(
        self, digests: Sequence[bytes], seconds: float, checks: int = 0
    ) -> list[Deferred[Any]]:
        pieces = [piece for d, tails in self._pieces.items() if d in digests for piece in tails]
        op = ChunksKeep(self._reader_id, (*digests, *pieces), seconds, checks)
        return [keeper.call(op) for keeper in self._keepers]

    def _on_reply(self, reply: Any) -> None:
        self._pending_count -= 1
        if not isinstance(reply, Failure):
            self._missing &= set(reply.digests)
        if not (self._missing and self._pending_count) and not self._acquired.called:
            self._acquired.callback(None)

    def _renew(self) -> None:
        self._timer = self._clock.callLater(RENEW_S, self._renew)
        for deferred in self._send(self._digests[self.sent_count :], LEASE_S):
            deferred.addErrback(lambda _: None)


CHUNK_HEDGE_DELAY_S = 2.0
"""The hedging delay for a chunk, if an earlier hedge is unlikely to help."""


def make_chunk_timer(view: ClusterView, clock: IReactorTime) -> HedgeTimer:
    """Return the timer for hedges of chunks. On a full link they lose, and soon become rare."""
    selector = ReplicaSelector(view, clock)
    return HedgeTimer(clock, WRITE_HEDGE_DELAY_S, selector, DISK_COST, view, CHUNK_HEDGE_DELAY_S)


class _ChunkRequest(HedgedRequest[bytes]):
    """A request for a chunk, which is hedged early only with one of the `holders`."""

    holders: Container[str] = ()

    def on_hedge_timeout(self, remaining_s: float) -> float:
        has_next_holder = any(name in self.holders for name in self._candidates[:1])
        if has_next_holder or self.waited_s >= CHUNK_HEDGE_DELAY_S:
            return HedgedRequest.on_hedge_timeout(self, remaining_s)
        return CHUNK_HEDGE_DELAY_S


class ChunkOrigin(Protocol):
    """The source of a download's chunks: replicas or erasure-coded fragments."""

    async def fetch(self, span: ChunkSpan) -> bytes:
        """Return the verified bytes of a span. Raises `MissingChunks`."""

    async def fetch_chunk(self, digest: bytes) -> bytes:
        """Return all bytes of a chunk. Raises `MissingChunks`."""

    async def find_tail_chunks(self, digests: Sequence[bytes]) -> Mapping[bytes, Sequence[bytes]]:
        """Map each chunk that erasure coding has split to the digests of its tail chunks."""


@attrs.define(eq=False, repr=False)
class ReplicaChunkFetcher:
    """Fetches each chunk from the replica that is the best at that time."""

    _view: ClusterView
    _holders: Sequence[str]
    """The nodes that should have the chunks."""
    _fallbacks: Sequence[str]
    """The nodes that are tried after the healthy holders."""
    _hedge_timer: HedgeTimer
    _timeout_s: float
    """The limit of each fetch."""
    _unresponsive: set[str] = attrs.field(factory=set)

    async def fetch(self, span: ChunkSpan) -> bytes:
        """Return a span from the first node that sends it intact. Raises `MissingChunks`.

        Unresponsive nodes are tried last for later chunks.
        """
        data = await self._fetch_range(span.digest, span.start, span.stop)
        if len(data) != span.stop - span.start:
            raise MissingChunks((span.digest,))
        return data

    async def fetch_chunk(self, digest: bytes) -> bytes:
        """Return a whole chunk, verified against its digest."""
        return await self._fetch_range(digest, 0, CACHED_END)

    async def find_tail_chunks(self, digests: Sequence[bytes]) -> Mapping[bytes, Sequence[bytes]]:
        """Return an empty mapping, because replicas are never split."""
        return {}

    async def _fetch_range(self, digest: bytes, start: int, stop: int) -> bytes:
        view = self._view
        holders = ReplicaSelector(view, self._hedge_timer.clock).rank(self._holders)
        names = [*dict.fromkeys([*holders, *self._fallbacks])]
        names.sort(key=lambda name: (name in self._unresponsive, not view.is_healthy(name)))
        request = _ChunkRequest(
            lambda name: view.replica(name).read_chunk(digest, start, stop),
            names,
            1,
            self._hedge_timer,
        )
        request.holders = holders
        await request.start(self._timeout_s)
        self._unresponsive |= request.pending
        self._unresponsive -= request.responses.keys()
        for data in request.responses.values():
            return data
        raise MissingChunks((digest,))


PIECE_BYTES = 256 * 1024
"""The largest write to the client."""

BUFFER_BYTES = 1024 * 1024
"""The most that is fetched and buffered at once. A larger chunk is read in several ranges."""

BUFFER_BYTES_MIN = 128 * 1024
"""The smallest buffer. A socket takes about this much at once."""

PIECES_PER_BUFFER = BUFFER_BYTES // PIECE_BYTES

AcquireLease = Callable[[], Coroutine[Any, Any, list[bytes]]]


def _fit_buffer_bytes(share_bytes: int) -> int:
    size = BUFFER_BYTES
    while size > max(share_bytes, BUFFER_BYTES_MIN):
        size //= 2
    return size


def _choose_buffer_bytes(budget: MemoryBudget) -> int:
    buffer_count = budget.download_count - budget.paused_download_count
    return _fit_buffer_bytes(budget.share_bytes(buffer_count))


def _choose_piece_bytes(budget: MemoryBudget, unsent_bytes: int) -> int:
    """Return the size of the next piece of a buffer that has `unsent_bytes` left.

    While a download is paused, its callers still refer to the last piece. So the size of that one
    allows for all downloads, and not only for those with a buffer.
    """
    size = _choose_buffer_bytes(budget) // PIECES_PER_BUFFER
    last_size = _fit_buffer_bytes(budget.share_bytes(budget.download_count)) // PIECES_PER_BUFFER
    return unsent_bytes - last_size if last_size < unsent_bytes <= size else size


async def _wait_for_turn(budget: MemoryBudget, size: int) -> None:
    """Wait until the current response may send `size` bytes."""
    allowance = find_allowance()
    if allowance is not None and allowance.bytes_left < size:
        budget.paused_download_count += 1
        try:
            await allowance.renew()
        finally:
            budget.paused_download_count -= 1


class EvictableChunkBuffer:
    """An evictable buffer for one chunk span of a download.

    A chunk that is not leased yet needs `acquire_lease`, which returns any missing digests.
    """

    def __init__(
        self,
        budget: MemoryBudget,
        origin: ChunkOrigin,
        span: ChunkSpan,
        acquire_lease: AcquireLease | None = None,
    ) -> None:
        self._budget = budget
        self._origin = origin
        self._span = span
        self.size = span.stop - span.start
        self._acquire_lease = acquire_lease
        self._is_leased = acquire_lease is None
        self._memory: MemoryLease | None = None
        self._pending_fetch: Deferred[bytes] | None = None
        self._data: bytes | None = None
        self._window = range(self.size)
        """The offsets in the span that are buffered, or being fetched."""

    def prefetch(self) -> None:
        """Prefetch the chunk if memory is available without waiting, and nobody awaits a turn."""
        allowance = find_allowance()
        is_contended = allowance is not None and allowance.is_contended
        if is_contended or self.size > _choose_buffer_bytes(self._budget):
            return
        self._memory = self._budget.try_take(self.size)
        if self._memory is not None:
            self._pending_fetch = self._fetch()
            self._budget.register_evictable(self._evict)

    async def read_piece(self, start: int) -> bytes:
        """Return the next bytes, from offset `start`. Raises `Overloaded` if memory is short."""
        self._budget.unregister_evictable(self._evict)
        if self._data is None:
            if self._pending_fetch is None:
                size = self.size
                # Without a lease, the chunk may be gone after a wait, or before a second fetch.
                if self._is_leased:
                    await _wait_for_turn(self._budget, self.size - start)
                    size = _choose_buffer_bytes(self._budget)
                self._window = range(start, min(start + size, self.size))
                self._memory = await self._budget.take(len(self._window))
                self._pending_fetch = self._fetch()
            self._data = await self._pending_fetch
            self._pending_fetch = None
        if len(self._data) != len(self._window):
            raise MissingChunks((self._span.digest,))
        offset = start - self._window.start
        piece_bytes = _choose_piece_bytes(self._budget, self._window.stop - start)
        piece = self._data[offset : offset + piece_bytes]
        if start + piece_bytes < self._window.stop:
            self._budget.register_evictable(self._evict)
        else:
            self.release_memory()
        return piece

    def _fetch(self) -> Deferred[bytes]:
        start = self._span.start + self._window.start
        span = self._span._replace(start=start, stop=start + len(self._window))
        return Deferred.fromCoroutine(self._origin.fetch(span))

    def try_evict(self) -> bool:
        """Try to evict the buffer. Return False if the chunk is not leased yet."""
        self._evict()
        return self._memory is None

    def _evict(self) -> None:
        """Evict the buffer, or first acquire the lease, since this may be the last copy.

        The memory budget repeats the call while it needs memory.
        """
        acquire_lease, self._acquire_lease = self._acquire_lease, None
        if self._is_leased or self._memory is None:
            self.release_memory()
        elif acquire_lease is not None:
            Deferred.fromCoroutine(acquire_lease()).addCallback(self._on_lease_acquired)

    def _on_lease_acquired(self, missing_digests: list[bytes]) -> None:
        self._is_leased = not missing_digests

    def release_memory(self) -> None:
        """Drop the chunk from memory. A later `read_piece` fetches it again."""
        self._budget.unregister_evictable(self._evict)
        self._data = None
        pending_fetch, self._pending_fetch = self._pending_fetch, None
        if pending_fetch is not None:
            pending_fetch.addErrback(lambda _: None)
            pending_fetch.cancel()
        memory, self._memory = self._memory, None
        if memory is not None:
            memory.free()


class ClientStallTimer:
    """Evicts a download's buffers while its client is stalled.

    The timeout quadruples after each eviction, so that slow clients cause few repeated fetches.
    """

    def __init__(self, budget: MemoryBudget) -> None:
        self._budget = budget
        self._timeout_s = STALL_S
        self._chunks: tuple[EvictableChunkBuffer, ...] = ()

    def begin(self, piece: bytes, *chunks: EvictableChunkBuffer) -> bytes:
        """Start the stall timer, and return `piece`."""
        self._chunks = chunks
        self._budget.watch(self._on_stall, self._timeout_s)
        return piece

    def end(self) -> None:
        """Stop the stall timer."""
        self._budget.unwatch_stall(self._on_stall)

    def _on_stall(self) -> bool:
        unleased_chunks = [chunk for chunk in self._chunks if not chunk.try_evict()]
        if unleased_chunks:
            self._budget.watch(self._on_stall)
        else:
            self._timeout_s *= 4
        return not unleased_chunks


async def fetch_unleased_span(span: ChunkSpan, origin: ChunkOrigin, budget: MemoryBudget) -> bytes:
    """Fetch a span for immediate use, without a lease."""
    memory = await budget.take(span.stop - span.start)
    try:
        return await origin.fetch(span)
    finally:
        memory.free()


def _split_spans(spans: ChunkSpans) -> Iterator[tuple[int, ChunkSpan]]:
    """Yield the spans in pieces of at most `BUFFER_BYTES`, each with the index of its span."""
    for index in range(len(spans)):
        span = spans[index]
        for offset in range(span.start - span.start % BUFFER_BYTES, span.stop, BUFFER_BYTES):
            stop = min(span.stop, offset + BUFFER_BYTES)
            yield index, span._replace(start=max(span.start, offset), stop=stop)


async def send_spans(
    spans: ChunkSpans, origin: ChunkOrigin, lease: ChunkLease, budget: MemoryBudget
) -> AsyncGenerator[bytes]:
    """Yield the bytes of the spans in pieces, acquiring and releasing `lease`."""
    stall_timer = ClientStallTimer(budget)
    if not spans:
        return
    remaining_spans = _split_spans(spans)
    current_span: tuple[int, ChunkSpan] | None = next(remaining_spans)
    next_span = next(remaining_spans, None)
    assert current_span is not None
    chunk = next_chunk = EvictableChunkBuffer(
        budget, origin, current_span[1], lease.acquire if next_span is None else None
    )
    budget.download_count += 1
    try:
        if next_span is not None:
            next_chunk.prefetch()
            # Fetch a chunk that was reported missing now, so that the client gets an error instead
            # of a truncated body.
            for digest in (await lease.acquire())[:1]:
                await origin.fetch(spans[spans.digests.index(digest)])
        while current_span is not None:
            lease.sent_count = current_span[0]
            chunk = next_chunk
            if next_span is not None:
                next_chunk = EvictableChunkBuffer(budget, origin, next_span[1])
                next_chunk.prefetch()
            offset = 0
            while offset < chunk.size:
                piece = await chunk.read_piece(offset)
                offset += len(piece)
                yield stall_timer.begin(piece, chunk, next_chunk)
                stall_timer.end()
            current_span = next_span
            next_span = next(remaining_spans, None)
    finally:
        budget.download_count -= 1
        stall_timer.end()
        lease.release()
        chunk.release_memory()
        next_chunk.release_memory()
