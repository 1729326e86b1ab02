"""Frees the records and chunks of deleted buckets."""

from collections import deque
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import attrs

from dynamo.errors import DynamoError
from dynamo.kernel.background.task import Task
from dynamo.kernel.events import purged_bucket_set_aside
from dynamo.kernel.handover.gate import HeldForSnapshots
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.isolated_writes import CLOCK_SKEW_MS, has_isolated_write
from dynamo.kernel.repair.bucket_expiry import RetainedBucketPurger
from dynamo.kernel.repair.isolated_files import IsolatedFiles
from dynamo.kernel.repair.stale_purges import StalePurgeGuard
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.storage.records import set_aside
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.hooks import RecordChange
from dynamo.kernel.storage.records.purge import purge_bucket_records
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.log import make_logger

SCANNED = b"scanned:"
"""Prefix of the `meta` rows that spare a restart the rescan of a large retained bucket."""

log = make_logger()


class DeletedBucket(NamedTuple):
    """A deleted generation of a bucket that may still have records on this node."""

    name: str
    bucket_id: bytes
    barrier: int
    """A `WorkInFlight` barrier. Requests that began before it may still write to the bucket."""

    generation: int
    """The retained generation, which is only scanned for isolated files, or 0 once purged."""

    is_scanned: bool = False
    """True if its files have moved, and only a hold for snapshots keeps it."""

    @property
    def is_purged(self) -> bool:
        return not self.generation


@attrs.define(eq=False, repr=False)
class PurgedBucketCleaner(Task):
    """Deletes the records of purged buckets, a few hundred per step.

    A recreated bucket is a new generation with its own id. Files that belong to it are first moved
    there or set aside (`IsolatedFiles`). If that fails, the old generation goes to the back of the
    queue. If the purge predates a restore, the files are set aside (`StalePurgeGuard`).
    """

    name = "reaper"
    idle_s = 2.0

    records: RecordStore
    isolated: IsolatedFiles
    expiry: RetainedBucketPurger
    guard: StalePurgeGuard
    freed: int = 0
    _queued_generations: dict[bytes, int] = attrs.field(factory=dict)
    """For each bucket id that was queued, its retained generation, or 0 if it is purged."""

    _queue: deque[DeletedBucket] = attrs.field(factory=deque)
    _scan_cursor: bytes | None = b""
    """The scan cursor in the first bucket of `_queue`, or None if its scan is complete."""

    _postponed_count: int = 0
    """The number of consecutive generations that were postponed."""

    _failures: dict[bytes, tuple[bytes, str]] = attrs.field(factory=dict)
    """By bucket id, where and why a search failed, until a later one has passed that key."""

    _changed_ids: set[bytes] = attrs.field(factory=set)
    """The retained buckets that have received an isolated write since their scan was queued."""

    def __attrs_post_init__(self) -> None:
        self.records.hooks.append(self)

    def before_commit(self, txn: Transaction, changes: Sequence[tuple[RecordChange, bool]]) -> None:
        """Forget the scans that an isolated write outdates, so that a restart repeats them."""
        for bucket_id in self._select_changed_ids(change for change, _ in changes):
            txn.delete("meta", SCANNED + bucket_id)

    def after_commit(self, changes: Sequence[RecordChange]) -> None:
        """Scan a retained bucket again once a hint has brought an isolated write.

        At the purge, the file would be set aside long after the operator has restored its other
        replicas, and nothing would tell any more that a client has deleted it since.
        """
        self._changed_ids |= self._select_changed_ids(changes)

    def _select_changed_ids(self, changes: Iterable[RecordChange]) -> set[bytes]:
        retained = self.records.buckets.retained
        return {
            bucket_id
            for bucket_id, _, _, record in (changes if retained else ())
            if bucket_id in retained and has_isolated_write(record)
        }

    def failure_reason(self) -> str:
        return next((reason for _, reason in self._failures.values()), self.expiry.failure_reason)

    def progress(self) -> tuple[int, int]:
        """Return the numbers of freed and remaining bucket generations."""
        return self.freed, sum(bucket.is_purged for bucket in self._queue)

    async def step(self) -> bool:
        return await self._clean_next() or await self.expiry.step()

    async def _clean_next(self) -> bool:
        if not self._queue or self.guard.is_undecided:
            await self.guard.update()
        if not self._queue:
            self._find_deleted()
        if not self._queue or not self.records.in_flight.has_passed(self._queue[0].barrier):
            return False
        bucket = self._queue[0]
        if bucket.is_purged and self.guard.is_undecided:
            return False
        if self._scan_cursor is not None and not bucket.is_scanned:
            return await self._move_isolated_files(bucket)
        if not bucket.is_purged or bucket.bucket_id not in self.records.buckets.purged:
            self._advance_queue()
            return True
        return await self._free_batch(bucket)

    async def _free_batch(self, bucket: DeletedBucket) -> bool:
        """Free or set aside some records of a purged bucket. Return True if work remains."""
        try:
            receipt = self.isolated.gate.release_bucket(bucket.bucket_id)
        except HeldForSnapshots as error:
            self._failures[bucket.bucket_id] = b"", str(error)
            self._queue[0] = bucket._replace(is_scanned=True)
            return self._postpone()
        self._failures.pop(bucket.bucket_id, None)
        view = self.isolated.view
        emptied_ms = self.records.buckets.get(bucket.name).last_emptied_at_ms
        peers = [member.name for member in view.ring.members if member.name != view.name]
        since_stamp = (emptied_ms + CLOCK_SKEW_MS) << LOGICAL_BITS
        aside_name = bucket.name if self.guard.is_stale(bucket.bucket_id) else ""
        if await purge_bucket_records(
            self.records, receipt, since_stamp=since_stamp, other_nodes=peers, aside_name=aside_name
        ):
            self.expiry.shortage.reset()
        elif not await self.isolated.forget_stranded(bucket.bucket_id):
            row = SCANNED + bucket.bucket_id
            if self.records.engine.view().get("meta", row) is not None:
                await self.records.submit(lambda txn, _: txn.delete("meta", row), frees_space=True)
            if aside_name and set_aside.has_files(self.records.engine.view(), bucket.bucket_id):
                self.expiry.buckets.notify(purged_bucket_set_aside(bucket.name, view.name))
            await self.records.buckets.mark_cleanup_done(bucket.bucket_id)
            self._advance_queue()
            self.freed += 1
        return True

    def _advance_queue(self) -> None:
        self._queue.popleft()
        self._scan_cursor = b""
        self._postponed_count = 0

    async def _move_isolated_files(self, bucket: DeletedBucket) -> bool:
        """Move a batch of isolated files to the current bucket. Return True if work remains."""
        with self.records.in_flight.track():
            try:
                cursor = self._scan_cursor or b""
                self._scan_cursor = await self.isolated.rescue_batch(bucket.bucket_id, cursor, self)
                failed_at, _ = self._failures.get(bucket.bucket_id, (b"", ""))
                if self._scan_cursor is None or self._scan_cursor > failed_at:
                    self._failures.pop(bucket.bucket_id, None)
                if cursor and self._scan_cursor is None and not bucket.is_purged:
                    await self._record_scan(bucket)
                return True
            except DynamoError as error:
                reason = f"Files of the deleted bucket {bucket.name!r} cannot be moved: {error}"
                self._failures[bucket.bucket_id] = cursor, reason
                log.debug(
                    "The deleted bucket {name} is kept for now, because it has files that belong "
                    "to the new one: {why}",
                    name=bucket.name,
                    why=error,
                )
        return self._postpone()

    async def _record_scan(self, bucket: DeletedBucket) -> None:
        """Spare a restart the scan, unless an isolated write may have arrived behind its cursor."""

        def job(txn: Transaction, effects: CommitEffects) -> None:
            if bucket.bucket_id not in self._changed_ids:
                write_fact(txn, SCANNED + bucket.bucket_id, b"%d" % bucket.generation)

        await self.records.submit(job, frees_space=True)

    def _postpone(self) -> bool:
        """Move the first generation to the back. Return True if another has yet to be tried."""
        self._queue.rotate(-1)
        self._scan_cursor = b""
        self._postponed_count += 1
        if self._postponed_count < len(self._queue):
            return True
        self._postponed_count = 0
        self._find_deleted()  # A postponed generation must not block later purges.
        return False

    def _find_deleted(self) -> None:
        table = self.records.buckets
        barrier = 0
        self._queued_generations = {
            bucket_id: generation
            for bucket_id, generation in self._queued_generations.items()
            if bucket_id in table.purged.uncleaned or bucket_id in table.retained
        }
        candidates = [(bucket_id, name, 0) for bucket_id, name in table.purged.uncleaned.items()]
        candidates += [
            (bucket_id, retained.bucket.name, retained.generation)
            for bucket_id, retained in table.retained.items()
        ]
        for bucket_id, name, generation in candidates:
            has_changed = generation > 0 and bucket_id in self._changed_ids
            if has_changed or self._queued_generations.get(bucket_id) != generation:
                self._queued_generations[bucket_id] = generation
                scanned_generation = read_optional_fact(
                    self.records.engine.view(), SCANNED + bucket_id
                )
                if scanned_generation == b"%d" % generation and not has_changed:
                    continue
                barrier = barrier or self.records.in_flight.advance_epoch()
                self._queue.append(DeletedBucket(name, bucket_id, barrier, generation))
        self._changed_ids.clear()
