"""Configuration of a bucket that only S3 knows, such as its versioning, rules and tags.

Each part of it is a text that is stored with the bucket and replicated to all members
(`dynamo.kernel.model.documents`). All live members know a change when it is answered.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from dynamo.features.s3.call import S3Call
from dynamo.features.s3.store import S3Store
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.rest.parameters import read_attempt


def read_configuration(call: S3Call, name: str) -> str:
    """Return a part of the configuration of the call's bucket, "" if it was never set.

    Raise `AccessDenied` if the client may not configure the bucket.
    """
    call.access.require("configure", call.bucket)
    return call.known_bucket.properties.document(name)


async def change_configuration(
    store: S3Store,
    call: S3Call,
    edit: Mapping[str, str] | Callable[[BucketProperties], Mapping[str, str]],
) -> None:
    """Change parts of the configuration of the call's bucket.

    `edit` has the new texts by name, "" for a part to delete. If they depend on what is set now, it
    is a function from the latest properties to the new texts, which may also raise an error. Raise
    `AccessDenied` if the client may not configure the bucket, and `NoSuchBucket`.
    """
    call.access.require("configure", call.bucket)
    change = edit if callable(edit) else lambda _: edit
    await store.coordinator.change_documents(
        call.bucket,
        change,
        attempt=read_attempt(call.request),
        client_left=call.request.has_client_left,
    )
