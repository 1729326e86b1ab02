"""Prevents the deletion of a non-empty bucket that has object lock enabled."""

from __future__ import annotations

from dynamo.errors import CallersFault
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import can_lock


class BucketLocked(CallersFault):
    code = "bucket_locked"
    http_status = 409

    def __init__(self, bucket: str) -> None:
        super().__init__(
            f"The bucket {bucket!r} has object lock, so it must be empty to be deleted. First "
            "delete all its versions through S3, once their locks allow it."
        )
        self.bucket = bucket


class BucketLocks:
    """Implements the coordinator's `DeletionCheck` extension point."""

    def refusal(self, bucket: Bucket) -> BucketLocked | None:
        return BucketLocked(bucket.name) if can_lock(bucket.properties) else None
