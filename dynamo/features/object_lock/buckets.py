"""Locks new versions by default, and prevents the deletion of a non-empty locked bucket."""

from msgspec.structs import replace

from dynamo.errors import CallersFault
from dynamo.features.object_lock.rules import EARLIER_CONFIG, decode_lock_config, retention_of
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.documents import Document, join_documents, text_of
from dynamo.kernel.model.formats.merge_attributes import RETENTION
from dynamo.kernel.model.formats.versions import (
    LOCK,
    LOCK_WITHOUT_DEFAULT,
    keeps_versions,
    supports_object_lock,
)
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
        """Give a version the default retention, counted from now, unless its client chose one.

        A default replaces a retention from an earlier stage only if it is no weaker.
        """
        config = bucket.properties.document(LOCK)
        earlier_config = text_of(draft.notes, EARLIER_CONFIG) if draft.notes else ""
        if not earlier_config and config in ("", LOCK_WITHOUT_DEFAULT):
            return draft
        retention = retention_of(draft) if draft.notes else None
        is_file = keeps_versions(bucket.properties, key)
        if not earlier_config and (retention or not is_file):
            return draft
        for text in dict.fromkeys((earlier_config or config, config)):
            if default := decode_lock_config(text):
                candidate = default.retention_from(now_ms)
                if retention is None or retention.until_ms <= now_ms or candidate.covers(retention):
                    retention = candidate
        notes = draft.notes
        if earlier_config:
            # The marker of a multipart upload keeps both, because its completion is a later stage.
            outdated = (RETENTION, EARLIER_CONFIG) if is_file else (RETENTION,)
            notes = tuple([note for note in notes if note.name not in outdated])
        if retention is not None:
            notes = join_documents(notes, [Document(RETENTION, 0, retention.encode())])
        return replace(draft, notes=notes)

    def refusal(self, bucket: Bucket) -> BucketLocked | None:
        return BucketLocked(bucket.name) if supports_object_lock(bucket.properties) else None
