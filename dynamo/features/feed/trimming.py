"""Deletes the entries that no reader may ask for any more."""

from __future__ import annotations

from collections.abc import Callable

import attrs

from dynamo.features.feed.rules.listening import is_listened, listened_until_ms
from dynamo.features.feed.storage import logs
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.records.record_store import RecordStore


@attrs.define(eq=False)
class LogTrimming:
    """The background task that deletes old entries, and the logs that nobody listens to."""

    records: RecordStore
    buckets: BucketTable
    keep_ms: int
    wall_ms: Callable[[], int]

    async def step(self) -> bool:
        """Delete some rows. Return True if there were any, because then there may be more."""
        rows = self._unwanted(self.records.engine.view())
        if rows:
            await self.records.submit(lambda txn, _: logs.drop_rows(txn, rows), frees_space=True)
        return bool(rows)

    def _unwanted(self, view: View) -> list[bytes]:
        now_ms, rows = self.wall_ms(), list[bytes]()
        for bucket_id in logs.logged_buckets(view):
            if self._has_ended(bucket_id, now_ms):
                rows += logs.all_rows(view, bucket_id)
            else:
                rows += logs.old_rows(view, bucket_id, now_ms - self.keep_ms)
            if len(rows) >= logs.DROPPED_MAX:
                break
        return rows

    def _has_ended(self, bucket_id: bytes, now_ms: int) -> bool:
        bucket = self.buckets.by_id.get(bucket_id)
        if bucket is None:
            return bucket_id in self.buckets.gone
        # A reader may have come before the news that somebody listens.
        had_reader = listened_until_ms(bucket.properties) > 0
        return had_reader and not is_listened(bucket.properties, now_ms)
