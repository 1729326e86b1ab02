"""Looks up an object version. The API port uses this too, so it must not import `call`."""

from dynamo.errors import NoSuchFile
from dynamo.features.access.permissions import RequestAccess
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.s3.errors import S3Error
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, ReadResult, RequestOptions
from dynamo.kernel.model.dates import date_ms_of
from dynamo.kernel.model.formats.versions import is_delete_marker
from dynamo.kernel.model.record import Version
from dynamo.rest.object_response import http_date

_BRIEF_READ = RequestOptions(quorum="strict", brief=True)


async def find_version(
    coordinator: Coordinator, bucket: str, key: str, version_id: str = "", *, brief: bool = True
) -> tuple[ReadResult, Version]:
    """Return an object's current version, or the one with `version_id`.

    Raise `NoSuchFile` or `S3Error` if it is missing or a delete marker. Only without `brief` is a
    long chunk list certain to be included.
    """
    options = _BRIEF_READ if brief else STRICT
    read_result = await coordinator.get(bucket, key, options=options, version_id=version_id)
    for version in read_result.record.versions:
        if is_delete_marker(version):
            raise _delete_marker_error(read_result, version, has_version_id=bool(version_id))
    siblings = read_result.record.siblings()
    if not siblings:
        if version_id:
            raise S3Error(404, "NoSuchVersion", "The specified version does not exist.")
        raise NoSuchFile(bucket, key)
    return read_result, siblings[0]


def _delete_marker_error(
    read_result: ReadResult, marker: Version, *, has_version_id: bool
) -> S3Error:
    """Return the error for an object whose version is a delete marker."""
    headers = [
        (b"X-Amz-Delete-Marker", b"true"),
        (b"X-Amz-Version-Id", read_result.version_id.encode()),
    ]
    if not has_version_id:
        return S3Error(404, "NoSuchKey", f"The object {read_result.key!r} was deleted.", headers)
    last_modified = http_date(date_ms_of(marker) // 1000)
    headers += [(b"Allow", b"DELETE"), (b"Last-Modified", last_modified.encode())]
    return S3Error(405, "MethodNotAllowed", "A delete marker can only be deleted.", headers)


def authorize_not_found(
    access: RequestAccess, action: str, bucket: str, key: str, arguments: Arguments | None
) -> None:
    """Raise `AccessDenied` unless the client may learn that an object is missing."""
    if not access.is_allowed("ListBucket", bucket, key):
        # Return the same error as for an existing object.
        access.require(action, bucket, key, None, arguments)
    access.require("ListBucket", bucket, key)
