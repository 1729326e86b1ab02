"""Retention of change log entries, and of the tombstones that feed consumers need."""

import attrs

from dynamo.features.feed.rules.replica_states import is_deleted_since
from dynamo.features.feed.rules.subscriptions import has_feed_consumers, subscribed_until_ms
from dynamo.features.feed.storage import logs
from dynamo.kernel.background.task import Task
from dynamo.kernel.membership.cluster_clock import AgreedClock
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.records.record_store import RecordStore

IDLE_MAX_S = 60.0
"""Maximum interval between checks for expired log entries."""


@attrs.define(eq=False, repr=False)
class LogTrimmer(Task):
    """Deletes expired entries and unused logs. Also the feed's `TombstoneKeeper`."""

    name = "feeds"

    records: RecordStore
    keep_ms: int
    clock: AgreedClock

    def __attrs_post_init__(self) -> None:
        self.idle_s = min(IDLE_MAX_S, self.keep_ms / 4000)

    def needs_tombstone(self, bucket_id: bytes, key: bytes, tombstone: Record, now_ms: int) -> bool:
        """Return True if a consumer's full scan of a new member may still need this tombstone."""
        bucket = self.records.buckets.by_id.get(bucket_id)
        if bucket is None or not has_feed_consumers(bucket.properties, now_ms):
            return False
        return is_deleted_since(key, tombstone, now_ms - self.keep_ms)

    async def step(self) -> bool:
        """Delete a batch of expired rows. Return True if there may be more."""
        rows = self._expired_rows(self.records.engine.view())
        if rows:
            await self.records.submit(lambda txn, _: logs.drop_rows(txn, rows), frees_space=True)
        return bool(rows)

    def _expired_rows(self, view: View) -> list[bytes]:
        now_ms = self.clock.wall_ms()
        rows = list[bytes]()
        for bucket_id in logs.logged_buckets(view):
            if self._is_log_unused(bucket_id, now_ms):
                rows += logs.next_rows_to_drop(view, bucket_id)
            else:
                rows += logs.old_rows(view, bucket_id, now_ms - self.keep_ms)
            if len(rows) >= logs.DROPPED_MAX:
                break
        return rows

    def _is_log_unused(self, bucket_id: bytes, now_ms: int) -> bool:
        bucket = self.records.buckets.by_id.get(bucket_id)
        if bucket is None:
            return bucket_id in self.records.buckets.purged
        # The first read may arrive before the subscription in the bucket configuration.
        had_reader = subscribed_until_ms(bucket.properties) > 0
        return had_reader and not has_feed_consumers(bucket.properties, now_ms)
