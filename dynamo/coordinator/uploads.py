"""Transfer of file contents: from the client to the replicas, and back.

**Uploads.** A body of up to `INLINE_MAX` bytes is stored inside the record. A larger one is cut
into chunks of `CHUNK_BYTES`, named by their BLAKE3 digest. Each chunk goes to all targets while the
next one arrives. A target that is `LAG_MAX` chunks behind gets no more of them, and hinted handoff
brings it the file later. If fewer than W targets keep up, the client has to wait.

**Downloads.** Chunks are sent one after the other, each from any node that has it and verified
against its digest. The next chunk is fetched while the client reads the present one.

All chunks in memory share one `MemoryBudget`.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from random import Random
from typing import Any

import attrs
import msgspec
from blake3 import blake3
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from dynamo.coordinator.downloads import (
    PIECE_BYTES,
    SILENT_S,
    ChunkLease,
    ChunkSender,
    ChunkSource,
    Keep,
    PauseWatch,
)
from dynamo.coordinator.memory_budget import MemoryBudget, MemoryLease
from dynamo.coordinator.requests import Attempt, Upload
from dynamo.core.quorum import JointQuorum, fault_clause
from dynamo.core.versions.documents import make_documents
from dynamo.core.versions.record import WRITE_BYTES, Draft, Version
from dynamo.core.versions.size_limits import CHUNKS_MAX
from dynamo.errors import BadRequest, DynamoError, QuorumNotMet, StorageFull, TooLarge
from dynamo.interfaces import ClusterView, Replica
from dynamo.replica.delivery import ASK_MAX, Fetch, send_missing_chunks
from dynamo.replica.timeout_queue import TimeoutQueue
from dynamo.wire import peer_messages

INLINE_MAX = 64 * 1024
"""Bytes of the largest body that is stored inside its record."""
CHUNK_BYTES = 1024 * 1024
"""Bytes of a chunk. The last chunk of a file may be shorter."""
FILE_BYTES_MAX = CHUNKS_MAX * CHUNK_BYTES
"""Bytes of the largest file, also if it is uploaded in parts."""
WINDOW = 3
"""Chunks that may be on their way to the targets while the next one is read from the client."""
WARM_CHUNKS = 4
"""Chunks after which one more may be on its way, until there are `WINDOW`. A short body would gain
nothing by a full window, and requests behind it would wait longer."""

LAG_MAX = 6
"""Chunks that a target may be behind before it gets no more of them."""
STAGED_S = 60.0
"""Seconds after which a staged body is deleted if it was not stored."""

TRY_BYTES = 4
"""Length of the random end of an upload's name."""


@attrs.frozen
class StagedBody:
    """A body that arrived before its key was known, in place of a `ByteSource`."""

    draft: Draft
    expiry: IDelayedCall
    """The timer that deletes the body if it is not stored in time."""

    @property
    def length(self) -> int | None:
        return self.draft.size

    async def read(self, size: int) -> bytes:
        raise AssertionError("a staged body is not read again")


@attrs.frozen(kw_only=True)
class StoredBody:
    """A body whose chunks are on some members already, in place of a `ByteSource`.

    `dynamo.core.versions.record.Draft` explains the fields that have no text here.
    """

    size: int
    etag: str
    chunk_size: int
    chunks: tuple[bytes, ...]
    sizes: tuple[int, ...] = ()
    holders: tuple[str, ...]
    """Members to fetch missing chunks from, the best first."""

    @property
    def length(self) -> int | None:
        return self.size

    async def read(self, size: int) -> bytes:
        raise AssertionError("a stored body is not read again")


@attrs.define(eq=False)
class StreamedBody:
    """The bytes of a stored file, read again for another file, as a `ByteSource`."""

    pieces: AsyncIterator[bytes]
    length: int | None
    _held: bytes = b""

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes, fewer at the end."""
        found, left = [self._held[:size]], size - len(self._held[:size])
        self._held = self._held[size:]
        while left and (piece := await anext(self.pieces, b"")):
            found.append(piece[:left])
            self._held, left = piece[left:], left - len(piece[:left])
        return b"".join(found)


@attrs.define(eq=False)
class BodyTransfer:
    """The part of a node that receives and sends file contents for its clients."""

    view: ClusterView
    clock: IReactorTime
    rng: Random
    """The source of random ids for writes and downloads."""
    max_bytes: int
    """Size of the largest file that this node accepts."""
    timeout: float
    """Seconds to wait for targets that store chunks."""
    budget: MemoryBudget = attrs.field(
        default=attrs.Factory(lambda self: MemoryBudget(self.clock), True)
    )
    _silence: TimeoutQueue = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._silence = TimeoutQueue(self.clock, SILENT_S)

    def write_id(self, attempt: Attempt | None) -> bytes:
        """Return the id of a write: the one that all tries of its request share, or a new one."""
        return self.rng.randbytes(WRITE_BYTES) if attempt is None else attempt.write

    async def receive(
        self, upload: Upload, targets: Sequence[str], needed: JointQuorum, write: bytes
    ) -> Draft:
        """Read a body to its end, and store its chunks on `needed` of the `targets`.

        `write` is the id of the write that will name the chunks.

        Raises `TooLarge`, `BadRequest("digest_mismatch")`, `QuorumNotMet` and `StorageFull`.
        """
        if upload.body.length is not None and upload.body.length > self.max_bytes:
            raise TooLarge("body", self.max_bytes)
        first = await upload.body.read(INLINE_MAX + 1)
        if len(first) <= INLINE_MAX and not (first and upload.in_chunks):
            _Digests(upload).check(first)
            etag = blake3(first).hexdigest()
            body = first if upload.encrypt is None else upload.encrypt(first)
            return _draft(upload, write, len(first), etag, body=body)
        return await self._take_chunks(upload, first, targets, needed, write)

    async def _take_chunks(
        self,
        upload: Upload,
        first: bytes,
        targets: Sequence[str],
        needed: JointQuorum,
        write: bytes,
    ) -> Draft:
        """Store a large body, whose beginning is `first`, as chunks."""
        spread = self._fan_out(targets, needed, write)
        digests = _Digests(upload)
        whole = blake3()
        chunks: list[bytes] = []
        size = 0
        try:
            piece = first + await upload.body.read(CHUNK_BYTES - len(first))
            while piece:
                size += len(piece)
                if size > self.max_bytes:
                    raise TooLarge("body", self.max_bytes)
                digests.update(piece)
                if chunks or len(piece) == CHUNK_BYTES or upload.encrypt is not None:
                    whole.update(piece)
                if upload.encrypt is not None:
                    piece = upload.encrypt(piece)
                digest = blake3(piece).digest()
                chunks.append(digest)
                spread.send(digest, piece, self.budget.hold(len(piece)))
                del piece  # The client may take long for the next one.
                await spread.wait_for_room(self.timeout)
                piece = await upload.body.read(CHUNK_BYTES)
            digests.finish()
            await spread.finish(self.timeout)
        except BaseException:
            spread.discard(chunks)
            raise
        is_hashed = size >= CHUNK_BYTES or upload.encrypt is not None
        etag = whole.hexdigest() if is_hashed else chunks[0].hex()
        named = {"chunks": tuple(chunks), "upload": spread.upload}
        return _draft(upload, write, size, etag, chunk_size=CHUNK_BYTES, **named)

    def _fan_out(self, targets: Sequence[str], needed: JointQuorum, write: bytes) -> ChunkFanOut:
        """Return a new upload for `write` to the `targets`."""
        name = write + self.rng.randbytes(TRY_BYTES)
        return ChunkFanOut(name, [self.view.replica(t) for t in targets], needed, self.clock)

    async def stage(self, upload: Upload) -> StagedBody:
        """Store a body on this node alone, for at most `STAGED_S` seconds."""
        here = [self.view.name]
        needed = JointQuorum.of_group(here, 1)
        draft = await self.receive(upload, here, needed, self.write_id(None))
        expiry = self.clock.callLater(STAGED_S, self.discard, here, draft)
        return StagedBody(draft, expiry)

    async def send_staged(
        self, draft: Draft, targets: Sequence[str], needed: JointQuorum, write: bytes
    ) -> Draft:
        """Send the chunks of a staged body to `targets`, until `needed` of them have all chunks.

        Return the draft for the write with the id `write`. The caller discards the staged one.
        """
        here = self.view.replica(self.view.name)
        others = [t for t in targets if t != self.view.name]
        is_target = len(others) < len(targets)
        left = needed.without(self.view.name) if is_target else needed
        spread = self._fan_out(others, left, write)
        sent = msgspec.structs.replace(draft, write=write, upload=spread.upload)
        try:
            if is_target and draft.chunks:
                await here.call(peer_messages.ChunksMissing(draft.chunks, spread.upload))
            for digest in draft.chunks:
                room = await self.budget.take(CHUNK_BYTES)
                try:
                    data = await here.read_chunk(digest)
                except BaseException:
                    room.free()
                    raise
                spread.send(digest, data, room)
                await spread.wait_for_room(self.timeout)
            await spread.finish(self.timeout)
        except BaseException:
            spread.discard(draft.chunks)
            self.discard([self.view.name], sent)
            raise
        return sent

    def discard(self, targets: Sequence[str], draft: Draft) -> None:
        """Delete the chunks of a failed upload on these nodes, except those that a record refers
        to."""
        for name in targets:
            if draft.chunks:
                _free(self.view.replica(name), draft.chunks, draft.upload)

    async def share(
        self,
        stored: StoredBody,
        upload: Upload,
        targets: Sequence[str],
        needed: JointQuorum,
        write: bytes,
    ) -> Draft:
        """Bring chunks that some members have to `needed` of the `targets`, and return the draft.

        `write` is the id of the write that will name the chunks. Until then the targets keep them,
        even if the file that they come from is deleted.

        A target that has them already gets no bytes. Raises `TooLarge`, `QuorumNotMet`,
        `StorageFull`, and `MissingChunks` if nobody has a chunk any more.
        """
        if len(stored.chunks) > CHUNKS_MAX:
            raise TooLarge("object", FILE_BYTES_MAX)
        holders = [self.view.replica(name) for name in stored.holders]
        source, spread = self._source(holders), self._fan_out(targets, needed, write)
        lease = ChunkLease(spread.upload.hex(), stored.chunks, holders, self.clock)
        is_kept = False

        async def fetch(digest: bytes) -> bytes:
            nonlocal is_kept
            if not is_kept:  # Their file may be deleted before all chunks are copied.
                is_kept = True
                await lease.acquire()
            return await source.fetch(digest)

        try:
            await spread.share(stored.chunks, fetch, self.timeout)
        except BaseException:
            spread.discard(stored.chunks)
            raise
        finally:
            is_kept = True  # The write does not wait for the targets that still lack some.
            lease.release()
        draft = _draft(upload, write, stored.size, stored.etag, upload=spread.upload)
        return msgspec.structs.replace(
            draft, chunk_size=stored.chunk_size, chunks=stored.chunks, sizes=stored.sizes
        )

    async def send(
        self,
        version: Version,
        start: int,
        stop: int,
        holders: Sequence[Replica],
        keepers: Sequence[Replica] = (),
    ) -> AsyncGenerator[bytes, None]:
        """Yield the bytes from `start` up to `stop` of a version, each piece verified.

        Chunks come from `holders`. The `keepers` do not delete them before the download ends.
        """
        if not version.chunk_size:
            yield version.body[start:stop]
            return
        spans = version.spans(start, stop)
        needed = tuple(version.chunks[number] for number, _, _ in spans)
        lease = ChunkLease(self.rng.randbytes(12).hex(), needed, keepers, self.clock)
        source, pause = self._source(holders), PauseWatch(self.budget)
        chunk: ChunkSender | None = None
        ahead: ChunkSender | None = None
        if len(needed) == 1 and keepers:
            ahead = self._outgoing(version, spans[0][0], source, lease.acquire)
        try:
            if len(needed) > 1 and keepers:
                ahead = self._outgoing(version, spans[0][0], source)
                ahead.fetch_ahead()
                # If no keeper has a chunk, look for it now. If it is gone, the client then gets an
                # error instead of half a file.
                for digest in (await lease.acquire())[:1]:
                    await source.fetch(digest)
            for done, (number, low, high) in enumerate(spans, 1):
                lease.read = done - 1
                chunk = ahead or self._outgoing(version, number, source)
                if done < len(spans):
                    ahead = self._outgoing(version, spans[done][0], source)
                    ahead.fetch_ahead()
                for at in range(low, high, PIECE_BYTES):
                    end = min(at + PIECE_BYTES, high)
                    yield pause.begin(await chunk.read(at, end), chunk, ahead)
                    pause.end()
                chunk.release_memory()
        finally:
            pause.end()
            lease.release()
            for left in (chunk, ahead):
                if left is not None:
                    left.release_memory()

    def _source(self, holders: Sequence[Replica]) -> ChunkSource:
        return ChunkSource(holders, self._silence, self.timeout)

    def _outgoing(
        self, version: Version, number: int, source: ChunkSource, keep: Keep | None = None
    ) -> ChunkSender:
        """Return a chunk for the client. `ChunkSender` explains `keep`."""
        digest = version.chunks[number]

        def fetch() -> Deferred[bytes]:
            return Deferred.fromCoroutine(source.fetch(digest))

        return ChunkSender(self.budget, version.chunk_size, fetch, keep)


def _draft(source: Upload, write: bytes, size: int, etag: str, **stored: Any) -> Draft:
    """Return the write with the id `write` for a body. `stored` says where its content is."""
    meta = dict(source.meta)
    if source.describe is not None:
        described = source.describe()
        etag = described.pop("etag", etag)
        meta.update(described)
    return Draft(
        write=write,
        size=size,
        etag=etag,
        content_type=source.content_type,
        meta=meta,
        notes=make_documents(source.notes),
        **stored,
    )


class ChunkFanOut:
    """The chunks of one upload on their way to several replicas, each at its own speed.

    The replicas keep the chunks until the upload `upload` ends (`dynamo.core.chunk_uses`).
    """

    def __init__(
        self,
        upload: bytes,
        targets: Sequence[Replica],
        needed: JointQuorum,
        clock: IReactorTime,
    ) -> None:
        self.upload = upload
        # Targets that keep up, each with the number of chunks that it has not stored yet.
        self._open: dict[str, int] = {t.name: 0 for t in targets}
        self._chunks = 0
        # The same for all targets, so that `discard` knows when the last chunk has arrived.
        self._under_way = dict(self._open)
        self._unwanted: tuple[bytes, ...] = ()
        # The time that the record may take to its replicas. None until all chunks were sent.
        self._record_s: float | None = None
        self._replicas = {t.name: t for t in targets}
        self._needed = needed
        self._clock = clock
        self._faults: dict[str, str] = {}
        self._full = False
        self._waiter: Deferred[None] | None = None

    def send(self, digest: bytes, data: bytes, room: MemoryLease) -> None:
        """Send a chunk to every target that keeps up, and free its memory when all have
        answered."""
        sending = _Sending(room)
        self._chunks += 1
        for name in list(self._open):
            if self._open[name] >= LAG_MAX:
                self._drop(name, "too slow")
                continue
            self._open[name] += 1
            self._under_way[name] += 1
            sent = self._replicas[name].write_chunk(digest, data, self.upload)
            sending.add(sent)
            self._await(sent, name, (digest,))
        sending.all_begun()
        self._require()

    async def wait_for_room(self, timeout: float) -> None:
        """Wait until enough targets have caught up, so that the next chunk may be read."""
        behind = min(WINDOW, self._chunks // WARM_CHUNKS)
        await self._until(behind, self._needed.is_met, timeout)

    async def share(self, digests: Sequence[bytes], source: Fetch, timeout: float) -> None:
        """Send each target those of the chunks that it lacks, until enough of them have all.

        That may take long. It fails if no target makes progress for `timeout` seconds.
        """
        progress = 0

        async def fetch(digest: bytes) -> bytes:
            nonlocal progress
            if self._unwanted:
                raise CancelledError  # The copy was given up, for example because its client went.
            progress += 1  # The target has the chunk before this one.
            return await source(digest)

        async def send(replica: Replica) -> None:
            nonlocal progress
            for at in range(0, len(digests), ASK_MAX):
                some = digests[at : at + ASK_MAX]
                await send_missing_chunks(replica, some, fetch, self.upload)
                progress += 1

        for name, replica in self._replicas.items():
            self._open[name] += 1
            self._await(Deferred.fromCoroutine(send(replica)), name, tuple(digests))
            self._under_way[name] += 1
        while True:
            before = progress
            try:
                await self.finish(timeout)
                return
            except QuorumNotMet:
                if progress == before:
                    raise

    async def finish(self, timeout: float) -> None:
        """Wait until enough targets have all chunks, and one second more for the others."""
        await self._until(0, self._needed.is_met, timeout)
        if any(self._open.values()):
            try:
                await self._until(0, lambda done: False, min(timeout, 1.0))
            except QuorumNotMet:
                self._require()
        self._record_s = timeout

    async def _until(self, behind: int, enough: Callable[[set[str]], bool], timeout: float) -> None:
        """Wait until enough targets, or all, are at most `behind` chunks behind."""
        deadline = self._clock.seconds() + timeout
        while True:
            self._require()
            done = {name for name, left in self._open.items() if left <= behind}
            if len(done) == len(self._open) or enough(done):
                return
            self._waiter = Deferred()
            left = deadline - self._clock.seconds()
            self._waiter.addTimeout(max(left, 0.001), self._clock, self._timed_out)
            await self._waiter

    def _timed_out(self, result: Any, seconds: float) -> Any:
        if isinstance(result, Failure) and result.check(CancelledError):
            done = {name for name, left in self._open.items() if not left}
            raise QuorumNotMet(
                "write", *self._needed.shortfall(done), "the chunks were not stored in time"
            )
        return result

    def discard(self, digests: Sequence[bytes]) -> None:
        """Delete the chunks of a failed upload on each target, once no more are on their way to
        it."""
        self._unwanted = tuple(digests)
        for name, under_way in self._under_way.items():
            if not under_way:
                _free(self._replicas[name], self._unwanted, self.upload)

    def _arrived(self, name: str) -> None:
        self._under_way[name] -= 1
        if self._unwanted and not self._under_way[name]:
            _free(self._replicas[name], self._unwanted, self.upload)

    def _await(self, sent: Deferred[Any], name: str, digests: tuple[bytes, ...]) -> None:
        sent.addCallbacks(
            self._sent, self._failed, callbackArgs=(name, digests), errbackArgs=(name,)
        )

    def _sent(self, _: object, name: str, digests: tuple[bytes, ...]) -> None:
        if self._record_s is not None:
            # The target may have the record already, with chunks from another node. It would keep
            # these ones for a record that never comes.
            replica = self._replicas[name]
            self._clock.callLater(self._record_s, _free, replica, digests, self.upload)
        self._arrived(name)
        if name in self._open:
            self._open[name] -= 1
        self._wake()

    def _failed(self, failure: Failure, name: str) -> None:
        self._arrived(name)
        self._full = self._full or failure.check(StorageFull) is not None
        self._drop(name, failure.getErrorMessage())
        self._wake()

    def _drop(self, name: str, why: str) -> None:
        if self._open.pop(name, None) is not None:
            self._faults[name] = why

    def _wake(self) -> None:
        waiter, self._waiter = self._waiter, None
        if waiter is not None and not waiter.called:
            waiter.callback(None)

    def _require(self) -> None:
        """Raise `QuorumNotMet` or `StorageFull` if too few targets keep up."""
        if not self._needed.is_met(self._open.keys()):
            why = fault_clause(self._faults)
            error: DynamoError = QuorumNotMet(
                "write", *self._needed.shortfall(self._open.keys()), why
            )
            raise StorageFull(f"Too few nodes have room ({why}).") if self._full else error


def _free(replica: Replica, digests: Sequence[bytes], upload: bytes) -> None:
    freed = replica.call(peer_messages.ChunksDiscard(tuple(digests), upload))
    freed.addErrback(lambda _: None)  # A node that is down finds its unused chunks later.


class _Sending:
    """The memory of one chunk, freed once all replicas have answered."""

    def __init__(self, room: MemoryLease) -> None:
        self._room = room
        self._left = 1  # For `all_begun`, so that early answers do not free the memory too soon.

    def add(self, sent: Deferred[None]) -> None:
        """Wait for the answer of one more replica."""
        self._left += 1
        sent.addBoth(self._ended)

    def all_begun(self) -> None:
        """Say that the chunk was sent to all replicas."""
        self._ended(None)

    def _ended(self, result: Any) -> Any:
        self._left -= 1
        if not self._left:
            self._room.free()
        return result


class _Digests:
    """The digests that the client announced, compared with those of the body."""

    def __init__(self, upload: Upload) -> None:
        self._claims = []
        for name, claim in (("md5", upload.md5), ("sha256", upload.sha256)):
            if claim is not None:
                running = hashlib.new(name, usedforsecurity=False)
                self._claims.append((name, running, claim))

    def update(self, data: bytes) -> None:
        for _, running, _ in self._claims:
            running.update(data)

    def finish(self) -> None:
        """Raise `BadRequest("digest_mismatch")` if an announced digest is wrong."""
        for name, running, claim in self._claims:
            if running.digest() != claim:
                raise BadRequest(
                    "digest_mismatch",
                    f"The body's {name.upper()} is {running.hexdigest()}, "
                    f"but the request says {claim.hex()}. Nothing was stored.",
                )

    def check(self, data: bytes) -> None:
        """Check the digests of a body that has arrived completely."""
        if self._claims:
            self.update(data)
            self.finish()
