"""Authorization of multipart requests.

A bucket policy may require headers, such as an ACL or encryption, that clients send only with
CreateMultipartUpload. They are stored with the upload and evaluated again for later requests.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from urllib.parse import parse_qsl, urlencode

from msgspec.structs import replace

from dynamo.features.access.permissions import RequestAccess, access_of
from dynamo.features.access.rules.bucket_rules import POLICY
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.s3.access.arguments import NEW_OBJECT_HEADERS
from dynamo.features.s3.multipart.assembly import find_completed_object
from dynamo.features.s3.multipart.errors import NoSuchUpload
from dynamo.features.s3.multipart.pending import find_upload
from dynamo.features.s3.multipart.stored_parts import UploadName
from dynamo.http.request import Request
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.metadata import UPLOAD_HEADERS_META
from dynamo.rest.conditional_requests import authorize_etag_comparison


def authorize_creation(
    access: RequestAccess, bucket: Bucket, key: str, fields: Mapping[bytes, bytes]
) -> dict[str, str]:
    """Authorize a new upload, and return the metadata that later policy checks need."""
    access.set_arguments(replace(access.arguments, creates_object=False))
    access.require("write", bucket.name, key)
    headers = [(name, value) for name, value in fields.items() if name in NEW_OBJECT_HEADERS]
    return (
        {UPLOAD_HEADERS_META: urlencode(headers)} if headers and _has_policy(access, bucket) else {}
    )


async def authorize_continuation(
    coordinator: Coordinator,
    request: Request,
    name: UploadName,
    read_arguments: Callable[[Mapping[bytes, bytes]], Arguments],
    *,
    makes_object: bool,
) -> None:
    """Raise `AccessDenied` unless the client may add to or complete an upload.

    `read_arguments` returns the request's arguments, given the headers that it inherits.
    """
    access = access_of(request)
    inherited_headers = {}
    if _has_policy(access, coordinator.buckets.table.get(name.bucket)):
        meta = await _find_meta(coordinator, name, may_be_complete=makes_object)
        encoded_headers = meta.get(UPLOAD_HEADERS_META, "")
        for header, value in parse_qsl(encoded_headers, keep_blank_values=True, encoding="latin-1"):
            inherited_headers[header.encode("latin-1")] = value.encode("latin-1")
    access.set_arguments(replace(read_arguments(inherited_headers), creates_object=makes_object))
    is_copy = request.operation == "UploadPartCopy"  # `authorize_copy` authorizes it in full.
    access.require("write", name.bucket, name.key, scope="unread" if is_copy else "one")
    if makes_object:
        await authorize_etag_comparison(request, name.bucket, name.key)


async def _find_meta(
    coordinator: Coordinator, name: UploadName, *, may_be_complete: bool
) -> Mapping[str, str]:
    """Return the metadata of an upload. Only authorized clients may learn that it is missing."""
    with suppress(NoSuchUpload):
        return (await find_upload(coordinator, name)).version.meta
    if may_be_complete and (completed_object := await find_completed_object(coordinator, name)):
        return completed_object[0].meta
    return {}


def _has_policy(access: RequestAccess, bucket: Bucket) -> bool:
    return access.has_policy or bool(bucket.properties.document(POLICY))
