"""Locks new versions by default, and prevents the deletion of a non-empty locked bucket."""

from __future__ import annotations

from msgspec.structs import replace

from dynamo.errors import CallersFault
from dynamo.features.object_lock.rules import default_retention, retention_of
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.documents import join_documents, make_documents
from dynamo.kernel.model.formats.merge_attributes import RETENTION
from dynamo.kernel.model.formats.versions import keeps_versions, supports_object_lock
from dynamo.kernel.model.record import Version


class BucketLocked(CallersFault):
    code = "bucket_locked"
    http_status = 409

    def __init__(self, bucket: str) -> None:
        super().__init__(
            f"The bucket {bucket!r} has object lock, so it must be empty to be deleted. First "
            "delete all its versions, once their locks allow it."
        )
        self.bucket = bucket


class LockedBucketGuard:
    """Implements the coordinator's `ObjectLockGuard` extension point."""

    def apply_default(self, bucket: Bucket, key: str, draft: Version, now_ms: int) -> Version:
        default = default_retention(bucket.properties)
        if default is None or retention_of(draft) or not keeps_versions(bucket.properties, key):
            return draft
        notes = make_documents({RETENTION: default.retention_from(now_ms).encode()})
        return replace(draft, notes=join_documents(draft.notes, notes))

    def refusal(self, bucket: Bucket) -> BucketLocked | None:
        return BucketLocked(bucket.name) if supports_object_lock(bucket.properties) else None
