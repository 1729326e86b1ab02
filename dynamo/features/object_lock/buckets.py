"""Prevents the deletion of a non-empty bucket that has object lock enabled."""

from __future__ import annotations

from dynamo.errors import CallersFault
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import supports_object_lock


class BucketLocked(CallersFault):
    code = "bucket_locked"
    http_status = 409

    def __init__(self, bucket: str) -> None:
        super().__init__(
            f"The bucket {bucket!r} has object lock, so it must be empty to be deleted. First "
            "delete all its versions through S3, once their locks allow it."
        )
        self.bucket = bucket


class LockedBucketGuard:
    """Implements the coordinator's `BucketDeletionGuard` extension point."""

    def refusal(self, bucket: Bucket) -> BucketLocked | None:
        return BucketLocked(bucket.name) if supports_object_lock(bucket.properties) else None
