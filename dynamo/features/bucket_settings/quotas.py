"""Enforces bucket quotas (`max_bytes`) through the coordinator's `QuotaCheck` extension point.

The kernel's usage totals can be a few seconds old, so a bucket may slightly exceed its quota. No
write is refused on an estimate: a scan must confirm it, or else the lower bound of the size counts.
"""

from dynamo.errors import CallersFault
from dynamo.features.bucket_settings.usage import BucketUsageMeter
from dynamo.kernel.coordinator.extension_points import CurrentFileReader
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.requests import Attempt, RequestOptions
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import has_versions, keeps_versions
from dynamo.text.bucket_kinds import format_bucket_set
from dynamo.text.commands import format_bucket_command
from dynamo.text.phrases import format_size

SMALL_BUCKET_FILES = 1000
"""Up to this many files, a scan is cheap, and a single file can make an estimate far too low."""


class BucketFull(CallersFault):
    """The write would exceed the bucket's quota (`max_bytes`)."""

    code = "bucket_full"
    http_status = 507

    def __init__(self, bucket: Bucket) -> None:
        """The message has no usage, because a key that may write need not be allowed to list."""
        name = bucket.name
        super().__init__(
            f"This file would exceed the quota of bucket {name!r} "
            f"({format_size(bucket.properties.max_bytes or 0)})."
        )
        also_counted = "Unfinished uploads"
        if has_versions(bucket.properties):
            also_counted = "Old versions and unfinished uploads"
        self.advice = (
            f"{also_counted} count too. `{format_bucket_command('du --versions', name)}` shows "
            f"what to delete, and `{format_bucket_set(name, '--max SIZE')}` raises the quota."
        )


class QuotaChecker:
    def __init__(self, replicas: Replicas) -> None:
        self._totals = replicas.totals
        self._meter = BucketUsageMeter(replicas)

    async def require_capacity(
        self, files: CurrentFileReader, bucket: Bucket, key: str, size: int, attempt: Attempt | None
    ) -> None:
        """Raise `BucketFull` if a write would exceed the quota, net of the file it replaces."""
        excess_size = await self.bytes_over_quota(bucket, size)
        if excess_size <= 0:
            return
        record = (await files.get(bucket.name, key, options=RequestOptions(brief=True))).record
        if attempt is not None and record.has_write(attempt.write):
            return  # An earlier attempt stored the file, so it is already counted.
        replaced_versions = () if keeps_versions(bucket.properties, key) else record.siblings()
        if excess_size > sum(version.size for version in replaced_versions):
            raise BucketFull(bucket)

    async def bytes_over_quota(self, bucket: Bucket, added_bytes: int) -> int:
        """Return how far `added_bytes` would put a bucket over its quota: 0 or less if they fit."""
        if bucket.properties.max_bytes is None:
            return 0
        allowed_bytes = bucket.properties.max_bytes - added_bytes
        files, size = await self._totals.bound_usage(bucket)
        is_small = files.estimate <= SMALL_BUCKET_FILES
        if (size.upper if is_small else size.estimate) <= allowed_bytes:
            return size.estimate - allowed_bytes
        # Even complete counters are too high while former owners still have their replicas.
        if is_small or size.lower < size.upper:
            measured_bytes = await self._meter.measure(bucket, size.replicated)
            if measured_bytes is not None:
                return max(measured_bytes, 0 if is_small else size.lower) - allowed_bytes
        return size.lower - allowed_bytes

    async def measure_usage(self, bucket: Bucket, threshold_bytes: int) -> tuple[int, bool]:
        """Return the bytes that count toward a bucket's quota, and whether that figure is exact.

        Unlike a refusal, this never scans a large bucket. That would burden a degraded cluster
        whenever somebody looks at its status.
        """
        files, size = await self._totals.bound_usage(bucket)
        if files.estimate <= SMALL_BUCKET_FILES and size.upper >= threshold_bytes:
            measured_bytes = await self._meter.measure(bucket, size.replicated)
            if measured_bytes is not None:
                return measured_bytes, True
        return size.estimate, size.lower == size.upper
