"""CopyObject, and the handling of `x-amz-copy-source`."""

from collections.abc import Mapping
from functools import partial
from urllib.parse import unquote_to_bytes

from msgspec.structs import replace

from dynamo.errors import AccessDenied, NoSuchFile
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.encryption.service import default_key, require_key_allowed
from dynamo.features.s3.access.users import check_expected_owner
from dynamo.features.s3.call import Headers, S3Call, check_version_id
from dynamo.features.s3.checksums import (
    DEFAULT_ALGORITHM,
    checksum_type,
    checksums_of,
    read_algorithm,
)
from dynamo.features.s3.copy_source import CopySource, authorize_copy
from dynamo.features.s3.digests import ChecksummedBody, DeclaredDigests
from dynamo.features.s3.encryption import (
    SOURCE_SSE_C_PREFIX,
    check_customer_key,
    encryption_headers,
    read_encryption_key,
)
from dynamo.features.s3.errors import S3Error, invalid_argument, invalid_request
from dynamo.features.s3.mutable_metadata import read_upload_attributes
from dynamo.features.s3.redirects import redirect_meta
from dynamo.features.s3.storage_classes import (
    storage_class_meta,
)
from dynamo.features.s3.store import S3Store, headers_to_meta, new_version_headers
from dynamo.features.s3.stored_objects import find_authorized
from dynamo.features.s3.uploads import DEFAULT_TYPE, store_object
from dynamo.features.s3.xml import element, xml_response
from dynamo.features.versioning.origin_ids import resolve_version_id
from dynamo.http.errors import HttpResponse
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.coordinator.client_disconnects import require_client
from dynamo.kernel.coordinator.requests import ReadResult, Upload
from dynamo.kernel.model.dates import DateValidator, date_ms_of
from dynamo.kernel.model.formats.metadata import CHECKSUM_META_PREFIX, visible_meta
from dynamo.kernel.model.formats.parts import unquoted_s3_etag
from dynamo.kernel.model.names import check_bucket, check_key, decode_text
from dynamo.kernel.model.record import Version
from dynamo.rest.conditional_requests import evaluate_preconditions, quote_etags
from dynamo.text.timestamps import timestamp

_COPY_SOURCE_HEADER = b"x-amz-copy-source"
_CONDITIONS = {
    "x-amz-copy-source-if-match": "if_match",
    "x-amz-copy-source-if-none-match": "if_none_match",
    "x-amz-copy-source-if-modified-since": "if_modified_since",
    "x-amz-copy-source-if-unmodified-since": "if_unmodified_since",
}


async def copy_object(store: S3Store, call: S3Call) -> HttpResponse:
    """Copy an object. Chunks are not transferred to nodes that already store them."""
    copies_tags = not _has_replace_directive(call, "x-amz-tagging-directive")
    source_read, version = await authorize_and_read_source(store, call, copies_tags=copies_tags)
    replaces_meta = _has_replace_directive(call, "x-amz-metadata-directive")
    encryption_key = read_encryption_key(call)
    redirect = redirect_meta(call)  # The source's redirect is not copied, as on AWS.
    has_changes = (
        replaces_meta
        or bool(redirect)
        or encryption_key is not None
        or b"x-amz-storage-class" in call.fields
        or b"x-amz-checksum-algorithm" in call.fields
        or b"versionId=" in call.fields[_COPY_SOURCE_HEADER]
    )
    is_self_copy = (source_read.bucket.name, source_read.key) == (call.bucket, call.key)
    if is_self_copy and not has_changes:
        raise invalid_request(
            "An object can only be copied to itself with new metadata, another encryption or a "
            "checksum algorithm."
        )
    if replaces_meta:
        content_type = call.header("content-type") or DEFAULT_TYPE
        meta = headers_to_meta(call.fields)
    else:
        content_type = version.content_type
        meta = visible_meta(version.meta)
    bucket = await store.coordinator.find_bucket(call.bucket)
    meta |= redirect | storage_class_meta(call)
    meta |= store.events.origin_meta(call, version if is_self_copy else None)
    if encryption_key is None:
        encryption_key = default_key(bucket)
    require_key_allowed(bucket, encryption_key)
    upload = await _build_copy_upload(
        store, call, source_read, version, content_type, meta, encryption_key
    )
    notes = read_upload_attributes(store, call, bucket, version if copies_tags else None)
    write_result = await store_object(store, call, upload, notes)
    assert write_result.version is not None
    headers = new_version_headers(write_result.version_id) + source_headers(source_read)
    headers += store.expiry.expiration_headers(bucket.properties, call.key, write_result.version)
    return copy_response(call, "CopyObjectResult", write_result.version, headers)


def copy_response(call: S3Call, root_tag: str, version: Version, headers: Headers) -> HttpResponse:
    """Build the response to CopyObject or UploadPartCopy."""
    elements = [
        element("LastModified", timestamp(date_ms_of(version))),
        element("ETag", f'"{unquoted_s3_etag(version.etag)}"'),
        *checksum_elements(checksums_of(version)),
    ]
    return xml_response(root_tag, elements, encryption_headers(call, version) + headers)


def checksum_elements(checksums: Mapping[str, str]) -> list[str]:
    elements = [element(f"Checksum{name.upper()}", value) for name, value in checksums.items()]
    types = {checksum_type(value) for value in checksums.values()}
    return [*elements, *(element("ChecksumType", type_name) for type_name in types)]


async def authorize_and_read_source(
    store: S3Store, call: S3Call, *, copies_tags: bool = False
) -> tuple[ReadResult, Version]:
    """Look up the source of a copy, authorize the whole copy, and check its preconditions."""
    quoted_name, separator, raw_version_id = call.fields[_COPY_SOURCE_HEADER].partition(
        b"?versionId="
    )
    version_id = raw_version_id.decode("latin-1") if separator else None
    try:
        source_read, version = await _find_source(
            store, call, *_parse_copy_source(quoted_name), version_id
        )
    except NoSuchFile, AccessDenied:
        if b"+" not in quoted_name:
            raise
        # Most clients send %2B for a plus. Some send the plus itself, and others mean a space.
        name_with_spaces = _parse_copy_source(quoted_name.replace(b"+", b" "))
        source_read, version = await _find_source(store, call, *name_with_spaces, version_id)
    arguments = _source_arguments(call, source_read.version_id if separator else "")
    authorize_copy(
        call.access, call.bucket, call.key, source_read, version, arguments, copies_tags=copies_tags
    )
    check_expected_owner(call, source_read.bucket, "x-amz-source-expected-bucket-owner")
    conditions = {name: call.header(header) for header, name in _CONDITIONS.items()}
    for name in ("if_match", "if_none_match"):
        conditions[name] = quote_etags(conditions[name])
    dates = DateValidator.from_version(version, store.coordinator.wall_ms())
    if (
        evaluate_preconditions(f'"{unquoted_s3_etag(version.etag)}"', dates, **conditions)
        != "serve"
    ):
        raise S3Error(412, "PreconditionFailed", "A condition on the source does not hold.")
    return source_read, version


def _source_arguments(call: S3Call, version_id: str) -> Arguments:
    algorithm = call.header(SOURCE_SSE_C_PREFIX + "algorithm")
    return Arguments(version_id=version_id or None, customer_algorithm=algorithm)


def _parse_copy_source(quoted_name: bytes) -> tuple[str, str]:
    """Parse `x-amz-copy-source` into a bucket and a key."""
    bucket, _, key = decode_text(unquote_to_bytes(quoted_name)).removeprefix("/").partition("/")
    if not bucket or not key:
        raise invalid_argument("x-amz-copy-source must be BUCKET/KEY.")
    return check_bucket(bucket), check_key(key)


async def _find_source(
    store: S3Store, call: S3Call, bucket: str, key: str, named_id: str | None
) -> tuple[ReadResult, Version]:
    version_id = ""
    if named_id is not None:
        version_id = await resolve_version_id(store.coordinator, bucket, key, named_id)
        check_version_id(version_id)
    name = bucket, key, version_id
    try:
        action = "GetObjectVersion" if version_id else "GetObject"
        arguments = _source_arguments(call, version_id)
        # A part streams a range of the source, whereas a whole copy shares all its chunks.
        is_part = "uploadId" in call.query
        return await find_authorized(store, call, action, name, arguments, brief=is_part)
    except S3Error as error:
        if error.code != "MethodNotAllowed":
            raise
        raise invalid_request("The source of a copy request may not be a delete marker.") from None


def source_headers(source_read: ReadResult) -> Headers:
    if not source_read.version_id:
        return []
    return [(b"X-Amz-Copy-Source-Version-Id", source_read.version_id.encode())]


async def _build_copy_upload(
    store: S3Store,
    call: S3Call,
    source_read: ReadResult,
    version: Version,
    content_type: str,
    meta: dict[str, str],
    encryption_key: bytes | None,
) -> Upload:
    """Build an upload from a version's content, encrypted if there is an `encryption_key`."""
    customer_key = check_customer_key(store, call, version, SOURCE_SSE_C_PREFIX)
    source = CopySource(store.coordinator, store.encryption, source_read, version, customer_key)
    checksums = checksums_of(version)
    requested_algorithm = call.header("x-amz-checksum-algorithm")
    algorithm = next(iter(checksums), DEFAULT_ALGORITHM)
    if requested_algorithm is not None:
        algorithm = read_algorithm(requested_algorithm)

    def open_source() -> ChecksummedBody:
        return ChecksummedBody(source.open(), DeclaredDigests(), algorithm, store.in_thread)

    has_checksum = requested_algorithm is None or algorithm in checksums
    if source.can_share_chunks(encryption_key) and has_checksum:
        upload = await source.share_chunks(encryption_key, unquoted_s3_etag(version.etag))
        meta |= upload.meta
        if requested_algorithm and checksum_type(checksums[algorithm]) == "COMPOSITE":
            # Uploading the content again would limit the copy to the size of a single PUT.
            field = CHECKSUM_META_PREFIX + algorithm
            meta[field] = (await _compute_digests(call, open_source()))[field]
        return replace(upload, content_type=content_type, meta=meta)
    body = open_source()
    return Upload(
        body=body,
        content_type=content_type,
        meta=meta,
        key=encryption_key,
        describe=partial(body.describe, encryption_key),
    )


async def _compute_digests(call: S3Call, body: ChecksummedBody) -> dict[str, str]:
    while len(await body.read(CHUNK_BYTES)) == CHUNK_BYTES:
        require_client(call.request.check_client_left)
    return body.describe(None)


def _has_replace_directive(call: S3Call, header: str) -> bool:
    """Return True if a copy directive header is REPLACE."""
    directive = (call.header(header) or "COPY").upper()
    if directive not in ("COPY", "REPLACE"):
        raise invalid_argument(f"{header} must be COPY or REPLACE.")
    return directive == "REPLACE"
