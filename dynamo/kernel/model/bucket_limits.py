"""The limits for buckets, their settings and their rights.

Every member keeps the states of all buckets and rights in memory. Deleted ones do not count.
Otherwise a cluster that has deleted many buckets could make no more.
"""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from dynamo.errors import SettingsFull, TooManyBuckets
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import bucket_id_of_right

STATE_BYTES = 1000
"""Memory that a state takes without its texts, measured with CPython 3.12."""


def size_of(state: Bucket) -> int:
    """Return about how many bytes of memory the state of a bucket or right takes, 0 if deleted."""
    if state.deleted:
        return 0
    texts = sum(len(each.name) + len(each.text.encode()) for each in state.properties.documents)
    return STATE_BYTES + 2 * len(state.name.encode()) + texts


def bucket_id_of(state: Bucket) -> bytes | None:
    """Return the id of a bucket, or of the bucket that a right is for. Other entries have none."""
    return bucket_id_of_right(state.name) if state.is_entry else state.bucket_id


@attrs.frozen(kw_only=True)
class BucketLimits:
    """The limits for all buckets together, and for those of one access key."""

    buckets: int
    """Buckets of the cluster."""

    buckets_per_key: int
    """Buckets that one access key may own."""

    settings_bytes: int
    """Memory for all buckets with their settings and rights."""

    key_share: float
    """The part of `settings_bytes` that the buckets of one access key may take."""

    def require_room(
        self, buckets: Mapping[bytes, Bucket], sizes: Mapping[bytes, int], old: Bucket, new: Bucket
    ) -> None:
        """Raise `TooManyBuckets` or `SettingsFull` if `new` may not take the place of `old`.

        `buckets` are those that exist, by bucket id. `sizes` has the memory that each of them takes
        with its rights.
        """
        owner, more = new.properties.owner, size_of(new) - size_of(old)
        if new.is_entry:
            bucket = buckets.get(bucket_id_of(new) or b"")
            if bucket is None:
                return  # This is an access key, or a right in a bucket that is still deleted.
            owner = bucket.properties.owner
        owned = [each for each, bucket in buckets.items() if bucket.properties.owner == owner]
        if not new.is_entry and not old.is_there:
            self._require_few(len(buckets), len(owned) if owner else 0)
        if more <= 0:
            return
        share = self.settings_bytes * self.key_share
        if owner and sum(sizes[each] for each in owned) + more > share:
            raise SettingsFull(f"of access key {owner!r}")
        if sum(sizes[each] for each in buckets) + more > self.settings_bytes:
            raise SettingsFull("of the cluster")

    def _require_few(self, total: int, owned: int) -> None:
        """Raise `TooManyBuckets` if there are too many for one more."""
        if owned >= self.buckets_per_key:
            raise TooManyBuckets("This access key owns", self.buckets_per_key, "buckets_per_key")
        if total >= self.buckets:
            raise TooManyBuckets("The cluster has", self.buckets, "buckets")
