"""The contents of files on their way between clients and members.

`uploads` and `downloads` move the bytes. This module chooses how: a body may arrive with its
request, or lie on some members already.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing
from functools import partial

import attrs
from msgspec.structs import replace

from dynamo.errors import MissingChunks, QuorumNotMet, UnreadableContent
from dynamo.kernel.coordinator.bodies.chunk_fan_out import ChunkTargets
from dynamo.kernel.coordinator.bodies.chunk_lists import ChunkListCache, fetch_chunk_list
from dynamo.kernel.coordinator.bodies.downloads import (
    PIECE_BYTES,
    ChunkLease,
    ChunkOrigin,
    fetch_unleased_span,
    send_spans,
)
from dynamo.kernel.coordinator.bodies.parts_cache import PartsCache
from dynamo.kernel.coordinator.bodies.uploads import (
    BodyReplicator,
    ReceivedBody,
    StagedBody,
    StoredBody,
    StreamedBody,
)
from dynamo.kernel.coordinator.bodies.version_leases import LISTED_CHUNKS_MAX, VersionLease
from dynamo.kernel.coordinator.extension_points import Cipher, ErasureCodedReader, require_extension
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.requests import ReadResult, RequestOptions, Upload, WriteResult
from dynamo.kernel.coordinator.write_request import require_reachable
from dynamo.kernel.interfaces import Replica
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.chunk_spans import (
    PAST_END_OFFSET,
    ChunkList,
    ChunkSpan,
    ChunkSpans,
    slice_chunk_list,
)
from dynamo.kernel.model.formats.encryption import encrypts_by_default
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.formats.parts import PARTS_META, Part, decode_parts, part_list_bytes
from dynamo.kernel.model.formats.versions import NULL, record_key
from dynamo.kernel.model.record import RecordId, Version
from dynamo.kernel.model.size_limits import CHUNKS_MAX
from dynamo.kernel.storage.row_summaries import PAGE_CHUNKS
from dynamo.kernel.wire.peer_messages import ChunkListRead, VersionKeep
from dynamo.runtime.locks import Lock


@attrs.define(eq=False, repr=False)
class FileContentService:
    """The part of a node that receives the contents of files, and streams them to clients."""

    replicas: Replicas
    bodies: BodyReplicator
    cipher: Cipher | None
    coded: ErasureCodedReader | None
    long_list_lock: Lock = attrs.field(factory=Lock)
    """Held while a huge file's chunk list is rewritten, whose copies take tens of megabytes."""

    _parts_cache: PartsCache = attrs.field(factory=PartsCache)
    _chunk_list_cache: ChunkListCache = attrs.field(factory=ChunkListCache)

    async def receive(
        self, upload: Upload, bucket: Bucket, key: bytes, quorum: QuorumOptions, write_id: bytes
    ) -> ReceivedBody:
        """Read the body of an upload, and bring its chunks to the replicas of `key`."""
        body = upload.body
        targets = partial(self.select_targets, bucket, key, quorum)
        if type(body) is StoredBody:
            try:
                return await self.bodies.share(body, upload, targets(), write_id)
            except QuorumNotMet as error:
                if isinstance(error.__cause__, MissingChunks) and await self._is_damaged(body):
                    raise UnreadableContent(error.__cause__.digests) from None
                raise
        if type(body) is StagedBody:
            return await self._receive_staged(upload, body, bucket, targets, write_id)
        if upload.key is not None or encrypts_by_default(bucket.properties):
            upload = await require_extension(self.cipher, "encryption").protect(upload, bucket)
        return await self.bodies.receive(upload, targets, write_id)

    async def _is_damaged(self, body: StoredBody) -> bool:
        """Return True unless an outage or a write to the source explains a missing chunk."""
        view = self.replicas.view
        if not all(view.is_healthy(member.name) for member in view.ring.members):
            return False
        if (source := body.source) is None:
            return True
        options = RequestOptions(brief=True)
        current = await self.replicas.read(source.bucket, source.key, options, source.version_id)
        current_writes = {version.write for version in current.record.siblings()}
        return all(version.write in current_writes for version in source.record.siblings())

    def select_targets(self, bucket: Bucket, key: bytes, quorum: QuorumOptions) -> ChunkTargets:
        """Return the nodes for the chunks of a file. Raises `QuorumNotMet` if too few are up."""
        preference_list = self.replicas.preferences.preference_list
        preference = preference_list(bucket.bucket_id, key, quorum.n, quorum.strict)
        require_reachable(preference, quorum.w)
        absent_owners = [name for name in preference.all_owners if name not in preference.names]
        needed = preference.write_quorum(quorum.w)
        return ChunkTargets(preference.names, needed, absent_owners)

    def release_unneeded_chunks(
        self,
        received: ReceivedBody,
        write_result: WriteResult,
        bucket: Bucket,
        key: bytes,
        quorum: QuorumOptions,
    ) -> None:
        """Release the chunks that a successful write does not need."""
        if write_result.is_repeated:
            self.bodies.discard(received)  # The earlier attempt stored its own chunks.
        elif received.keepers:
            self.release_fallbacks(received, bucket, key, quorum)

    def release_fallbacks(
        self, received: ReceivedBody, bucket: Bucket, key: bytes, quorum: QuorumOptions
    ) -> None:
        """End the upload of a stored version on the nodes that do not own `key`.

        Members may have come or gone since the chunks were sent. The record then went to other
        nodes, and only owners are sure to get it later.
        """
        if not received.draft.chunks:
            return
        preference_list = self.replicas.preferences.preference_list
        preference = preference_list(bucket.bucket_id, key, quorum.n, quorum.strict)
        if fallbacks := [name for name in received.keepers if name not in preference.all_owners]:
            # The record may still be on its way to some of them.
            bodies = self.bodies
            bodies.clock.callLater(
                bodies.timeout, bodies.discard, replace(received, keepers=fallbacks)
            )

    async def _receive_staged(
        self,
        upload: Upload,
        staged: StagedBody,
        bucket: Bucket,
        targets: Callable[[], ChunkTargets],
        write_id: bytes,
    ) -> ReceivedBody:
        """Send the chunks of a staged body on. If the bucket encrypts files, read it again."""
        draft = staged.received.draft
        if not encrypts_by_default(bucket.properties):
            return await self.bodies.send_staged(draft, targets(), write_id)
        view = self.replicas.view
        keepers = [view.replica(view.name)]
        if draft.chunk_size:
            spans = ChunkSpans(draft, ChunkList(draft.chunks, draft.sizes), 0, draft.size)
            pieces = self._stream_spans(spans, self.bodies.make_chunk_fetcher([view.name]), keepers)
        else:
            pieces = _stream_inline(draft.body)
        streamed_upload = replace(upload, body=StreamedBody(pieces, draft.size))
        streamed_upload = await require_extension(self.cipher, "encryption").protect(
            streamed_upload, bucket
        )
        return await self.bodies.receive(streamed_upload, targets, write_id)

    def stored_body(self, read_result: ReadResult, version: Version) -> StoredBody:
        """Return the chunks of a version that is not stripped, as the body of another write."""
        origin, fragment_holders = self._find_chunk_sources(read_result, version)
        return StoredBody(
            size=version.size,
            etag=version.etag,
            chunk_size=version.chunk_size,
            chunks=version.chunks,
            sizes=version.sizes,
            holders=tuple(
                [keeper.name for keeper in self._find_lease_nodes(read_result, fragment_holders)]
            ),
            held_as="replicas" if read_result.record.versions and not version.coded else "other",
            origin=origin,
            source=read_result if read_result.record.versions else None,
        )

    def stream(
        self,
        read_result: ReadResult,
        version: Version,
        start: int,
        stop: int,
        customer_key: bytes | None = None,
    ) -> AsyncIterator[bytes]:
        """Yield the bytes from `start` up to `stop` of one version, each piece verified.

        `read_result` must contain the version. If a node fails, the next one that may have the
        bytes is asked. An encrypted version is decrypted. `customer_key` is the key that the client
        sent for it. The errors of `Cipher.content_key` are possible.
        """
        if KEY_META in version.meta:
            return self._stream_decrypted(read_result, version, start, stop, customer_key)
        return self._stream_stored(read_result, version, start, stop)

    async def _stream_decrypted(
        self,
        read_result: ReadResult,
        version: Version,
        start: int,
        stop: int,
        customer_key: bytes | None,
    ) -> AsyncIterator[bytes]:
        cipher = require_extension(self.cipher, "encryption")
        content_key = cipher.content_key(version, customer_key)
        parts, parts_offset = await self._parts_between(read_result, version, start, stop)
        decrypt = cipher.decryptor(content_key, parts, start - parts_offset)
        pieces = self._stream_stored(read_result, version, start, stop)
        try:
            async for piece in pieces:
                yield decrypt(piece)
        finally:
            await pieces.aclose()

    async def parts(self, read_result: ReadResult, version: Version) -> list[Part]:
        """Return the parts in which a version was uploaded, or [] if it came as a whole."""
        if PARTS_META not in version.meta:
            return []
        return await self._fetch_parts(
            read_result, version, await self._find_part_list_chunk(read_result, version)
        )

    async def _parts_between(
        self, read_result: ReadResult, version: Version, start: int, stop: int
    ) -> tuple[list[Part], int]:
        """Return the parts with the bytes from `start` up to `stop`, and where the first begins."""
        if PARTS_META not in version.meta:
            return [], 0
        span = await self._find_part_list_chunk(read_result, version)
        index = self._parts_cache.get(span.digest)
        if index is None:
            parts = await self._fetch_parts(read_result, version, span)
            index = self._parts_cache.add(span.digest, parts)
        return index.parts_between(start, stop)

    async def _find_part_list_chunk(self, read_result: ReadResult, version: Version) -> ChunkSpan:
        """Return the chunk with the list of a version's parts, which is its last."""
        chunk_list = await self.chunk_list(read_result, version, PAST_END_OFFSET, PAST_END_OFFSET)
        chunk_number = chunk_list.first + len(chunk_list.digests) - 1
        size = part_list_bytes(version.meta[PARTS_META])
        return ChunkSpan(chunk_number, chunk_list.digests[-1], size, 0, size)

    async def _fetch_parts(
        self, read_result: ReadResult, version: Version, span: ChunkSpan
    ) -> list[Part]:
        origin, _ = self._find_chunk_sources(read_result, version)
        return decode_parts(await fetch_unleased_span(span, origin, self.bodies.budget))

    async def chunk_list(
        self, read_result: ReadResult, version: Version, start: int, stop: int
    ) -> ChunkList:
        """Return at least those chunks of a version that have its bytes from `start` up to `stop`.

        If the version is stripped, this may raise the errors of `fetch_chunk_list`.
        """
        if not version.stripped:
            return ChunkList(version.chunks, version.sizes)
        record_id = _record_id(read_result)
        # The list of parts lies behind the content, in a page that no byte of the content finds.
        may_be_cached = start < version.size
        if may_be_cached and (
            chunk_list := self._chunk_list_cache.get(record_id, version, start, stop)
        ):
            return chunk_list
        op = ChunkListRead(*record_id, version.id, start, stop)
        replication = self.replicas.replication
        names = replication.selector.rank(
            [*read_result.replicas, *read_result.clocks, *self._find_owners(read_result)]
        )
        chunk_list = await fetch_chunk_list(replication, names, op, self.bodies.timeout)
        self._chunk_list_cache.add(record_id, version, chunk_list)
        return chunk_list

    async def lease_version(
        self, read_result: ReadResult, version: Version, start: int, stop: int
    ) -> VersionLease | None:
        """Lease the bytes from `start` up to `stop` without listing their chunks.

        Return None if the caller must pin the chunks itself: if they are few, or no replica has
        the version any more.
        """
        is_long = version.chunk_size and stop - start > LISTED_CHUNKS_MAX * version.chunk_size
        if not is_long:
            return None
        first_span = await self._find_span(read_result, version, start)
        stop_index = CHUNKS_MAX
        if stop < version.size:
            stop_index = (await self._find_span(read_result, version, stop - 1)).number + 1
        request = VersionKeep(
            self.bodies.rng.randbytes(12).hex(),
            *_record_id(read_result),
            version.id,
            first_span.number,
            stop_index,
            first_span.digest,
        )
        _, fragment_holders = self._find_chunk_sources(read_result, version)
        names = [*read_result.replicas, *self._find_owners(read_result), *fragment_holders]
        keepers = self._find_lease_nodes(read_result, list(dict.fromkeys(names)))
        lease = VersionLease(request, keepers, self.bodies.clock)
        return lease if await lease.acquire() else None

    async def _find_span(self, read_result: ReadResult, version: Version, offset: int) -> ChunkSpan:
        page = await self._find_page(read_result, version, offset)
        return ChunkSpans(version, page, offset, offset + 1)[0]

    async def _find_page(self, read_result: ReadResult, version: Version, offset: int) -> ChunkList:
        """Return a short run of a version's chunks that has the byte at `offset`."""
        if version.stripped:
            return await self.chunk_list(read_result, version, offset, offset + 1)
        return slice_chunk_list(version, offset, PAGE_CHUNKS)

    async def _stream_stored(
        self, read_result: ReadResult, version: Version, start: int, stop: int
    ) -> AsyncGenerator[bytes]:
        """Yield bytes of one version as they are stored, like `stream`, but never decrypted."""
        if not version.chunk_size:
            yield version.body[start:stop]
            return
        lease = await self.lease_version(read_result, version, start, stop)
        try:
            while start < stop:
                if lease is None:
                    chunk_list = await self.chunk_list(read_result, version, start, stop)
                    end = stop
                else:
                    chunk_list = await self._find_page(read_result, version, start)
                    end = min(stop, chunk_list.end_offset(version.chunk_size))
                spans = ChunkSpans(version, chunk_list, start, end)
                origin, fragment_holders = self._find_chunk_sources(read_result, version)
                if lease is not None:
                    lease.advance(spans[0])
                if len(spans) == 1 and end - start <= PIECE_BYTES:
                    yield await fetch_unleased_span(spans[0], origin, self.bodies.budget)
                else:
                    keepers = self._find_lease_nodes(read_result, fragment_holders)
                    async with aclosing(self._stream_spans(spans, origin, keepers)) as pieces:
                        async for piece in pieces:
                            yield piece
                start = end
        finally:
            if lease is not None:
                lease.release()

    def _stream_spans(
        self, spans: ChunkSpans, origin: ChunkOrigin, keepers: Sequence[Replica]
    ) -> AsyncGenerator[bytes]:
        """Yield the bytes of spans. The `keepers` keep their chunks until the download ends."""
        bodies = self.bodies
        reader_id = bodies.rng.randbytes(12).hex()
        lease = ChunkLease(reader_id, spans.digests, origin, keepers, bodies.clock)
        return send_spans(spans, origin, lease, bodies.budget)

    def _find_chunk_sources(
        self, read_result: ReadResult, version: Version
    ) -> tuple[ChunkOrigin, Sequence[str]]:
        """Return where the chunks of a version come from, and the holders of its fragments."""
        view = self.replicas.view
        ring = self.replicas.view.ring
        ranking = ring.ranking(
            ring.partition(read_result.bucket.bucket_id, read_result.key.encode())
        )
        # Any node may have the chunks, because it was a fallback or owned the key before the ring
        # changed. Trying this node costs no request.
        origin = self.bodies.make_chunk_fetcher(
            [view.name, *read_result.replicas, *self._find_owners(read_result)], ranking
        )
        if self.coded is not None and version.chunk_size:
            return self.coded.origin(_record_id(read_result), version, origin)
        return origin, ()

    def _find_lease_nodes(self, read_result: ReadResult, holders: Sequence[str]) -> list[Replica]:
        """Return the nodes that have to keep the chunks: the `holders` of fragments, if any."""
        view = self.replicas.view
        names = holders or dict.fromkeys([*read_result.replicas, *self._find_owners(read_result)])
        return [view.replica(name) for name in names if view.is_healthy(name)]

    def _find_owners(self, read_result: ReadResult) -> Sequence[str]:
        copies = read_result.bucket.properties.n or self.replicas.buckets.defaults.n
        preference_list = self.replicas.preferences.preference_list
        return preference_list(
            read_result.bucket.bucket_id, read_result.key.encode(), copies, False
        ).owners


def _record_id(read_result: ReadResult) -> RecordId:
    key = record_key(read_result.key, read_result.version_id or NULL)
    return read_result.bucket_id or read_result.bucket.bucket_id, key.encode()


async def _stream_inline(body: bytes) -> AsyncGenerator[bytes]:
    yield body
