"""Reads and updates bucket configuration, such as versioning and tags, for S3 handlers.

Each entry is a named string (`dynamo.kernel.model.documents`). A change reaches all live members
before it is acknowledged.
"""

from collections.abc import Mapping

from dynamo.features.s3.call import S3Call
from dynamo.features.s3.store import S3Store
from dynamo.rest.bucket_editor import BucketEditor, EditDocuments


def read_configuration(call: S3Call, name: str) -> str:
    """Return a bucket configuration entry, or "" if it is unset. Raises `AccessDenied`."""
    call.access.require("configure", call.bucket)
    return call.known_bucket.properties.document(name)


async def change_configuration(
    store: S3Store,
    call: S3Call,
    edit: Mapping[str, str] | EditDocuments,
) -> None:
    """Update bucket configuration entries. Raises `AccessDenied` and `NoSuchBucket`.

    `edit` maps names to new values, with "" to delete. It may also be a function that computes that
    mapping from the latest properties, or raises to abort.
    """
    call.access.require("configure", call.bucket)
    change = edit if callable(edit) else lambda _: edit
    await BucketEditor(store.coordinator, call.request, call.bucket).change_documents(change)
