"""Retains the tombstones of replicated deletes, so that a delayed write cannot undo them."""

import attrs

from dynamo.config.schema import KEEP_S
from dynamo.features.feed.rules.replica_states import is_deleted_since
from dynamo.features.feed.rules.subscriptions import has_feed_consumers
from dynamo.features.mirrors.rules.offers import COPIED
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.bucket_table import BucketTable


@attrs.frozen
class MirrorTombstonePolicy:
    buckets: BucketTable

    def needs_tombstone(self, bucket_id: bytes, key: bytes, tombstone: Record, now_ms: int) -> bool:
        """Return True for a recent replicated delete, unless the change feed already retains it."""
        bucket = self.buckets.by_id.get(bucket_id)
        is_copied = any(text_of(version.notes, COPIED) for version in tombstone.versions)
        if not is_copied or (bucket and has_feed_consumers(bucket.properties, now_ms)):
            return False
        return is_deleted_since(key, tombstone, now_ms - int(KEEP_S * 1000))
