"""Limits on the number of buckets, and on the memory for their configuration and permissions.

Deleted entries do not count; otherwise past deletions would eventually block new buckets.
"""

from collections.abc import Mapping

import attrs

from dynamo.errors import SettingsFull, TooLarge, TooManyBuckets
from dynamo.kernel.model.bucket import DOCUMENTS_BYTES_MAX, Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import bucket_id_of_permission

STATE_BYTES = 1000
"""Fixed memory overhead of one bucket table entry, measured with CPython 3.12."""


def estimate_entry_size(state: Bucket) -> int:
    """Estimate the memory used by a bucket's or permission's entry; 0 if it is deleted."""
    if state.deleted:
        return 0
    document_bytes = sum(
        len(document.name) + len(document.text.encode()) for document in state.properties.documents
    )
    return STATE_BYTES + 2 * len(state.name.encode()) + document_bytes


def check_configuration_size(properties: BucketProperties) -> None:
    """Raise `TooLarge` if a bucket's configuration exceeds `DOCUMENTS_BYTES_MAX`."""
    if sum(len(document.text.encode()) for document in properties.documents) > DOCUMENTS_BYTES_MAX:
        raise TooLarge("configuration of the bucket", DOCUMENTS_BYTES_MAX)


def bucket_id_of(state: Bucket) -> bytes | None:
    """Return a bucket's id, or for a permission entry its bucket's id. None for other entries."""
    return bucket_id_of_permission(state.name) if state.is_system_entry else state.bucket_id


@attrs.frozen(kw_only=True)
class BucketLimits:
    """The limits for all buckets together, and for those of one access key."""

    buckets: int

    buckets_per_key: int

    settings_bytes: int
    """Memory budget for all buckets' configuration and permissions."""

    key_share: float
    """Fraction of `settings_bytes` available to the buckets of one access key."""

    def require_capacity(
        self, buckets: Mapping[bytes, Bucket], sizes: Mapping[bytes, int], old: Bucket, new: Bucket
    ) -> None:
        """Raise `TooManyBuckets` or `SettingsFull` if replacing `old` by `new` exceeds a limit.

        `buckets` and `sizes` give the existing buckets and their memory use, by bucket id.
        """
        owner = new.properties.owner
        growth_bytes = estimate_entry_size(new) - estimate_entry_size(old)
        if new.is_system_entry:
            bucket = buckets.get(bucket_id_of(new) or b"")
            if bucket is None:
                return  # An access key, or a permission for a bucket that is still deleted.
            owner = bucket.properties.owner
        owned_ids = [
            bucket_id
            for bucket_id, bucket in (buckets.items() if owner else ())
            if bucket.properties.owner == owner
        ]
        if not new.is_system_entry and not old.exists:
            self._require_bucket_count(len(buckets), len(owned_ids))
        if growth_bytes <= 0:
            return
        key_budget_bytes = self.settings_bytes * self.key_share
        if (
            owner
            and sum(sizes[bucket_id] for bucket_id in owned_ids) + growth_bytes > key_budget_bytes
        ):
            raise SettingsFull(f"of access key {owner!r}")
        limit_bytes = self.settings_bytes - growth_bytes
        # The first sum is far cheaper, but includes the permissions of deleted buckets.
        if sum(sizes.values()) > limit_bytes and sum(map(sizes.__getitem__, buckets)) > limit_bytes:
            raise SettingsFull("of the cluster")

    def _require_bucket_count(self, total: int, owned_count: int) -> None:
        """Raise `TooManyBuckets` if one more bucket would exceed a limit."""
        if owned_count >= self.buckets_per_key:
            raise TooManyBuckets("This access key owns", self.buckets_per_key, "buckets_per_key")
        if total >= self.buckets:
            raise TooManyBuckets("The cluster has", self.buckets, "buckets")
