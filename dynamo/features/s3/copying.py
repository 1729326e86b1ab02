"""CopyObject, and the handling of `x-amz-copy-source`."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from urllib.parse import quote, unquote_to_bytes

from msgspec.structs import replace

from dynamo.errors import AccessDenied, NoSuchFile
from dynamo.features.access.permissions import object_permissions
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.encryption.service import default_key, key_kind, kind_of, require_allowed
from dynamo.features.s3.access.users import require_owner
from dynamo.features.s3.call import Headers, S3Call, check_version_id
from dynamo.features.s3.checksums import DEFAULT, checksum_type, read_algorithm
from dynamo.features.s3.digests import ObjectBody, SentDigests
from dynamo.features.s3.encryption import SOURCE, check_customer_key, encryption_headers, read_key
from dynamo.features.s3.errors import S3Error, invalid_argument, invalid_request
from dynamo.features.s3.mutable_metadata import read_upload_attributes
from dynamo.features.s3.redirects import redirect_meta
from dynamo.features.s3.storage_classes import (
    storage_class_meta,
)
from dynamo.features.s3.store import S3Store, checksums_of, new_version_headers, stored_meta
from dynamo.features.s3.stored_objects import ObjectName, find_allowed
from dynamo.features.s3.uploads import DEFAULT_TYPE, store_object
from dynamo.features.s3.xml import element, xml_answer
from dynamo.features.tags.rules import tags_of
from dynamo.http.errors import Answer
from dynamo.kernel.coordinator.bodies.uploads import StreamedBody
from dynamo.kernel.coordinator.requests import ReadResult, Upload
from dynamo.kernel.model.formats.metadata import CHECKSUM_META_PREFIX, KEY_META, shown_meta
from dynamo.kernel.model.formats.parts import PARTS_META, etag_of
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.names import check_bucket, check_key, decode_text
from dynamo.kernel.model.record import Version
from dynamo.rest.conditional_requests import evaluate, quote_tags
from dynamo.text.timestamps import timestamp

_SOURCE = b"x-amz-copy-source"
_CONDITIONS = {
    "x-amz-copy-source-if-match": "if_match",
    "x-amz-copy-source-if-none-match": "if_none_match",
    "x-amz-copy-source-if-modified-since": "if_modified_since",
    "x-amz-copy-source-if-unmodified-since": "if_unmodified_since",
}


async def copy(store: S3Store, call: S3Call) -> Answer:
    """Copy an object. Chunks are not transferred to nodes that already store them."""
    copies_tags = not _is_replaced(call, "x-amz-tagging-directive")
    found, version = await read_source(store, call, copies_tags=copies_tags)
    replaces = _is_replaced(call, "x-amz-metadata-directive")
    key = read_key(call)
    redirect = redirect_meta(call)  # The source's redirect is not copied, as on AWS.
    changes = (
        replaces
        or bool(redirect)
        or key is not None
        or b"x-amz-storage-class" in call.fields
        or b"versionId=" in call.fields[_SOURCE]
    )
    is_onto_itself = (found.bucket.name, found.key) == (call.bucket, call.key)
    if is_onto_itself and not changes:
        raise invalid_request(
            "An object can only be copied to itself with new metadata or another encryption."
        )
    if replaces:
        kind = call.header("content-type") or DEFAULT_TYPE
        meta = stored_meta(call.fields)
    else:
        kind = version.content_type
        meta = shown_meta(version.meta)
    bucket = await store.coordinator.find_bucket(call.bucket)
    meta |= redirect | storage_class_meta(call)
    meta |= store.events.meta_of_origin(call, version if is_onto_itself else None)
    if key is None:
        key = default_key(bucket)
    require_allowed(bucket, key)
    upload = await _copied_upload(store, call, found, version, kind, meta, key)
    notes = read_upload_attributes(store, call, bucket, version if copies_tags else None)
    written = await store_object(store, call, upload, notes)
    assert written.version is not None
    answer = copied(call, "CopyObjectResult", written.version)
    answer.headers.extend(new_version_headers(written.version_id))
    answer.headers.extend(source_headers(found))
    answer.headers.extend(store.expiry.of_object(bucket.properties, call.key, written.version))
    return answer


def copied(call: S3Call, root: str, made: Version) -> Answer:
    """Build the response to CopyObject or UploadPartCopy."""
    elements = [
        element("LastModified", timestamp(wall_ms_of(made.stamp))),
        element("ETag", f'"{etag_of(made.etag)}"'),
        *checksum_elements(checksums_of(made)),
    ]
    answer = xml_answer(root, elements)
    answer.headers.extend(encryption_headers(call, made))
    return answer


def checksum_elements(checksums: Mapping[str, str]) -> list[str]:
    elements = [element(f"Checksum{name.upper()}", value) for name, value in checksums.items()]
    types = {checksum_type(value) for value in checksums.values()}
    return [*elements, *(element("ChecksumType", kind) for kind in types)]


async def read_source(
    store: S3Store, call: S3Call, *, copies_tags: bool = False
) -> tuple[ReadResult, Version]:
    """Look up the source of a copy, authorize the whole copy, and check its preconditions."""
    raw, mark, version_text = call.fields[_SOURCE].partition(b"?versionId=")
    version_id = check_version_id(version_text.decode("latin-1")) if mark else ""
    try:
        found, version = await _find_source(store, call, (*_read_source_name(raw), version_id))
    except (NoSuchFile, AccessDenied):
        if b"+" not in raw:
            raise
        # Most clients send %2B for a plus. Some send the plus itself, and others mean a space.
        spaced = _read_source_name(raw.replace(b"+", b" "))
        found, version = await _find_source(store, call, (*spaced, version_id))
    _authorize_copy(call, (found.bucket.name, found.key, version_id), version, copies_tags)
    require_owner(call, found.bucket, "x-amz-source-expected-bucket-owner")
    given = {name: call.header(header) for header, name in _CONDITIONS.items()}
    for name in ("if_match", "if_none_match"):
        given[name] = quote_tags(given[name])
    seconds = wall_ms_of(version.stamp) // 1000
    if evaluate(f'"{etag_of(version.etag)}"', seconds, **given) != "serve":
        raise S3Error(412, "PreconditionFailed", "A condition on the source does not hold.")
    return found, version


def _authorize_copy(call: S3Call, name: ObjectName, source: Version, copies_tags: bool) -> None:
    """Authorize the write, now that its source and the tags that it copies are known."""
    access = call.access
    bucket, key, version_id = name
    copy_source = quote(f"{bucket}/{key}") + (f"?versionId={version_id}" if version_id else "")
    tags = tags_of(source) if copies_tags else access.arguments.tags
    access.set_arguments(replace(access.arguments, copy_source=copy_source, tags=tags))
    access.require("write", call.bucket, call.key)
    if copies_tags and tags:
        arguments = _source_arguments(call, version_id)
        access.require("CopyTags", bucket, key, object_permissions(source), arguments)


def _source_arguments(call: S3Call, version_id: str) -> Arguments:
    algorithm = call.header(SOURCE + "algorithm")
    return Arguments(version_id=version_id or None, customer_algorithm=algorithm)


def _read_source_name(raw: bytes) -> tuple[str, str]:
    """Parse `x-amz-copy-source` into a bucket and a key."""
    bucket, _, key = decode_text(unquote_to_bytes(raw)).removeprefix("/").partition("/")
    if not bucket or not key:
        raise invalid_argument("x-amz-copy-source must be BUCKET/KEY.")
    return check_bucket(bucket), check_key(key)


async def _find_source(
    store: S3Store, call: S3Call, name: ObjectName
) -> tuple[ReadResult, Version]:
    try:
        action = "GetObjectVersion" if name[2] else "GetObject"
        return await find_allowed(store, call, action, name, _source_arguments(call, name[2]))
    except S3Error as error:
        if error.code != "MethodNotAllowed":
            raise
        raise invalid_request("The source of a copy request may not be a delete marker.") from None


def source_headers(found: ReadResult) -> Headers:
    if not found.version_id:
        return []
    return [(b"X-Amz-Copy-Source-Version-Id", found.version_id.encode())]


async def _copied_upload(
    store: S3Store,
    call: S3Call,
    found: ReadResult,
    version: Version,
    kind: str,
    meta: dict[str, str],
    key: bytes | None,
) -> Upload:
    """Build an upload from a version's content, encrypted with `key` unless that is None."""
    customer_key = check_customer_key(store, call, version, SOURCE)
    encryption = store.encryption
    checksums = checksums_of(version)
    asked = call.header("x-amz-checksum-algorithm")
    algorithm = next(iter(checksums), DEFAULT) if asked is None else read_algorithm(asked)
    # If the copy is encrypted in the same way, it has the same chunks and the same ETag.
    is_encrypted_alike = key_kind(version) == kind_of(key)
    if version.chunks and is_encrypted_alike and (asked is None or algorithm in checksums):
        for name in (PARTS_META, *(CHECKSUM_META_PREFIX + each for each in checksums)):
            if name in version.meta:
                meta[name] = version.meta[name]
        if key is not None:
            # Reuse the ciphertext, and only rewrap the content key.
            content_key = encryption.content_key(version, customer_key)
            meta[KEY_META] = await encryption.wrap(content_key, key)
        etag = etag_of(version.etag)
        return Upload(
            body=store.coordinator.contents.stored(found, version),
            content_type=kind,
            meta=meta,
            describe=lambda: {"etag": etag},
        )
    pieces = store.coordinator.stream(found, version, 0, version.size, customer_key)
    body = ObjectBody(StreamedBody(pieces, version.size), SentDigests(), algorithm, store.in_thread)
    return Upload(
        body=body,
        content_type=kind,
        meta=meta,
        key=key,
        describe=partial(body.describe, key),
    )


def _is_replaced(call: S3Call, header: str) -> bool:
    """Return True if a copy directive header is REPLACE."""
    directive = (call.header(header) or "COPY").upper()
    if directive not in ("COPY", "REPLACE"):
        raise invalid_argument(f"{header} must be COPY or REPLACE.")
    return directive == "REPLACE"
