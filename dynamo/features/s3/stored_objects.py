"""Look-ups of stored objects for clients, whose rights also depend on the object."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from dynamo.errors import NoSuchFile, Replaced
from dynamo.features.access.permissions import stored_rights
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error
from dynamo.features.s3.store import S3Store
from dynamo.features.versioning.reader import changed_by
from dynamo.features.versioning.version_changes import change_notes
from dynamo.kernel.coordinator.requests import STRICT, ReadResult
from dynamo.kernel.model.record import Version
from dynamo.rest.parameters import read_attempt

ObjectName = tuple[str, str, str]
"""A bucket, a key, and the id of a version, "" for the newest one."""


async def find_allowed(
    store: S3Store,
    call: S3Call,
    action: str = "",
    name: ObjectName | None = None,
    *,
    brief: bool = False,
) -> tuple[ReadResult, Version]:
    """Return an object and its version, if the client may do `action` with it.

    Without arguments, the action and the object are those of the call. Raise `AccessDenied`. If
    there is no such object, only clients that may list the bucket learn that. `brief` is that of
    `RequestOptions`.
    """
    bucket, key, version_id = name or (call.bucket, call.key, call.version_id)
    access = call.access
    try:
        found, version = await store.find(bucket, key, version_id, brief=brief)
    except (NoSuchFile, S3Error):
        if not access.is_allowed("ListBucket", bucket, key):
            # The refusal reads as it would if there were an object.
            access.require(action, bucket, key)
        access.require("ListBucket", bucket, key)
        raise
    access.require(action, bucket, key, stored_rights(version))
    return found, version


async def change_stored(
    store: S3Store,
    call: S3Call,
    found: ReadResult,
    edit: Callable[[Version], Mapping[str, str]],
) -> str:
    """Change the notes of an object that `find_allowed` has found.

    `edit` is described at `change_notes`. Return the id of the version. If the client repeats the
    request, that is the version that an earlier try has changed, even if there is a newer one.
    """
    attempt, version_id = read_attempt(call.request), found.version_id
    if attempt is not None and version_id and not call.version_id:
        coordinator, bucket = store.coordinator, found.bucket
        quorum = coordinator.replicas.quorum_for(bucket, STRICT, "read")
        version_id = (
            await changed_by(
                coordinator.replicas, bucket.bucket_id, quorum, call.key, attempt.write
            )
            or version_id
        )
    try:
        return await change_notes(
            store.coordinator,
            call.bucket,
            call.key,
            edit,
            options=STRICT,
            version_id=version_id,
            attempt=attempt,
            client_left=call.request.has_client_left,
        )
    except Replaced:  # An earlier try made this change, and a newer change has replaced it.
        return version_id
