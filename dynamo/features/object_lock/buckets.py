"""A bucket whose files can be locked is deleted only if it is empty."""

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
    """The coordinator's `DeletionCheck`."""

    def refusal(self, bucket: Bucket) -> BucketLocked | None:
        return BucketLocked(bucket.name) if can_lock(bucket.properties) else None
