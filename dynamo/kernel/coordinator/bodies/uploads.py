"""Streams request bodies from clients to replicas.

Up to `INLINE_MAX` bytes are stored inside the record. A larger body is split into chunks, addressed
by BLAKE3 digest, and replicated while it arrives (`chunk_fan_out`). All buffered chunks count
against one `MemoryBudget`.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import ExitStack
from functools import partial
from random import Random
from typing import Any, Literal

import attrs
import msgspec
from blake3 import blake3
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import (
    MissingChunks,
    NotReady,
    QuorumNotMet,
    StorageFault,
    StorageFull,
    TooLarge,
    UnreadableContent,
)
from dynamo.http.spool import Spool
from dynamo.kernel.coordinator.bodies.chunk_buffer import read_chunk
from dynamo.kernel.coordinator.bodies.chunk_fan_out import (
    ChunkFanOut,
    ChunkTargets,
    release_upload_pins,
)
from dynamo.kernel.coordinator.bodies.chunk_maker import ChunkMaker
from dynamo.kernel.coordinator.bodies.downloads import (
    ChunkLease,
    ChunkOrigin,
    ReplicaChunkFetcher,
    make_chunk_timer,
)
from dynamo.kernel.coordinator.bodies.leased_source import LeasedSource
from dynamo.kernel.coordinator.bodies.send_window import GROUP_CHUNKS
from dynamo.kernel.coordinator.requests import ReadResult, Upload
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.documents import make_documents
from dynamo.kernel.model.record import WRITE_BYTES, Version
from dynamo.kernel.model.size_limits import CHUNKS_MAX, TooManyChunks
from dynamo.kernel.quorum.counting import JointQuorum
from dynamo.kernel.quorum.hedging import HedgeTimer
from dynamo.kernel.wire import peer_messages
from dynamo.runtime.memory_budget import MemoryBudget
from dynamo.runtime.worker_threads import LARGE_BYTES, Executor, run_inline

INLINE_MAX = 64 * 1024
"""Maximum size of a body that is stored inline in its record."""
CHUNK_BYTES = 1024 * 1024
"""Chunk size. The last chunk of a file may be shorter."""
LARGE_CHUNK_FACTOR = 4
LARGE_CHUNK_BYTES = LARGE_CHUNK_FACTOR * CHUNK_BYTES
LARGE_BODY_BYTES = 32 * 1024 * 1024
"""A body whose declared length is at least this gets chunks of `LARGE_CHUNK_BYTES`."""
BODY_BYTES_MAX = CHUNKS_MAX * CHUNK_BYTES
"""Maximum size of one request's body, and of a file without large chunks."""
FILE_BYTES_MAX = 1_600_000_000_000
"""The file size that equal parts of any length can reach. Each part may end in a short chunk."""

ATTEMPT_BYTES = 4
"""Length of the random suffix that distinguishes the upload ids of a retried write."""


class ReceivedBody(msgspec.Struct, frozen=True):
    """An upload whose body has been read: its uncommitted version, and the nodes that protect its
    chunks from garbage collection until the commit."""

    draft: Version
    keepers: Sequence[str] = ()
    upload_id: bytes = b""
    """The upload id under which the chunks are pinned
    (`dynamo.kernel.storage.records.chunk_pins`)."""
    transfer: ChunkFanOut | None = None
    """The replication of the chunks, if the last ones may still be in flight."""

    async def wait_until_stored(self, *, leaves_stragglers: bool = False) -> None:
        """Wait until a quorum has all chunks (`ChunkFanOut.complete`)."""
        if self.transfer is not None:
            await self.transfer.complete(leaves_stragglers=leaves_stragglers)


@attrs.frozen
class StagedBody:
    """A placeholder `ByteSource` for a body that was stored locally before its key was known."""

    received: ReceivedBody

    @property
    def length(self) -> int | None:
        return self.received.draft.size

    async def read(self, size: int) -> bytes:
        raise AssertionError("a staged body is not read again")


@attrs.frozen(kw_only=True)
class StoredBody:
    """A placeholder `ByteSource` for content whose chunks already exist in the cluster.

    Undocumented fields are as in `dynamo.kernel.model.record.Version`.
    """

    size: int
    etag: str
    chunk_size: int
    chunks: tuple[bytes, ...]
    sizes: tuple[int, ...] = ()
    holders: tuple[str, ...]
    """Members to fetch missing chunks from."""

    held_as: Literal["parts", "replicas", "other"] = "other"
    """What the chunks on the `holders` belong to. See `list_trusted_holders`."""
    last_chunk: bytes = b""
    """The bytes of the final chunk if it is new, such as a multipart upload's part list."""
    origin: ChunkOrigin | None = None
    """Where to read the chunks if not from `holders`, such as from erasure-coded fragments."""
    source: ReadResult | None = None
    """The read that found the content, if it belongs to a file."""
    is_checked: bool = False
    """True if the request has already read the content to find corruption."""

    @property
    def length(self) -> int | None:
        return self.size

    async def read(self, size: int) -> bytes:
        raise AssertionError("a stored body is not read again")

    def list_trusted_holders(self, target_count: int) -> tuple[str, ...]:
        """Return the members on which a copy may use existing chunks without verifying them.

        The source is often deleted next, so the copy must not depend on a corrupt chunk that
        another file has left. Parts have just been written. A replica of the source is as good as
        the source, unless the copy has fewer replicas, and may get only the corrupt one.
        """
        keeps_replica_count = self.held_as == "replicas" and len(self.holders) <= target_count
        return self.holders if self.held_as == "parts" or keeps_replica_count else ()

    def depends_on_unread_replica(self, target_count: int) -> bool:
        """Return True if a copy would be unreadable if one replica is silently corrupt."""
        trusted_count = min(len(self.list_trusted_holders(target_count)), target_count)
        return trusted_count == 1 and not self.is_checked


@attrs.define(eq=False, repr=False)
class StreamedBody:
    """Adapts the download stream of a stored file to a `ByteSource`, for copying."""

    pieces: AsyncIterator[bytes]
    length: int | None
    _buffer: bytes = b""

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes, fewer at the end."""
        pieces = [self._buffer[:size]]
        remaining_bytes = size - len(self._buffer[:size])
        self._buffer = self._buffer[size:]
        # With a default, `anext` fails if an awaited Deferred fires with a tuple.
        try:
            while remaining_bytes and (piece := await anext(self.pieces)):
                pieces.append(piece[:remaining_bytes])
                self._buffer = piece[remaining_bytes:]
                remaining_bytes -= len(piece[:remaining_bytes])
        except StopAsyncIteration:
            pass
        except MissingChunks as error:
            raise UnreadableContent(error.digests) from error
        return b"".join(pieces)


@attrs.define(eq=False, repr=False)
class BodyReplicator:
    """Receives request bodies and replicates their chunks."""

    view: ClusterView
    clock: IReactorTime
    rng: Random
    """The source of random ids for writes and downloads."""
    max_bytes: int
    """Size of the largest file that this node accepts."""
    timeout: float
    """Seconds to wait for targets that store chunks."""
    budget: MemoryBudget
    in_thread: Executor = run_inline
    """Runs the encryption and hashing of large chunks outside the reactor thread."""
    spool: Spool | None = None
    inline_max: int = INLINE_MAX
    chunk_bytes: int = attrs.field(factory=lambda: CHUNK_BYTES)
    """The chunk size. The simulator lowers it, so that small files have many chunks."""
    large_body_bytes: int = attrs.field(factory=lambda: LARGE_BODY_BYTES)
    _hedge_timer: HedgeTimer = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._hedge_timer = make_chunk_timer(self.view, self.clock)

    @property
    def chunk_bytes_max(self) -> int:
        """The size of a large chunk."""
        return LARGE_CHUNK_FACTOR * self.chunk_bytes

    def choose_chunk_bytes(self, length: int | None, is_large: bool | None = None) -> int:
        """Return the chunk size for a body. `is_large` overrides the choice by its length."""
        if is_large is None:
            is_large = length is not None and length >= self.large_body_bytes
        return self.chunk_bytes_max if is_large else self.chunk_bytes

    async def receive(
        self, upload: Upload, targets: Callable[[], ChunkTargets], write_id: bytes
    ) -> ReceivedBody:
        """Read a whole body, and send any chunks to `targets()`.

        The caller must then await `wait_until_stored`, and call `discard` on any failure.
        Raises `TooLarge`, `QuorumNotMet`, `StorageFull`, and errors from reading the body.
        """
        length = upload.body.length
        if length is not None and length > self.max_bytes:
            raise TooLarge("body", self.max_bytes)
        if length is None or length > self.inline_max:
            # Fail before the client sends the body if too few replicas are up.
            targets()
        head = await upload.body.read(self.inline_max + 1)
        if len(head) > self.inline_max or (head and upload.in_chunks):
            return await self._receive_chunks(upload, head, targets(), write_id)
        etag = blake3(head).hexdigest() if upload.describe is None else ""
        body = head if upload.encrypt is None else upload.encrypt(head)
        return ReceivedBody(_make_draft(upload, write_id, len(head), etag, body=body))

    async def _receive_chunks(
        self, upload: Upload, head: bytes, targets: ChunkTargets, write_id: bytes
    ) -> ReceivedBody:
        """Split a body into chunks and replicate them. `head` holds the bytes already read."""
        chunk_bytes = self.choose_chunk_bytes(upload.body.length, upload.has_large_chunks)
        fan_out = self._make_fan_out(targets, write_id, chunk_bytes)
        maker = ChunkMaker(upload)
        digests: list[bytes] = []
        size = 0
        try:
            piece = await read_chunk(upload.body, chunk_bytes, head, self.budget, self.spool)
            while piece:
                size += len(piece)
                if size > self.max_bytes:
                    raise TooLarge("body", self.max_bytes)
                lease = self.budget.hold(len(piece))
                try:
                    is_cheap = maker.only_hashes_once or len(piece) < LARGE_BYTES
                    run = run_inline if is_cheap else self.in_thread
                    digest, piece = await run(partial(maker.make_chunk, piece))
                except BaseException:
                    lease.free()
                    raise
                digests.append(digest)
                fan_out.send(digest, piece, lease)
                del piece  # Do not retain the chunk while waiting for the client.
                await fan_out.wait_for_window()
                piece = await read_chunk(upload.body, chunk_bytes, b"", self.budget, self.spool)
            await fan_out.drain()
            chunk_fields = {"chunk_size": chunk_bytes, "chunks": tuple(digests)}
            draft = _make_draft(upload, write_id, size, maker.etag(), **chunk_fields)
        except BaseException:
            fan_out.discard(digests)
            raise
        return ReceivedBody(draft, fan_out.names, fan_out.upload_id, fan_out)

    def _make_fan_out(
        self, targets: ChunkTargets, write_id: bytes, chunk_bytes: int
    ) -> ChunkFanOut:
        """Return a chunk fan-out to `targets` with a new upload id."""
        upload_id = write_id + self.rng.randbytes(ATTEMPT_BYTES)
        group_chunks = 1 if chunk_bytes == self.chunk_bytes_max else GROUP_CHUNKS
        return ChunkFanOut(
            upload_id, self.view, targets, self.clock, self.budget, self.timeout, group_chunks
        )

    async def stage(self, upload: Upload, scope: ExitStack) -> StagedBody:
        """Store a body on this node only, until `scope` exits.

        A full disk raises `NotReady` if the client can try another node.
        """
        local_target = ChunkTargets([self.view.name], JointQuorum.of_group([self.view.name], 1))
        try:
            received = await self.receive(
                upload, lambda: local_target, self.rng.randbytes(WRITE_BYTES)
            )
            scope.callback(self.discard, received)
            await received.wait_until_stored()
        except StorageFull as error:
            if len(self.view.ring.members) == 1:
                raise
            raise _staging_error(error) from error
        return StagedBody(received)

    async def send_staged(
        self, draft: Version, targets: ChunkTargets, write_id: bytes
    ) -> ReceivedBody:
        """Send the chunks of a staged body to `targets`."""
        local_name = self.view.name
        names, needed, absent = targets
        local_replica = self.view.replica(local_name)
        is_target = local_name in names
        peers = [name for name in names if name != local_name]
        fan_out = self._make_fan_out(
            ChunkTargets(peers, needed.without(local_name), absent), write_id, draft.chunk_size
        )
        received = ReceivedBody(
            msgspec.structs.replace(draft, write=write_id), names, fan_out.upload_id
        )
        try:
            if is_target and draft.chunks:
                await local_replica.call(
                    peer_messages.ChunksMissing(draft.chunks, fan_out.upload_id)
                )
            for digest in draft.chunks:
                lease = await self.budget.take(draft.chunk_size)
                try:
                    data = await local_replica.read_chunk(digest)
                except BaseException as error:
                    lease.free()
                    if isinstance(error, StorageFault):
                        raise _staging_error(error) from error
                    raise
                fan_out.send(digest, data, lease)
                del data  # The next chunk may have to wait for this memory.
                await fan_out.wait_for_window()
            await fan_out.complete(leaves_stragglers=True)
        except BaseException:
            fan_out.discard(draft.chunks)
            self.discard(msgspec.structs.replace(received, keepers=[local_name]))
            raise
        return msgspec.structs.replace(received, transfer=fan_out)

    def discard(self, received: ReceivedBody) -> None:
        """Delete the chunks of a body whose write has failed, unless a record refers to them."""
        if received.transfer is not None and not received.transfer.is_complete:
            received.transfer.discard(received.draft.chunks)
            return
        for name in received.keepers if received.draft.chunks else ():
            release_upload_pins(
                self.view, name, received.draft.chunks, received.upload_id, self.clock
            )

    async def share(
        self, body: StoredBody, upload: Upload, targets: ChunkTargets, write_id: bytes
    ) -> ReceivedBody:
        """Copy existing chunks to the `targets` that lack them, and pin them for this write.

        The pins hold even if the source file is deleted. The transfers to slow targets, and their
        lease, outlast this call (`ChunkFanOut.share`). Raises `TooLarge`, `StorageFull` and
        `QuorumNotMet`, whose cause is `MissingChunks` if no node has supplied a chunk.
        """
        if len(body.chunks) > CHUNKS_MAX:
            raise TooManyChunks
        holders = [self.view.replica(name) for name in body.holders]
        origin = body.origin or self.make_chunk_fetcher(body.holders)
        fan_out = self._make_fan_out(targets, write_id, body.chunk_size)
        existing_chunks = body.chunks[:-1] if body.last_chunk else body.chunks
        lease = ChunkLease(fan_out.upload_id.hex(), existing_chunks, origin, holders, self.clock)
        source = LeasedSource(origin, lease)
        try:
            if last_chunk := body.last_chunk:
                fan_out.send(body.chunks[-1], last_chunk, self.budget.hold(len(last_chunk)))
            trusted_names = body.list_trusted_holders(len(targets.names))
            await fan_out.share(existing_chunks, source.fetch, trusted_names)
        except BaseException as error:
            fan_out.discard(body.chunks)
            source.release()
            if isinstance(error, QuorumNotMet):
                raise error from source.missing_chunks
            raise
        deliveries = DeferredList([fan_out.when_delivered(name) for name in fan_out.names])
        deliveries.addCallback(lambda _: source.release())
        if not deliveries.called and body.held_as != "parts":
            # The source may be deleted next. Replicas keep the chunks of parts by themselves.
            Deferred.fromCoroutine(source.keep())
        chunk_fields = {"chunk_size": body.chunk_size, "chunks": body.chunks, "sizes": body.sizes}
        draft = _make_draft(upload, write_id, body.size, body.etag, **chunk_fields)
        return ReceivedBody(draft, fan_out.names, fan_out.upload_id, fan_out)

    def make_chunk_fetcher(
        self, holders: Sequence[str], fallbacks: Sequence[str] = ()
    ) -> ReplicaChunkFetcher:
        """Return a chunk source that tries the best of `holders` first, and `fallbacks` last."""
        return ReplicaChunkFetcher(self.view, holders, fallbacks, self._hedge_timer, self.timeout)


def _staging_error(fault: StorageFault) -> NotReady:
    reason = "is full" if isinstance(fault, StorageFull) else "has failed"
    return NotReady(
        f"This node cannot buffer the file, because its disk {reason}. Use another node, or send "
        "the fields 'name' and 'bucket' before the file."
    )


def _make_draft(
    upload: Upload, write_id: bytes, size: int, etag: str, **content_fields: Any
) -> Version:
    """Build the new version for an upload. `content_fields` holds its inline body or chunks."""
    meta = dict(upload.meta)
    if upload.describe is not None:
        description = upload.describe()
        etag = description.pop("etag")
        meta.update(description)
    notes = make_documents(upload.notes) if upload.notes else ()
    return Version(
        "", 0, 0, write_id, size, etag, upload.content_type, meta, notes=notes, **content_fields
    )
