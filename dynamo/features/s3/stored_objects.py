"""Object lookups and metadata updates, authorized against the object's ACL and tags."""

from collections.abc import Callable, Mapping

from dynamo.errors import NoSuchFile
from dynamo.features.access.permissions import object_permissions
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.version_lookup import authorize_not_found, find_version
from dynamo.features.versioning.version_changes import update_attributes
from dynamo.kernel.coordinator.requests import STRICT, ReadResult
from dynamo.kernel.model.record import Version
from dynamo.rest.parameters import read_idempotent_attempt

ObjectName = tuple[str, str, str]
"""(bucket, key, version ID). An empty ID means the current version."""


async def find_authorized(
    store: S3Store,
    call: S3Call,
    action: str = "",
    name: ObjectName | None = None,
    arguments: Arguments | None = None,
    *,
    brief: bool = True,
) -> tuple[ReadResult, Version]:
    """Look up an object and authorize `action` on it. The defaults are those of the request.

    A missing object raises `AccessDenied` unless the client may list the bucket. `brief` is as in
    `find_version`.
    """
    bucket, key, version_id = name or (call.bucket, call.key, call.version_id)
    access = call.access
    try:
        read_result, version = await find_version(
            store.coordinator, bucket, key, version_id, brief=brief
        )
    except NoSuchFile, S3Error:
        authorize_not_found(access, action, bucket, key, arguments)
        raise
    access.require(action, bucket, key, object_permissions(version), arguments)
    return read_result, version


async def update_metadata(
    store: S3Store,
    call: S3Call,
    read_result: ReadResult,
    edit: Callable[[Version], Mapping[str, str]],
) -> str:
    """Update an object's mutable metadata with `update_attributes`, and return the version ID.

    A retry targets the version that the earlier attempt changed, even if a newer one exists.
    """
    return await update_attributes(
        store.coordinator,
        call.bucket,
        call.key,
        edit,
        options=STRICT,
        version_id=call.version_id and read_result.version_id,
        current_id=read_result.version_id,
        attempt=read_idempotent_attempt(call.request),
        client_left=call.request.check_client_left,
    )
