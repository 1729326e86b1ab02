"""Notes of new objects: metadata that clients may change later, such as tags and locks."""

from __future__ import annotations

from collections.abc import Mapping

from dynamo.features.object_lock.s3_operations import LOCK_HOLD, LOCK_MODE, lock_headers, lock_notes
from dynamo.features.s3.access.acls import acl_note, require_on_upload
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.tagging import tagging_headers, tags_of_header
from dynamo.features.tags.rules import TAGS
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.formats.versions import can_lock
from dynamo.kernel.model.record import Version

_HEADERS = (b"x-amz-object-lock-", b"x-amz-tagging")
"""Beginnings of the headers that ask for a lock or for tags."""


def read_notes(
    store: S3Store, call: S3Call, bucket: Bucket, source: Version | None = None
) -> Mapping[str, str]:
    """Return the notes that a request asks for. `bucket` is that of the new object.

    `source` is the object whose tags a copy keeps, None if the request has the tags.
    """
    is_asked = source is not None or call.has_headers(_HEADERS) or can_lock(bucket.properties)
    if not is_asked:
        return acl_note(store, call, bucket)
    notes = {**lock_notes(store, call, bucket.properties), **acl_note(store, call, bucket)}
    tags = tags_of_header(call) if source is None else text_of(source.notes, TAGS)
    for asked, action in (
        (tags, "PutObjectTagging"),
        (call.header(LOCK_MODE), "PutObjectRetention"),
        (call.header(LOCK_HOLD), "PutObjectLegalHold"),
    ):
        if asked:
            require_on_upload(call, action)
    return {**notes, TAGS: tags} if tags else notes


def note_headers(version: Version) -> list[tuple[bytes, bytes]]:
    """Return the headers that describe the notes of an object."""
    return tagging_headers(version) + lock_headers(version) if version.notes else []
