"""Enforces bucket quotas (`max_bytes`) through the coordinator's `QuotaCheck` extension point.

The kernel's usage totals can be a few seconds old, so a bucket may slightly exceed its quota.
"""

from __future__ import annotations

import attrs

from dynamo.errors import CallersFault
from dynamo.kernel.coordinator.buckets.bucket_totals import BucketTotalsCollector
from dynamo.kernel.coordinator.extension_points import CurrentFileReader
from dynamo.kernel.coordinator.requests import Attempt, RequestOptions
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import keeps_versions


class BucketFull(CallersFault):
    """The write would exceed the bucket's quota (`max_bytes`)."""

    code = "bucket_full"
    http_status = 507

    def __init__(self, bucket: str, max_bytes: int) -> None:
        super().__init__(
            f"This file would exceed the quota of bucket {bucket!r} ({max_bytes} bytes)."
        )


@attrs.frozen
class QuotaChecker:
    totals: BucketTotalsCollector

    async def require_capacity(
        self, files: CurrentFileReader, bucket: Bucket, key: str, size: int, attempt: Attempt | None
    ) -> None:
        """Raise `BucketFull` if a write would exceed the quota, net of the file it replaces."""
        excess_size = await bytes_over_quota(self.totals, bucket, size)
        if excess_size <= 0:
            return
        record = (await files.get(bucket.name, key, options=RequestOptions())).record
        if attempt is not None and record.has_write(attempt.write):
            return  # An earlier attempt stored the file, so it is already counted.
        replaced_versions = () if keeps_versions(bucket.properties, key) else record.siblings()
        if excess_size > sum(version.size for version in replaced_versions):
            raise BucketFull(bucket.name, bucket.properties.max_bytes or 0)


async def bytes_over_quota(totals: BucketTotalsCollector, bucket: Bucket, added_bytes: int) -> int:
    """Return how far `added_bytes` would put a bucket over its quota: 0 or less if they fit."""
    max_bytes = bucket.properties.max_bytes
    if max_bytes is None:
        return 0
    total = (await totals.count([bucket])).get(bucket.name)
    return added_bytes - max_bytes + (0 if total is None else total.bytes)
