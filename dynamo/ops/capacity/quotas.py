"""Orders buckets by the share of their quota that they use."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from dynamo.kernel.coordinator.buckets.bucket_totals import BucketTotal
from dynamo.kernel.model.bucket import Bucket
from dynamo.text.quotas import percent_used


class QuotaUse(NamedTuple):
    """A bucket with a quota, and its size by the members' counters."""

    bucket: Bucket
    used_bytes: int
    max_bytes: int


def rank_by_quota(buckets: Iterable[Bucket], totals: Mapping[str, BucketTotal]) -> list[QuotaUse]:
    """Return the buckets that have a quota and a total, the fullest first."""
    uses = (
        QuotaUse(bucket, totals[bucket.name].bytes, bucket.properties.max_bytes)
        for bucket in buckets
        if bucket.properties.max_bytes is not None and bucket.name in totals
    )
    return sorted(uses, key=lambda u: (-percent_used(u.used_bytes, u.max_bytes), u.bucket.name))
