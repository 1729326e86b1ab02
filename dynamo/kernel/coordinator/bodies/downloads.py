"""Downloads of large files, which may last for hours.

Somebody may replace a file while a client downloads it. So this node tells the file's owners which
chunks it will read, before the client gets the first byte. They keep the chunks
(`dynamo.kernel.storage.records.chunk_pins`) until the download ends. `ChunkLease` does this. A
single chunk stays in this node's memory, and the owners hear of it only if others need that memory.

`ChunkSource` gets the chunks from the nodes that have them. If a node is silent, the next one is
asked as well.

`send_spans` sends the chunks one after the other, and fetches the next while the client reads. Of
the first and the last chunk of a range it fetches only the part that is needed. A range of a single
piece needs none of all this (`read_piece`).

`ChunkSender` holds one chunk in memory and gives it to the client in pieces. While a slow client
takes a piece, the chunk is *lent*. If other requests need the memory, the chunk is dropped, and
fetched again for the next piece. `PauseWatch` also drops it if many clients pause. So a client that
stops reading costs the memory of a piece, not of a whole chunk.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Coroutine, Mapping, Sequence
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from dynamo.errors import MissingChunks
from dynamo.kernel.interfaces import Replica
from dynamo.kernel.model.chunk_spans import ChunkSpan, ChunkSpans
from dynamo.kernel.quorum.poll import Inquiry
from dynamo.kernel.quorum.timeout_queue import TimeoutQueue
from dynamo.kernel.wire.peer_messages import ChunksKeep
from dynamo.runtime.memory_budget import PAUSE_S, MemoryBudget, MemoryLease

KEEP_S = 300.0
"""Seconds for which owners keep the chunks of a reader that they no longer hear from."""

RENEW_S = 100.0
"""Seconds between two messages that say that the download goes on."""

PATIENCE_S = 1.0
"""Seconds that a download waits at its start for owners that do not answer."""


class ChunkLease:
    """A promise by a file's owners to keep the chunks of one download.

    `reader` is an id that no other download has. `read` is the number of `digests` already read.
    """

    def __init__(
        self,
        reader: str,
        digests: Sequence[bytes],
        origin: ChunkOrigin,
        keepers: Sequence[Replica],
        clock: IReactorTime,
    ) -> None:
        self._reader = reader
        self._digests = digests
        self._origin = origin
        self._pieces: Mapping[bytes, Sequence[bytes]] = {}
        self._keepers = keepers
        self._clock = clock
        self._timer: IDelayedCall | None = None
        self._lacking: set[bytes] = set()
        self._silent = len(keepers)
        self._told: Deferred[None] = Deferred()
        self.read = 0

    async def acquire(self) -> list[bytes]:
        """Have the owners keep the chunks. Return the digests of chunks that no owner has."""
        self._pieces = pieces = await self._origin.find_pieces(self._digests)
        if not self._keepers:
            return list(self._digests)
        self._lacking = set(self._digests).difference(pieces).union(*pieces.values())
        self._timer = self._clock.callLater(RENEW_S, self._renew)
        for asked in self._tell(self._digests, KEEP_S):
            asked.addBoth(self._answered)
        self._told.addTimeout(PATIENCE_S, self._clock, lambda result, seconds: None)
        await self._told
        self._lacking |= {d for d in pieces if not self._lacking.isdisjoint(pieces[d])}
        return [digest for digest in self._digests if digest in self._lacking]

    def release(self) -> None:
        """Let the owners delete the chunks, because the download has ended."""
        timer, self._timer = self._timer, None
        if timer is not None and timer.active():
            timer.cancel()
            for asked in self._tell((), 0.0):
                asked.addErrback(lambda _: None)  # Without this message the lease runs out anyway.
        self._keepers = ()  # An `acquire` that is under way must keep nothing.

    def _tell(self, digests: Sequence[bytes], seconds: float) -> list[Deferred[Any]]:
        pieces = [piece for d, its in self._pieces.items() if d in digests for piece in its]
        op = ChunksKeep(self._reader, (*digests, *pieces), seconds)
        return [keeper.call(op) for keeper in self._keepers]

    def _answered(self, reply: Any) -> None:
        self._silent -= 1
        if not isinstance(reply, Failure):
            self._lacking &= set(reply.digests)
        if not (self._lacking and self._silent) and not self._told.called:
            self._told.callback(None)

    def _renew(self) -> None:
        self._timer = self._clock.callLater(RENEW_S, self._renew)
        for asked in self._tell(self._digests[self.read :], KEEP_S):
            asked.addErrback(lambda _: None)


SILENT_S = 2.0
"""Seconds that a node may take for a chunk before another one is asked as well."""


class ChunkOrigin(Protocol):
    """The place from which a download gets the chunks of its version."""

    async def fetch(self, span: ChunkSpan) -> bytes:
        """Return the verified bytes of a span. Raises `MissingChunks`."""

    async def fetch_whole(self, digest: bytes) -> bytes:
        """Return all bytes of a chunk. Raises `MissingChunks`."""

    async def find_pieces(self, digests: Sequence[bytes]) -> Mapping[bytes, Sequence[bytes]]:
        """Return those of the chunks that a code has cut, each with the names of its pieces."""


class ChunkSource:
    """The nodes that may have the chunks of one file, in the order in which to ask them.

    `silence` is a queue of time-outs of `SILENT_S` seconds. `timeout` is the longest time for a
    chunk, in seconds.
    """

    def __init__(self, holders: Sequence[Replica], silence: TimeoutQueue, timeout: float) -> None:
        self._holders = {holder.name: holder for holder in holders}
        self._silence = silence
        self._timeout = timeout

    async def fetch(self, span: ChunkSpan) -> bytes:
        """Return a span from the first node that sends it intact.

        A node that was silent is asked last for later chunks. Raises `MissingChunks`.
        """
        data = await self._ask(span.digest, span.start, span.stop)
        if len(data) != span.stop - span.start:
            raise MissingChunks((span.digest,))
        return data

    async def fetch_whole(self, digest: bytes) -> bytes:
        """Return all bytes of a chunk, as `fetch` does, but verified by its name."""
        return await self._ask(digest, 0, None)

    async def find_pieces(self, digests: Sequence[bytes]) -> Mapping[bytes, Sequence[bytes]]:
        """Return nothing, because full copies are not cut."""
        return {}

    async def _ask(self, digest: bytes, start: int, stop: int | None) -> bytes:
        holders = self._holders
        inquiry = Inquiry(
            lambda name: holders[name].read_chunk(digest, start, stop), [*holders], 1, self._silence
        )
        await inquiry.start(self._timeout)
        for name in [name for name in holders if name in inquiry.open]:
            holders[name] = holders.pop(name)
        for data in inquiry.answers.values():
            return data
        raise MissingChunks((digest,))


PIECE_BYTES = 256 * 1024
"""Bytes that a client gets at a time."""

Keep = Callable[[], Coroutine[Any, Any, list[bytes]]]


class ChunkSender:
    """A span of a chunk that a client reads in pieces. It has `size` bytes.

    If the owners do not keep the chunk yet, `keep` has them do so. It returns what they lack.
    """

    def __init__(
        self, budget: MemoryBudget, origin: ChunkOrigin, span: ChunkSpan, keep: Keep | None = None
    ) -> None:
        self._budget = budget
        self._origin = origin
        self._span = span
        self.size = span.stop - span.start
        self._keep = keep
        self._is_kept = keep is None
        self._room: MemoryLease | None = None
        self._coming: Deferred[bytes] | None = None
        self._data: bytes | None = None

    def fetch_ahead(self) -> None:
        """Begin to fetch the chunk, if there is memory that no other request waits for."""
        self._room = self._budget.try_take(self.size)
        if self._room is not None:
            self._coming = self._fetch()
            self._budget.lend(self._make_room)

    async def read(self, start: int, stop: int) -> bytes:
        """Return some bytes of the span. Raises `Overloaded` if memory is short."""
        self._budget.recall(self._make_room)
        if self._data is None:
            if self._coming is None:
                self._room = await self._budget.take(self.size)
                self._coming = self._fetch()
            self._data = await self._coming
            self._coming = None
        piece = self._data[start:stop]
        self._budget.lend(self._make_room)
        return piece

    def _fetch(self) -> Deferred[bytes]:
        return Deferred.fromCoroutine(self._origin.fetch(self._span))

    def drop(self) -> bool:
        """Drop the chunk if that is safe. Return False if it is not, or not yet."""
        self._make_room()
        return self._room is None

    def _make_room(self) -> None:
        """Drop the chunk, because others need the memory.

        If its file was replaced, this may be the last copy. So first have the owners keep the
        chunk. The budget calls this again as long as it needs memory.
        """
        keep, self._keep = self._keep, None
        if self._is_kept or self._room is None:
            self.release_memory()
        elif keep is not None:
            Deferred.fromCoroutine(keep()).addCallback(self._asked)

    def _asked(self, lacking: list[bytes]) -> None:
        self._is_kept = not lacking

    def release_memory(self) -> None:
        """Drop the chunk from memory. A later `read` fetches it again."""
        self._budget.recall(self._make_room)
        self._data = None
        coming, self._coming = self._coming, None
        if coming is not None:
            coming.addErrback(lambda _: None)
            coming.cancel()
        room, self._room = self._room, None
        if room is not None:
            room.free()


class PauseWatch:
    """Drops the chunks of one download while its client does not read.

    After each pause it waits four times as long. So a client that is only slow does not have each
    chunk fetched again and again.
    """

    def __init__(self, budget: MemoryBudget) -> None:
        self._budget = budget
        self._patience_s = PAUSE_S
        self._chunks: tuple[ChunkSender, ...] = ()

    def begin(self, piece: bytes, *chunks: ChunkSender) -> bytes:
        """Begin to wait until the client has taken a piece, and return the piece."""
        self._chunks = chunks
        self._budget.watch(self._paused, self._patience_s)
        return piece

    def end(self) -> None:
        """Stop waiting, because the client wants more, or has gone."""
        self._budget.unwatch(self._paused)

    def _paused(self) -> bool:
        kept = [chunk for chunk in self._chunks if not chunk.drop()]
        if kept:
            self._budget.watch(self._paused)
        else:
            self._patience_s *= 4
        return not kept


async def read_piece(span: ChunkSpan, origin: ChunkOrigin, budget: MemoryBudget) -> bytes:
    """Return a span that the caller uses at once. So nobody has to keep its chunk."""
    room = await budget.take(span.stop - span.start)
    try:
        return await origin.fetch(span)
    finally:
        room.free()


async def send_spans(
    spans: ChunkSpans, origin: ChunkOrigin, lease: ChunkLease, budget: MemoryBudget
) -> AsyncGenerator[bytes, None]:
    """Yield the bytes of the spans in pieces. `lease` is for their chunks, and not acquired yet."""
    count, pause = len(spans), PauseWatch(budget)
    if not count:
        return
    chunk = ahead = ChunkSender(budget, origin, spans[0], lease.acquire if count == 1 else None)
    try:
        if count > 1:
            ahead.fetch_ahead()
            # If no keeper has a chunk, look for it now. If it is gone, the client then gets an
            # error instead of half a file.
            for digest in (await lease.acquire())[:1]:
                await origin.fetch(spans[spans.digests.index(digest)])
        for done in range(count):
            lease.read, chunk = done, ahead
            if done + 1 < count:
                ahead = ChunkSender(budget, origin, spans[done + 1])
                ahead.fetch_ahead()
            for at in range(0, chunk.size, PIECE_BYTES):
                piece = await chunk.read(at, at + PIECE_BYTES)
                if at + PIECE_BYTES >= chunk.size:
                    chunk.release_memory()
                yield pause.begin(piece, chunk, ahead)
                pause.end()
    finally:
        pause.end()
        lease.release()
        chunk.release_memory()
        ahead.release_memory()
