"""A bucket whose files can be locked is deleted only if it is empty."""

from __future__ import annotations

from dynamo.errors import BucketLocked
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import can_lock


class BucketLocks:
    """The coordinator's `DeletionCheck`."""

    def refusal(self, bucket: Bucket) -> BucketLocked | None:
        return BucketLocked(bucket.name) if can_lock(bucket.properties) else None
