"""The place from which downloads and copies get the chunks of a file in a bucket with a code."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

import attrs

from dynamo.errors import MissingChunks
from dynamo.features.codes.reading import FragmentReader, Readers, RecentChunks
from dynamo.features.codes.rules.placement import CodePlan
from dynamo.kernel.coordinator.bodies.downloads import SILENT_S, ChunkOrigin
from dynamo.kernel.model.chunk_spans import ChunkSpan
from dynamo.kernel.model.record import RecordId, Version
from dynamo.kernel.quorum.poll import Inquiry


@attrs.define(eq=False)
class CodedDownloads:
    """The coordinator's `CodedFiles`."""

    readers: Readers
    recent: RecentChunks
    is_in_place: Callable[[CodePlan], bool] = lambda plan: False
    """Returns True if no fragment here has to move. Then those of others likely have not either."""

    def origin(
        self, record_id: RecordId, version: Version, copies: ChunkOrigin
    ) -> tuple[ChunkOrigin, Sequence[str]]:
        plans = self.readers.plans
        if not (version.coded or record_id[0] in plans.watched):
            return copies, ()
        reader, plan = FragmentReader(self.readers, record_id, self.recent), plans.of(record_id[0])
        if not version.coded or plan is None:
            return _Copies(copies, reader), ()
        holders = list(plan.holders(record_id[1]))
        keepers = holders if self.is_in_place(plan) else plans.near(*record_id)
        if plan.k == 1:
            return _Copies(copies, reader), keepers
        return _Fragments(holders[: plan.k], reader, copies), keepers


@attrs.define(eq=False)
class _Copies:
    """Full copies. Their owners may have freed them since the record was read."""

    copies: ChunkOrigin
    reader: FragmentReader

    async def fetch(self, span: ChunkSpan) -> bytes:
        with suppress(MissingChunks):
            return await self.copies.fetch(span)
        return (await self.reader.fetch(span.digest))[span.start : span.stop]

    async def fetch_whole(self, digest: bytes) -> bytes:
        with suppress(MissingChunks):
            return await self.copies.fetch_whole(digest)
        return await self.reader.fetch(digest)


@attrs.define(eq=False)
class _Fragments:
    """Fragments. While each chunk is where the plan has it, a download costs no other request."""

    holders: Sequence[str]
    """The holders of the data fragments, by index."""

    reader: FragmentReader
    anybody: ChunkOrigin
    """Asks all members by the chunk's name. They may keep it for this download alone."""

    _is_astray: bool = False

    async def fetch(self, span: ChunkSpan) -> bytes:
        if not self._is_astray and (data := await self._ask_holder(span)) is not None:
            return data
        self._is_astray = True
        return (await self.fetch_whole(span.digest))[span.start : span.stop]

    async def fetch_whole(self, digest: bytes) -> bytes:
        with suppress(MissingChunks):
            return await self.reader.fetch(digest)
        return await self.anybody.fetch_whole(digest)

    async def _ask_holder(self, span: ChunkSpan) -> bytes | None:
        shared, name = self.reader.shared, self.holders[span.number % len(self.holders)]
        view, stop = shared.plans.view, None if span.stop - span.start == span.size else span.stop
        if not view.is_healthy(name):
            return None
        read = view.replica(name).read_chunk
        asked = Inquiry(lambda _: read(span.digest, span.start, stop), [name], 1, shared.silence)
        await asked.start(SILENT_S)
        if asked.open:
            self.reader.avoid(name)
        data = asked.answers.get(name)
        return data if data is not None and len(data) == span.stop - span.start else None
