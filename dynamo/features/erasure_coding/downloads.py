"""Chunk sources for downloads and server-side copies from erasure-coded buckets."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

import attrs

from dynamo.errors import MissingChunks
from dynamo.features.erasure_coding.fragment_check import count_spare_hosts
from dynamo.features.erasure_coding.reader import FragmentReader, ReaderContext, RecentChunkCache
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.features.erasure_coding.rules.scheme import K_MAX
from dynamo.features.erasure_coding.rules.tail_split import (
    STRIPES_MAX,
    is_tail_split,
    locate_pieces,
)
from dynamo.kernel.coordinator.bodies.downloads import CHUNK_HEDGE_DELAY_S, ChunkOrigin
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.coordinator.extension_points import ReadMeter
from dynamo.kernel.model.chunk_spans import ChunkSpan
from dynamo.kernel.model.formats.fragments import Cut
from dynamo.kernel.model.formats.parts import PARTS_META
from dynamo.kernel.model.record import RecordId, Version
from dynamo.kernel.model.size_limits import CHUNKS_MAX
from dynamo.kernel.quorum.scatter_gather import HedgedRequest
from dynamo.runtime.outcomes import gather_results


@attrs.define(eq=False, repr=False)
class DownloadSourceSelector:
    """Chooses replicas or fragments as a download's source. Implements `ErasureCodedReader`."""

    readers: ReaderContext
    recent: RecentChunkCache | None = None
    is_in_place: Callable[[CodePlan], bool] = lambda plan: False
    """Returns True if no local fragment is misplaced, which suggests that none is elsewhere."""

    def origin(
        self, record_id: RecordId, version: Version, copies: ChunkOrigin
    ) -> tuple[ChunkOrigin, Sequence[str]]:
        plans = self.readers.plans
        if not (version.coded or record_id[0] in plans.watched_buckets):
            return copies, ()
        reader = FragmentReader(self.readers, record_id, self.recent)
        plan = plans.plan_for(record_id[0])
        if not version.coded or plan is None:
            return _ReplicaOrigin(copies, reader, None), ()
        holders = list(plan.holders(record_id[1]))
        is_in_place = self.is_in_place(plan)
        lease_holders = holders if is_in_place else plans.likely_holders(*record_id)
        chunk_count = -(-version.size // version.chunk_size)
        cut_search = None
        if chunk_count <= STRIPES_MAX * K_MAX:
            healthy_holders = self.readers.selector.rank([*filter(plans.view.is_healthy, holders)])
            cut_search = _TailSplitFinder(
                reader, healthy_holders[0] if healthy_holders and is_in_place else None
            )
        if plan.k == 1:
            return _ReplicaOrigin(copies, reader, cut_search), lease_holders
        last_stripe = (chunk_count - 1) // plan.k * plan.k
        if is_in_place and _has_whole_tail(version, plan.k):
            last_stripe = CHUNKS_MAX  # This saves a search for each range near the end.
        return _FragmentOrigin(
            copies, reader, cut_search, holders[: plan.k], last_stripe
        ), lease_holders

    def has_code(self, bucket_id: bytes) -> bool:
        return bucket_id in self.readers.plans.watched_buckets

    async def count_spare_hosts(
        self, record_id: RecordId, version: Version, meter: ReadMeter
    ) -> int:
        readers = self.readers
        return await count_spare_hosts(
            readers.plans, readers.clock, record_id, version.chunks, meter
        )


def _has_whole_tail(version: Version, k: int) -> bool:
    """Return True if a file has large chunks, and its size shows that none of them is split."""
    if version.chunk_size <= CHUNK_BYTES:
        return False
    if PARTS_META in version.meta:  # The lengths of its chunks may vary.
        return version.size > STRIPES_MAX * k * version.chunk_size
    return not is_tail_split(k, version.size, version.chunk_size)


@attrs.frozen
class _TailSplitFinder:
    """Looks up whether a file's last stripe is split (`rules.tail_split`)."""

    reader: FragmentReader
    holder: str | None
    """The only member to query, or None while fragments of several schemes may exist."""

    async def find(self, digest: bytes) -> list[Cut]:
        """Return how the last stripe of the file that contains this chunk is split, if it is."""
        await self.reader.find_tail_splits(digest, self.holder)
        return list(self.reader.cuts)


@attrs.define(eq=False, repr=False)
class _ReplicaOrigin:
    """Reads replicas, and falls back to fragments if the file has been encoded meanwhile."""

    copies: ChunkOrigin
    """The replica source. It also finds freed chunks that a download lease still pins."""

    reader: FragmentReader
    cut_search: _TailSplitFinder | None
    """Finds out whether the last stripe is split into smaller chunks. None if it cannot be."""

    async def fetch(self, span: ChunkSpan) -> bytes:
        with suppress(MissingChunks):
            return await self.copies.fetch(span)
        return (await self.reader.fetch(span.digest))[span.start : span.stop]

    async def fetch_chunk(self, digest: bytes) -> bytes:
        with suppress(MissingChunks):
            return await self.copies.fetch_chunk(digest)
        return await self.reader.fetch(digest)

    async def find_tail_chunks(self, digests: Sequence[bytes]) -> Mapping[bytes, Sequence[bytes]]:
        pieces: dict[bytes, list[bytes]] = {}
        for cut in await self.cut_search.find(digests[0]) if self.cut_search and digests else ():
            for digest in filter(digests.__contains__, cut.chunks):
                pieces.setdefault(digest, []).extend(
                    span.digest for span in locate_pieces(cut, digest)
                )
        return pieces


@attrs.define(eq=False, repr=False)
class _FragmentOrigin(_ReplicaOrigin):
    """Reads directly from the planned holders, and searches other members only after a miss."""

    holders: Sequence[str]
    """The holders of the data fragments, by index."""

    last_stripe: int
    """The approximate index of the first chunk in a last stripe that may be split."""

    _missed_indexes: set[int] = attrs.field(factory=set)
    """The data fragments whose planned holders have failed to send a span."""

    async def fetch(self, span: ChunkSpan) -> bytes:
        index = span.number % len(self.holders)
        # After a miss, the reader caches small chunks, which it needs again to decode others.
        is_large = span.size > CHUNK_BYTES
        is_direct = index not in self._missed_indexes if is_large else not self._missed_indexes
        if is_direct and (data := await self._read_from_holders(span)) is not None:
            return data
        self._missed_indexes.add(index)
        return (await self.fetch_chunk(span.digest))[span.start : span.stop]

    async def fetch_chunk(self, digest: bytes) -> bytes:
        with suppress(MissingChunks):
            return await self.reader.fetch(digest)
        return await self.copies.fetch_chunk(digest)

    async def _read_from_holders(self, span: ChunkSpan) -> bytes | None:
        """Read a span from its planned holders. Return None on failure."""
        is_last = span.number >= self.last_stripe
        for cut in await self.cut_search.find(span.digest) if self.cut_search and is_last else ():
            if span.digest in cut.chunks:
                spans = locate_pieces(cut, span.digest, span.start, span.stop)
                pieces = await gather_results(map(self._read_from_holder, spans))
                return None if None in pieces else b"".join(filter(None, pieces))
        return await self._read_from_holder(span)

    async def _read_from_holder(self, span: ChunkSpan) -> bytes | None:
        context = self.reader.context
        name = self.holders[span.number % len(self.holders)]
        view = context.plans.view
        stop = span.stop
        if not view.is_healthy(name):
            return None
        read_chunk = view.replica(name).read_chunk
        request = HedgedRequest(
            lambda _: read_chunk(span.digest, span.start, stop), [name], 1, context.hedge_timeouts
        )
        await request.start(CHUNK_HEDGE_DELAY_S)
        if request.pending:
            self.reader.deprioritize_member(name)
        data = request.responses.get(name)
        return data if data is not None and len(data) == span.stop - span.start else None
