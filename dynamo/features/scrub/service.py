"""Verifies a slice of this member's disk and queues any damage for repair."""

from collections import Counter
from collections.abc import Iterator

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from dynamo.errors import BadRequest, Corrupt, MissingChunks, NotReady, StorageFault
from dynamo.features.erasure_coding.service import ErasureCodingService
from dynamo.features.scrub.messages import ScrubCursor, ScrubSlice, SliceReply
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.redundancy.holdings import (
    FILE_TABLES,
    PAGE_CHUNKS,
    FilePage,
    ReferencedFile,
    read_page,
)
from dynamo.kernel.repair.table_checks import CHECKS, check_table
from dynamo.kernel.storage.disk.engine import KEY_BYTES_MAX
from dynamo.kernel.storage.records.chunk_references import count_references
from dynamo.kernel.storage.records.fragment_rows import FRAGMENTS
from dynamo.kernel.storage.records.row_repair import read_from_device
from dynamo.kernel.wire.redundancy_messages import FileRef, InspectFiles

STAGES = tuple(dict.fromkeys((*FILE_TABLES, *CHECKS)))
"""The tables to verify, in order. Bodies are verified with their records."""

SLICE_S = 1.0
FILES_MAX = 500
"""A slice ends early after this many damaged files."""

KEEP_PAGE_S = 60.0
"""Seconds for which a member keeps an unfinished page for the next slice."""


@attrs.define(eq=False, repr=False)
class _UnfinishedPage:
    """Keeps a huge file's row between two slices, since reading it would take much of each."""

    _clock: IReactorTime
    _kept: tuple[str, ScrubCursor, FilePage, IDelayedCall] | None = None

    def keep(self, table: str, cursor: ScrubCursor, page: FilePage) -> None:
        self._drop()
        self._kept = table, cursor, page, self._clock.callLater(KEEP_PAGE_S, self._drop)

    def take(self, table: str, cursor: ScrubCursor) -> FilePage | None:
        """Return the page if the last slice has ended at this position."""
        if self._kept is None or self._kept[:2] != (table, cursor):
            return None
        page = self._kept[2]
        self._drop()
        return page

    def _drop(self) -> None:
        if self._kept is not None and self._kept[3].active():
            self._kept[3].cancel()
        self._kept = None


class ScrubSliceHandler:
    """The handler of `ScrubSlice` requests."""

    def __init__(self, kernel: Kernel, codes: ErasureCodingService) -> None:
        self._kernel = kernel
        self._codes = codes
        self._unfinished = _UnfinishedPage(kernel.env.reactor)

    def handle(self, op: ScrubSlice) -> Deferred[SliceReply]:
        kernel = self._kernel
        deadline = kernel.env.reactor.seconds() + SLICE_S
        scrubber = _SliceScrubber(kernel, self._codes, self._unfinished, op.bucket_id, deadline)
        return Deferred.fromCoroutine(scrubber.run(op.cursor))


@attrs.define(eq=False, repr=False, slots=False)
class _SliceScrubber:
    kernel: Kernel
    codes: ErasureCodingService
    unfinished: _UnfinishedPage
    bucket_id: bytes
    deadline: float
    rows: int = 0
    size: int = 0
    files: dict[FileRef, str] = attrs.field(factory=dict)
    tables: Counter[str] = attrs.field(factory=Counter)
    _is_page_outdated: bool = False

    def __attrs_post_init__(self) -> None:
        self._records = self.kernel.storage.records
        self._repair = self.kernel.background.corruption_repair

    @property
    def _is_over(self) -> bool:
        return self.kernel.env.reactor.seconds() >= self.deadline or len(self.files) >= FILES_MAX

    async def run(self, cursor: ScrubCursor) -> SliceReply:
        view = self.kernel.cluster.view
        stages = FILE_TABLES if self.bucket_id else STAGES
        if not (0 <= cursor.stage < len(stages) and cursor.chunks >= 0):
            raise BadRequest("bad_parameter", "The cursor does not belong to this scrub.")
        if not view.joined:
            raise NotReady(view.not_joined_reason())
        if self.bucket_id and self.bucket_id not in self._records.buckets.by_id:
            raise NotReady(f"{view.name} does not know the bucket yet.")
        while cursor.stage < len(stages) and not self._is_over:
            verify = self._verify_files if cursor.stage < len(FILE_TABLES) else self._verify_table
            cursor = await verify(stages[cursor.stage], cursor)
        return SliceReply(
            cursor if cursor.stage < len(stages) else None,
            self.rows,
            self.size,
            tuple(self.files.items()),
            dict(self.tables),
            not self.kernel.storage.node_state.has_all_data,
        )

    async def _verify_table(self, table: str, cursor: ScrubCursor) -> ScrubCursor:
        page = await check_table(self._repair, table, cursor.row[:KEY_BYTES_MAX])
        self.rows += page.rows
        self.tables += Counter({table: len(page.corrupt)})
        if page.corrupt and table == "hints":
            self.kernel.background.runner.hurry("scrub")  # Only a full pass can restore hints.
        if page.next_start is None:
            return ScrubCursor(cursor.stage + 1)
        return ScrubCursor(cursor.stage, b"", page.next_start)

    async def _verify_files(self, table: str, cursor: ScrubCursor) -> ScrubCursor:
        records = self._records
        buckets = [self.bucket_id] if self.bucket_id else list(records.buckets.by_id)
        bucket_id = min((b for b in buckets if b >= cursor.bucket_id), default=b"")
        if bucket_id != cursor.bucket_id or not bucket_id:
            return ScrubCursor(cursor.stage + (not bucket_id), bucket_id)
        page = self.unfinished.take(table, cursor) or await self._read_page(table, cursor)
        for row_index, (row, files) in enumerate(page.rows):
            start = cursor.chunks if row == cursor.row else 0
            for count, (file, digest) in enumerate(_list_chunks(files, start), start + 1):
                if not await self._verify_chunk(file, digest) and table == FRAGMENTS:
                    self.codes.rebalance.schedule_repair(bucket_id, row)
                if self._is_over:
                    next_cursor = ScrubCursor(cursor.stage, bucket_id, row, count)
                    is_long = any(len(reference.chunks) > PAGE_CHUNKS for reference in files)
                    if is_long and not self._is_page_outdated:
                        rest = FilePage(page.rows[row_index:], page.next_start)
                        self.unfinished.keep(table, next_cursor, rest)
                    return next_cursor
            self.rows += 1
            for reference in files:
                if reference.is_corrupt:
                    self._report_row(table, row, reference)
        if page.next_start is None:
            return ScrubCursor(cursor.stage, bucket_id + b"\0")
        return ScrubCursor(cursor.stage, bucket_id, page.next_start)

    async def _read_page(self, table: str, cursor: ScrubCursor) -> FilePage:
        page = await read_from_device(
            self._records, lambda view: read_page(view, table, cursor.bucket_id, cursor.row, True)
        )
        await self._find_missing_fragments(
            [f.file for _, row in page.rows for f in row if f.is_coded]
        )
        return page

    def _report_row(self, table: str, row: bytes, reference: ReferencedFile) -> None:
        if table == FRAGMENTS:
            self.tables[table] += 1
            self.codes.rebalance.schedule_repair(reference.file.bucket_id, row)
        else:
            self.files[reference.file] = "The record is corrupt."
            self._repair.record_corrupt(reference.file.bucket_id, reference.file.key)

    async def _verify_chunk(self, file: FileRef, digest: bytes) -> bool:
        """Read a chunk. Return False if it is damaged."""
        try:
            data = await self._records.chunks.read(digest)
        except StorageFault as error:
            if not count_references(
                self._records.engine.view(), digest
            ) and await self._are_chunks_freed(file):
                self._is_page_outdated = True
                return True
            self._repair.chunk_corrupt(digest, error)
            self.files.setdefault(file, _describe_fault(error))
            return False
        self.size += len(data)
        self._repair.chunk_intact(digest)
        return True

    async def _are_chunks_freed(self, file: FileRef) -> bool:
        """Return True if a file was deleted, moved or erasure-coded since its row was read."""
        reply = await self.kernel.redundancy.locator.handle_inspect(InspectFiles((file,)))
        return not any(shard.damaged for shard in reply.holdings[0].shards)

    async def _find_missing_fragments(self, files: list[FileRef]) -> None:
        """Find erasure-coded files with missing fragments, which no local check can detect."""
        locator = self.kernel.redundancy.locator
        misplaced_files, _ = await locator.find_misplaced(files, SLICE_S)
        for location in await locator.locate(misplaced_files, SLICE_S):
            if location.state not in ("healthy", "deleted"):
                self.files[location.file] = "Fragments are missing."
                self.codes.rebuilding.enqueue((location.file.bucket_id, location.file.key))
                if not self.kernel.background.inventory.last_scan.findings:
                    self.kernel.background.inventory.invalidate()


def _list_chunks(files: list[ReferencedFile], start: int) -> Iterator[tuple[FileRef, bytes]]:
    """Yield the chunks of a row's files, without the first `start`."""
    for reference in files:
        for index in range(start, len(reference.chunks)):
            yield reference.file, reference.chunks[index]
        start = max(start - len(reference.chunks), 0)


def _describe_fault(error: StorageFault) -> str:
    if isinstance(error, MissingChunks):
        return "A chunk is missing."
    return "A chunk is corrupt." if isinstance(error, Corrupt) else str(error)
