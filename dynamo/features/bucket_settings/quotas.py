"""The check whether a file fits into its bucket.

The size of the bucket may be some seconds old, so it can exceed its limit a little.
"""

from __future__ import annotations

import attrs

from dynamo.errors import CallersFault
from dynamo.kernel.coordinator.buckets.bucket_totals import BucketTotals
from dynamo.kernel.coordinator.extension_points import CurrentFiles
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
class Quotas:
    """The `QuotaCheck` of a node."""

    totals: BucketTotals

    async def require_room(
        self, files: CurrentFiles, bucket: Bucket, key: str, size: int, attempt: Attempt | None
    ) -> None:
        """Raise `BucketFull` if a file of `size` bytes does not fit. It may replace another."""
        too_many = await excess(self.totals, bucket, size)
        if too_many <= 0:
            return
        there = (await files.get(bucket.name, key, options=RequestOptions())).record
        if attempt is not None and there.has_write(attempt.write):
            return  # An earlier try has stored the file, so it is counted already.
        replaced = () if keeps_versions(bucket.properties, key) else there.siblings()
        if too_many > sum(version.size for version in replaced):
            raise BucketFull(bucket.name, bucket.properties.max_bytes or 0)


async def excess(totals: BucketTotals, bucket: Bucket, more: int) -> int:
    """Return by how many bytes a bucket would exceed its limit with `more` bytes.

    The result is 0 or less if they fit.
    """
    most = bucket.properties.max_bytes
    if most is None:
        return 0
    total = (await totals.of([bucket])).get(bucket.name)
    return more - most + (0 if total is None else total.bytes)
