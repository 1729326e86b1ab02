"""Serves `FindDeadRange` requests: how far a listing can skip without missing a local key.

Each request reads for a bounded time, and caches its result. The next one continues from there,
whichever node sends it.
"""

from collections.abc import Iterator
from itertools import groupby, islice

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.model.dead_keys import DeadRule, is_dead_file
from dynamo.kernel.model.folders import AFTER_COLOCATED, position_before
from dynamo.kernel.replica.page_reader import STEP_S
from dynamo.kernel.replica.read_dependencies import ReadDependencies
from dynamo.kernel.replica.scanning import LOAD_S
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.peer_messages import DeadRangeReply, FindDeadRange
from dynamo.runtime.steps import yield_to_reactor

BATCH_KEYS = 32
"""Files or records that are read between two checks of the clock and the cache."""

BATCHES_MAX = 128
SEARCH_S = 0.02
"""The time after which a request is answered, including the pauses between steps."""

FILE_RECORDS_MAX = 16
"""Records that are read of one file. If they do not prove it dead, it ends the range."""


@attrs.define(eq=False, repr=False)
class DeadRangeSearch:
    """The handler of `FindDeadRange` requests."""

    records: RecordStore
    read_dependencies: ReadDependencies
    clock: IReactorTime

    async def handle(self, op: FindDeadRange) -> DeadRangeReply:
        """Search in steps, or on a slow disk in a reader thread."""
        preloader = self.records.preloader
        # This comes first: a row that is read later can only be more complete.
        awaited_members = self.read_dependencies.members_awaited_for_listing(
            op.bucket_id, op.strict
        )
        if preloader.is_needed:
            position, is_done = await self._search_in_thread(op)
            # Otherwise the first key has just changed. Its record is now in the page cache.
            if is_done or position > op.after:
                return DeadRangeReply(position, is_done, awaited_members)
        deadline = preloader.seconds() + SEARCH_S
        batches = iter(range(BATCHES_MAX))
        position = op.after
        while True:
            position, is_done, is_paused = self._search_step(op, position, batches)
            if not is_paused or preloader.seconds() > deadline:
                return DeadRangeReply(position, is_done, awaited_members)
            await yield_to_reactor(self.clock)

    async def _search_in_thread(self, op: FindDeadRange) -> tuple[bytes, bool]:
        """Return how far the keys are dead, and whether the range ends there.

        The result ends before any key that a commit has changed meanwhile.
        """
        cache = self.records.dead_ranges
        preloader = self.records.preloader
        start = cache.skip(op.bucket_id, op.rule, op.after)

        def read() -> tuple[bytes, bool]:
            position = start
            is_done = False
            deadline = preloader.seconds() + LOAD_S
            for _ in range(BATCHES_MAX):
                position, is_done = self._read_batch(op, position)
                if is_done or preloader.seconds() > deadline:
                    break
            return position, is_done

        with cache.track_unchanged(op.bucket_id, op.rule, op.after, op.until) as unchanged:
            end, is_done = await preloader.call(read)
        for after, last_key in unchanged:
            cache.add(op.bucket_id, op.rule, after, min(last_key, end))
        position = min(unchanged.skip(op.after), end)
        return position, is_done and position == end

    def _search_step(
        self, op: FindDeadRange, after: bytes, batches: Iterator[int]
    ) -> tuple[bytes, bool, bool]:
        """Return how far the keys are dead, whether the range ends there, and if time ran out.

        Each step caches only its own range, because a commit may since have changed earlier ones.
        """
        cache = self.records.dead_ranges
        preloader = self.records.preloader
        started_at = preloader.seconds()
        position = after
        is_done = False
        is_paused = False
        for _ in batches:
            position, is_done = self._read_batch(op, cache.skip(op.bucket_id, op.rule, position))
            is_paused = not is_done and preloader.seconds() > started_at + STEP_S
            if is_done or is_paused:
                break
        preloader.record_read(started_at)
        cache.add(op.bucket_id, op.rule, after, position)
        return position, is_done, is_paused

    def _read_batch(self, op: FindDeadRange, after: bytes) -> tuple[bytes, bool]:
        """Return how far the next keys are dead, and whether the range ends there. Thread-safe."""
        check = self._check_records if op.rule is DeadRule.TOMBSTONE else self._check_files
        for count, (key, is_dead) in enumerate(check(op, after)):
            if key > op.until:
                break
            if not is_dead or count == BATCH_KEYS:
                return max(after, position_before(key)), not is_dead
        return op.until, True

    def _check_records(self, op: FindDeadRange, after: bytes) -> Iterator[tuple[bytes, bool]]:
        """Yield the key of each record, and whether it is dead. A corrupt record is not."""
        corrupt_keys: set[bytes] = set()
        for key, record in self.records.scan(op.bucket_id, after, b"", corrupt_keys):
            yield key, not (corrupt_keys or record.siblings())

    def _check_files(self, op: FindDeadRange, after: bytes) -> Iterator[tuple[bytes, bool]]:
        """Yield the key of each file, and whether it is dead. One with a corrupt record is not."""
        corrupt_keys: set[bytes] = set()
        view = self.records.engine.view_in_place()
        while True:
            scan = self.records.scan(op.bucket_id, after, b"", corrupt_keys, view)
            for file, group in groupby(scan, lambda entry: entry[0].partition(b"\0")[0]):
                records = list(islice(group, FILE_RECORDS_MAX))
                is_complete = len(records) < FILE_RECORDS_MAX
                is_decidable = is_complete or op.rule is DeadRule.MARKER_ON_TOP
                yield file, is_decidable and not corrupt_keys and is_dead_file(op.rule, records)
                if not is_complete:
                    after = file + AFTER_COLOCATED
                    break
            else:
                return
