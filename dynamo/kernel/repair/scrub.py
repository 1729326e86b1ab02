"""The background scrub, which periodically reads the whole disk to detect corruption.

`scrub_schedule` paces it, and `corruption_repair` repairs what it finds. The cursor is stored, so a
pass continues after a restart.

A corrupt hint retains only a hash of its key, which is matched against the records of that pass.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from math import inf

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import StorageFault, StorageFull
from dynamo.kernel.background.task import Task
from dynamo.kernel.metrics import Metrics
from dynamo.kernel.repair.corruption_repair import CorruptionRepair
from dynamo.kernel.repair.scrub_schedule import ScrubSchedule
from dynamo.kernel.repair.table_checks import check_table
from dynamo.kernel.repair.tree_checks import check_leaves
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.disk.preloader import count_page_faults
from dynamo.kernel.storage.facts import read_optional_fact
from dynamo.kernel.storage.records import bodies, chunk_references, hints, record_rows, row_keys
from dynamo.kernel.storage.records.record_rows import TABLES
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.row_repair import (
    SCRUB_SCHEDULE_KEY,
    CorruptRowRepairer,
    read_from_device,
    read_scrub_position,
)
from dynamo.kernel.storage.row_codec import RECORD_ROWS, ScrubPosition
from dynamo.kernel.storage.row_summaries import needs_row_summary
from dynamo.log import make_logger

ROWS_MAX = 128
ROWS_BYTES = 256 * 1024
"""Maximum bytes of rows that the scrub verifies per step."""

STEP_BYTES = 4 * 1024 * 1024
"""Maximum bytes read per step."""

READ_BYTES_MIN = 4096
"""The minimum charged to the rate limit for any read."""

ROW_BYTES = 512
"""Bytes charged for looking up a record that is probably cached."""

SLOW_DISK_SHARE = 0.1
"""The fraction of a slow disk's time that the scrub may use. A byte rate alone ignores seeks."""

SLOW_DISK_SHARE_BEHIND = 0.5
"""The fraction of a slow disk's time that the scrub may use while it is behind schedule."""

PASS_BYTES = 2 * 1024 * 1024
FILE_BYTES = 1024
"""The estimated scrub work for each file besides its content, in bytes."""

NAME_BYTES = 64
"""Bytes charged per index row."""

HINTS_MAX = 1000
"""Corrupt hints that one pass tries to restore."""

STORE_POSITION_S = 30.0
"""Seconds between two writes of the cursor."""

HINTS, RECORDS, HELD, CHUNKS, REFS, BODIES, BUCKETS, FRAGMENTS, TREES = range(9)
"""The phases of a pass, in order."""

TABLE_OF = {HINTS: "hints", REFS: "refs", BUCKETS: "buckets", FRAGMENTS: "fragments"}
START = ScrubPosition()

log = make_logger()


@attrs.define(eq=False, repr=False)
class Scrubber(Task):
    name = "scrub"
    idle_s = 1.0
    busy_s = 0.02
    needs_membership = False

    records: RecordStore
    corruption_repair: CorruptionRepair
    clock: IReactorTime
    metrics: Metrics
    schedule: ScrubSchedule
    passes: int = 0
    """Passes completed by this process."""

    _position: ScrubPosition = START
    _should_restart: bool = False
    _credit: float = 0.0
    """The token bucket of the rate limit, in bytes. Negative after a large read."""

    _credited_at: float = 0.0

    _stored_at: float = 0.0

    bytes_read: int = 0

    _bad_hints: dict[bytes, list[bytes]] = attrs.field(factory=dict)
    """The rows of corrupt hints, by bucket id and key hash."""

    _repair: CorruptRowRepairer = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._repair = CorruptRowRepairer(self.records)
        self._position = read_scrub_position(self.records.engine.view())
        self.schedule.restore(read_optional_fact(self.records.engine.view(), SCRUB_SCHEDULE_KEY))
        self.idle_s = min(1.0, max(self.schedule.period / 10, 0.1))
        self._credited_at = self._stored_at = self.clock.seconds()

    @property
    def position(self) -> ScrubPosition:
        """Where the next step continues."""
        return self._position

    def is_restoring(self) -> bool:
        """Claim a guaranteed time budget while the pass is behind schedule."""
        return self.schedule.is_behind

    def hurry(self) -> None:
        """Restart the pass from the beginning, so that the whole disk is verified now."""
        self._should_restart = True

    async def step(self) -> bool:
        """Verify as much as the rate allows. Return True if the next step should follow soon."""
        now = self.clock.seconds()
        if not self._start_if_due():
            return False
        rate = inf if self.is_hurried() else self.schedule.rate()
        if rate == inf:
            self._credit = STEP_BYTES
        else:
            credit_max = min(max(self.schedule.rate_max or inf, READ_BYTES_MIN), STEP_BYTES)
            self._credit = min(self._credit + rate * (now - self._credited_at), credit_max)
        self._credited_at = now
        # Rows cost much more CPU than chunks, so they have a lower limit per step.
        row_bytes = 0
        while self._credit > 0 and row_bytes < ROWS_BYTES:
            is_row_phase = self._position.part != CHUNKS
            started_at = self.clock.seconds()
            charged_bytes = await self._verify_next()
            row_bytes += charged_bytes if is_row_phase else 0
            self._credit -= max(
                charged_bytes, self._seconds_to_bytes(self.clock.seconds() - started_at, rate)
            )
            self.bytes_read += charged_bytes
            if self._position == START:
                await self._finish_pass()
                return self._should_restart
        if now >= self._stored_at + STORE_POSITION_S:
            self._stored_at = now
            await self._repair.store_scrub_position(self._position, self.schedule.encode())
        # An idle task's steps are too rare for a high rate.
        return self._credit > 0 or rate * self.idle_s >= STEP_BYTES / 4

    def _start_if_due(self) -> bool:
        """Update the schedule, and start a pass if one is due. Return True if one is running."""
        schedule = self.schedule
        (files, size) = self.records.totals()
        schedule.work_bytes = (
            PASS_BYTES + files * FILE_BYTES + max(size, self.records.chunks.bytes_used())
        )
        if not schedule.is_running and (self._should_restart or schedule.is_due):
            schedule.begin()
            self._credited_at = self._stored_at = self.clock.seconds()
        if self._should_restart:
            self._should_restart = False
            self._position = START
        return schedule.is_running

    async def _finish_pass(self) -> None:
        self.schedule.finish()
        self.passes += 1
        await self._repair.store_scrub_position(self._position, self.schedule.encode())

    def _seconds_to_bytes(self, seconds: float, rate: float) -> float:
        """Convert time spent on a slow disk into bytes to charge to the rate limit."""
        if rate == inf or not self.records.preloader.is_needed:
            return 0.0
        return (
            seconds
            * rate
            / (SLOW_DISK_SHARE_BEHIND if self.schedule.is_behind else SLOW_DISK_SHARE)
        )

    async def _verify_next(self) -> int:
        """Verify the next item or page and advance the cursor. Return the bytes to charge."""
        phase = self._position.part
        if phase in (RECORDS, HELD):
            return await self._verify_rows(TABLES[phase - RECORDS])
        if phase == TREES:
            return await self._verify_trees()
        if phase == BODIES:
            return await self._delete_orphaned_bodies()
        return await (
            self._verify_table(TABLE_OF[phase]) if phase in TABLE_OF else self._verify_chunk()
        )

    def _advance_cursor(self, key: bytes | None, bucket_id: bytes = b"") -> None:
        """Move the cursor within its phase, or to the next phase if `key` is None."""
        phase = self._position.part + (key is None)
        self._position = ScrubPosition(phase, bucket_id, key or b"") if phase <= TREES else START

    async def _verify_rows(self, table: str) -> int:
        # Rows of deleted buckets are left to `PurgedBucketCleaner`.
        bucket_ids = sorted(self.records.buckets.by_id)
        bucket_id = next(
            (candidate for candidate in bucket_ids if candidate >= self._position.bucket_id), None
        )
        if bucket_id is None:
            self._advance_cursor(None)
            if table == TABLES[-1]:  # No record has matched the remaining hints.
                await self._repair_hints(dict.fromkeys(self._bad_hints))
            return READ_BYTES_MIN
        after = self._position.key if bucket_id == self._position.bucket_id else b""
        records = self.records
        rows = await read_from_device(
            records, partial(_verify_records, records, table, bucket_id, after)
        )
        if not rows.is_full:
            self._advance_cursor(b"", bucket_id + b"\x00")
        else:
            self._advance_cursor(rows.keys[-1], bucket_id)
        self.metrics.items_verified(len(rows.keys) - len(rows.corrupt))
        for key in rows.corrupt:
            self.corruption_repair.record_corrupt(bucket_id, key)
        for key in rows.uncounted:
            await self._repair.restore_references(bucket_id, key)
        for key in rows.without_outline:
            with suppress(StorageFull):  # The next pass tries again.
                await self._repair.add_row_summary(table, bucket_id, key)
        if self._bad_hints:
            await self._repair_hints({hints.row_suffix(bucket_id, key): key for key in rows.keys})
        return max(rows.size, READ_BYTES_MIN)

    async def _repair_hints(self, keys: dict[bytes, bytes | None]) -> None:
        """Repair the corrupt hints with these tails. Those whose key is None are deleted."""
        if keys_by_row := {
            row: keys[tail] for tail in keys for row in self._bad_hints.pop(tail, [])
        }:
            await self.records.submit(partial(hints.repair_hints, keys_by_row), frees_space=True)

    async def _delete_orphaned_bodies(self) -> int:
        """Delete a page of orphaned bodies, which corrupt records can leave behind."""
        records = self.records
        after = self._position.key
        body_rows, orphans = await records.preloader.call(
            partial(_find_orphaned_bodies, records, after)
        )
        self._advance_cursor(body_rows[-1] if len(body_rows) == ROWS_MAX else None)
        # A misread key makes a body look orphaned, and its record corrupt.
        if orphans and not self.corruption_repair.has_corrupt_records:
            log.info("Deleting {n} small bodies that no record refers to", n=len(orphans))
            await self._repair.delete_orphaned_bodies(orphans)
        return ROWS_MAX * ROW_BYTES

    async def _verify_table(self, table: str) -> int:
        page = await check_table(self.corruption_repair, table, self._position.key)
        if table == hints.HINTS:
            if not self._position.key:  # A new pass begins.
                self._bad_hints = {}
            for row in page.corrupt[: max(HINTS_MAX - len(self._bad_hints), 0)]:
                self._bad_hints.setdefault(hints.suffix_of(row), []).append(row)
        self._advance_cursor(page.next_start)
        return max(page.size, READ_BYTES_MIN)

    async def _verify_trees(self) -> int:
        page = await check_leaves(self.records, int.from_bytes(self._position.key))
        self._advance_cursor(page.next_leaf.to_bytes(4) if page.next_leaf else None)
        return max(READ_BYTES_MIN, NAME_BYTES * len(page.entries))

    async def _verify_chunk(self) -> int:
        digest = next(self.records.engine.view().keys("refs", self._position.key + b"\x00"), None)
        size = 0
        if digest is not None:
            try:
                size = len(await self.records.chunks.read(digest))
                self.metrics.items_verified(1)
            except StorageFault as error:
                self.corruption_repair.chunk_corrupt(digest, error)
        self._advance_cursor(digest)
        return max(size, READ_BYTES_MIN)


@attrs.define
class _PageScrubResult:
    """The result of verifying a page of records."""

    keys: list[bytes] = attrs.Factory(list)
    corrupt: list[bytes] = attrs.Factory(list)

    uncounted: list[bytes] = attrs.Factory(list)
    """Keys with a chunk whose reference count is missing."""

    without_outline: list[bytes] = attrs.Factory(list)
    """Keys of long rows that are stored without a summary."""

    size: int = 0

    @property
    def is_full(self) -> bool:
        return len(self.keys) >= ROWS_MAX or self.size >= ROWS_BYTES


def _verify_records(
    records: RecordStore, table: str, bucket_id: bytes, after: bytes, view: View
) -> _PageScrubResult:
    """Verify the next records of a bucket, including their bodies. Thread-safe."""
    cached_view = records.engine.view()
    page = _PageScrubResult()
    for key, data in row_keys.walk_keys(view, table, bucket_id, after + b"\x00" if after else b""):
        row = row_keys.row_key(bucket_id, key)
        stored_row = record_rows.decode_stored(table, row, data)
        pages_before = count_page_faults()
        stored_row = record_rows.check_bodies(view, table, bucket_id, key, stored_row)
        if count_page_faults() > pages_before:
            _evict_bodies(
                records,
                [body_row for body_row, _ in bodies.list_body_rows(table, row, stored_row.record)],
            )
        page.keys.append(key)
        if stored_row.is_corrupt:
            page.corrupt.append(key)
        elif not all(
            chunk_references.count_references(cached_view, digest)
            for digest in stored_row.record.chunk_digests()
        ):
            page.uncounted.append(key)
        elif needs_row_summary(stored_row.record) and not RECORD_ROWS[table].read_summary(
            row, data
        ):
            page.without_outline.append(key)
        page.size += (
            len(key) + len(data) + sum(v.size for v in stored_row.record.versions if v.stripped)
        )
        if page.is_full:
            break
    return page


def _find_orphaned_bodies(records: RecordStore, after: bytes) -> tuple[list[bytes], list[bytes]]:
    """Return the next body row keys, and the orphans among them. Thread-safe."""
    view = records.engine.view()
    pages_before = count_page_faults()
    body_rows = list(islice(view.keys(bodies.BODIES, after + b"\x00"), ROWS_MAX))
    if count_page_faults() > pages_before:
        _evict_bodies(records, body_rows)
    return body_rows, [
        body_row for body_row in body_rows if not bodies.is_referenced(view, body_row)
    ]


def _evict_bodies(records: RecordStore, body_rows: Sequence[bytes]) -> None:
    """Evict bodies that only the scrub has read, to preserve the page cache for clients."""
    for body_row in body_rows:
        records.engine.evict_value(bodies.BODIES, body_row)
