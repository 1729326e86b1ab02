"""Operations on single objects: PUT, GET and HEAD."""

import base64

from msgspec.structs import replace

from dynamo.errors import MissingChunks
from dynamo.features.s3.call import Headers, S3Call
from dynamo.features.s3.checksums import checksum_type, checksums_of
from dynamo.features.s3.copying import copy_object
from dynamo.features.s3.encryption import (
    check_customer_key,
    encryption_headers,
    read_encryption_key,
    reject_sse_on_read,
)
from dynamo.features.s3.errors import S3Error, invalid_argument, invalid_request
from dynamo.features.s3.mutable_metadata import read_upload_attributes
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.redirects import redirect_headers
from dynamo.features.s3.storage_classes import (
    storage_class_headers,
)
from dynamo.features.s3.store import (
    META_HEADER_PREFIX,
    S3Store,
    new_version_headers,
    version_headers,
)
from dynamo.features.s3.stored_objects import find_authorized
from dynamo.features.s3.tagging import tagging_headers
from dynamo.features.s3.uploads import DEFAULT_TYPE, read_upload, store_object
from dynamo.http.errors import HttpResponse
from dynamo.http.route_description import FILE_WRITE
from dynamo.kernel.coordinator.requests import ReadResult
from dynamo.kernel.model.formats.parts import PARTS_META, Part, parts_count, unquoted_s3_etag
from dynamo.kernel.model.record import Version
from dynamo.rest.conditional_requests import (
    WRITE_PRECONDITIONS,
    authorize_etag_comparison,
    quote_etags,
)
from dynamo.rest.object_response import (
    ObjectReplaced,
    ResponseOverrides,
    encode_header_value,
    meta_headers,
    serve_retrying_overwrites,
    serve_version,
)

_OVERRIDDEN_HEADERS = {
    "response-cache-control": b"Cache-Control",
    "response-content-disposition": b"Content-Disposition",
    "response-content-encoding": b"Content-Encoding",
    "response-content-language": b"Content-Language",
    "response-expires": b"Expires",
}
_CONTENT_TYPE = "response-content-type"
_OVERRIDE_PARAMETERS = frozenset((*_OVERRIDDEN_HEADERS, _CONTENT_TYPE))

operations = Operations()


@operations.route("PUT /bucket/key", "PutObject", unaudited=FILE_WRITE)
async def put_object(store: S3Store, call: S3Call) -> HttpResponse:
    """Store an object, or copy one if the request names a source."""
    is_copy = b"x-amz-copy-source" in call.fields
    call.access.require("write", call.bucket, call.key, scope="unread" if is_copy else "one")
    if not WRITE_PRECONDITIONS.isdisjoint(call.fields):
        await authorize_etag_comparison(call.request, call.bucket, call.key)
    if is_copy:
        return await copy_object(store, call)
    upload = read_upload(store, call, read_encryption_key(call))
    if call.method == "POST":
        upload = replace(upload, meta={**upload.meta, **store.events.origin_meta(call, None)})
    bucket = call.known_bucket
    notes = read_upload_attributes(store, call, bucket)
    write_result = await store_object(store, call, upload, notes)
    assert write_result.version is not None
    headers = write_response_headers(call, write_result.version)
    headers += store.expiry.expiration_headers(bucket.properties, call.key, write_result.version)
    return HttpResponse(200, headers + new_version_headers(write_result.version_id))


def write_response_headers(call: S3Call, version: Version) -> Headers:
    """Return the ETag, checksum and encryption headers of a write response."""
    return [
        (b"ETag", b'"%s"' % unquoted_s3_etag(version.etag).encode()),
        *checksum_headers(version),
        *encryption_headers(call, version),
    ]


@operations.route("GET /bucket/key", "GetObject", takes_version=True)
@operations.route("HEAD /bucket/key", "GetObject", takes_version=True)
@operations.route("GET /bucket/key?partNumber", "GetObject", takes_version=True)
@operations.route("HEAD /bucket/key?partNumber", "GetObject", takes_version=True)
async def get_object(store: S3Store, call: S3Call) -> HttpResponse | None:
    for name in WRITE_PRECONDITIONS:
        if name in call.fields:
            value = quote_etags(call.fields[name].decode("latin-1"))
            call.request.head.fields[name] = (value or "").encode("latin-1")

    async def read_and_serve() -> HttpResponse | None:
        read_result, version = await find_authorized(store, call)
        return await _serve_object(store, call, read_result, version)

    return await serve_retrying_overwrites(read_and_serve)


async def _serve_object(
    store: S3Store, call: S3Call, read_result: ReadResult, version: Version
) -> HttpResponse | None:
    reject_sse_on_read(call)
    customer_key = check_customer_key(store, call, version)
    part_range = None
    wants_checksum = call.fields.get(b"x-amz-checksum-mode", b"").upper() == b"ENABLED"
    checksums = checksum_headers(version) if wants_checksum and b"range" not in call.fields else []
    headers = meta_headers(version, META_HEADER_PREFIX)
    headers += encryption_headers(call, version) + redirect_headers(version)
    headers += version_headers(read_result.version_id) + storage_class_headers(version.meta)
    if version.notes:
        headers += tagging_headers(version) + store.locks.response_headers(version)
    if not call.version_id:
        headers += store.expiry.expiration_headers(read_result.bucket.properties, call.key, version)
    if "partNumber" in call.query:
        part_range, part_checksum = await _find_part(store, call, read_result, version)
        if part_checksum and checksums:
            checksums[0] = checksums[0][0], part_checksum.encode()
        if PARTS_META in version.meta:
            count = parts_count(version.meta[PARTS_META])
            headers.append((b"X-Amz-Mp-Parts-Count", b"%d" % count))
    headers += checksums
    content_type = version.content_type or DEFAULT_TYPE
    if not _OVERRIDE_PARAMETERS.isdisjoint(call.query):
        headers, content_type = _apply_overrides(call, headers, content_type)
    overrides = ResponseOverrides(
        etag=unquoted_s3_etag(version.etag),
        stored_headers=headers,
        part=part_range,
        head_has_ranges=True,
        customer_key=customer_key,
        # A virtual-hosted bucket is its own origin, so its scripts are already isolated.
        is_sandboxed=not call.host_bucket,
    )
    return await serve_version(
        call.request, store.coordinator, read_result, version, content_type, [], overrides
    )


async def _find_part(
    store: S3Store, call: S3Call, read_result: ReadResult, version: Version
) -> tuple[tuple[int, int], str]:
    """Return the half-open byte range and the checksum for `partNumber`.

    A non-multipart object has a single part.
    """
    if b"range" in call.fields:
        raise invalid_request("Send either a Range or a partNumber, not both.")
    part_number = call.read_number("partNumber", 0, 10**6)
    if part_number < 1:
        raise invalid_argument("partNumber must be 1 or more.")
    try:
        parts = await store.coordinator.contents.parts(read_result, version) or [
            Part(1, version.size)
        ]
    except MissingChunks as error:
        raise ObjectReplaced(error.digests) from error
    start = 0
    for part in parts:
        if part.number == part_number:
            return (start, start + part.size), base64.b64encode(part.checksum).decode()
        start += part.size
    raise S3Error(416, "InvalidPartNumber", f"The object has no part {part_number}.")


def _apply_overrides(
    call: S3Call, stored_headers: Headers, content_type: str
) -> tuple[Headers, str]:
    """Apply the `response-*` query parameters to the headers and the content type.

    Anonymous requests are rejected, so that a crafted URL cannot disguise a public object.
    """
    if call.access.is_limited and not call.access.key_id:
        raise invalid_request("Only a signed request can override response headers.")
    headers = dict(stored_headers)
    for parameter, name in _OVERRIDDEN_HEADERS.items():
        if parameter in call.query:
            headers[name] = encode_header_value(call.query[parameter])
    return list(headers.items()), call.query.get(_CONTENT_TYPE) or content_type


def checksum_headers(version: Version) -> Headers:
    headers = [
        (f"X-Amz-Checksum-{name.upper()}".encode(), value.encode())
        for name, value in checksums_of(version).items()
    ]
    if headers:
        headers.append((b"X-Amz-Checksum-Type", checksum_type(headers[0][1].decode()).encode()))
    return headers
