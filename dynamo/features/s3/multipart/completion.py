"""CompleteMultipartUpload and AbortMultipartUpload."""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Sequence
from functools import partial
from itertools import chain, pairwise
from typing import Any
from xml.etree import ElementTree

import attrs

from dynamo.errors import CallersFault, ClientLeft, MissingChunks, NoSuchFile, PreconditionFailed
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.checksum_sizes import CHECKSUM_SIZES
from dynamo.features.s3.checksums import (
    DEFAULT_ALGORITHM,
    claimed_checksums,
    combine_checksums,
)
from dynamo.features.s3.copying import checksum_elements
from dynamo.features.s3.encryption import encryption_headers
from dynamo.features.s3.errors import S3Error, invalid_request, malformed_xml
from dynamo.features.s3.multipart.outcome import UploadFinalizer
from dynamo.features.s3.multipart.parts import require_customer_key
from dynamo.features.s3.multipart.pending import (
    CHECKSUM_META,
    NONCE_META,
    REPEATS_MAX,
    PendingUpload,
    find_upload,
    no_such_upload,
)
from dynamo.features.s3.multipart.permissions import authorize_continuation
from dynamo.features.s3.multipart.stored_parts import (
    PARTS_MAX,
    find_part_keys,
    join_chunks,
)
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store, checksums_of, new_version_headers
from dynamo.features.s3.uploads import read_condition, read_verified_body
from dynamo.features.s3.version_lookup import find_version
from dynamo.features.s3.xml import child_text, element, parse_xml, xml_response
from dynamo.features.versioning.listing import list_file_versions
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.http.errors import HttpResponse
from dynamo.http.route_description import FILE_WRITE
from dynamo.kernel.coordinator.client_disconnects import run_shielded
from dynamo.kernel.coordinator.requests import STRICT, PutRequest, Upload, WriteResult
from dynamo.kernel.model.formats.metadata import CHECKSUM_META_PREFIX, SYSTEM_META_PREFIX
from dynamo.kernel.model.formats.parts import PARTS_META, Part, encode_parts
from dynamo.kernel.model.formats.upload_names import part_key
from dynamo.kernel.model.record import Version, make_draft
from dynamo.kernel.wire.protocol import COMPLETION_CLAIMS
from dynamo.rest.parameters import read_idempotent_attempt
from dynamo.runtime.outcomes import gather_in_batches, gather_results

PART_BYTES_MIN = 5 * 1024 * 1024
"""Minimum size of every part except the last."""

UPLOAD_META = SYSTEM_META_PREFIX + "upload"
"""Metadata key for the id of the upload that created an object. It makes completion idempotent."""

_NUMBER = re.compile("[0-9]{1,9}")
_UPLOAD_ID = re.compile("[^\0/]{1,256}")

_BODY_BYTES_MAX = 4 * 1024 * 1024
_XML_ITEMS_PER_PART = 30
"""Maximum number of XML tags and attributes per listed part."""

operations = Operations()


@attrs.frozen
class _ListedPart:
    """One `Part` element of a CompleteMultipartUpload request."""

    number: int
    etag: str
    checksums: dict[str, str]
    """Checksums by algorithm, in base64."""


@operations.route("POST /bucket/key?uploadId", "PutObject", unaudited=FILE_WRITE)
async def complete_upload(store: S3Store, call: S3Call) -> HttpResponse:
    """Assemble the object from the listed parts.

    A retry with the same parts succeeds again. Once the object is stored, the upload is deleted
    even if the client disconnects.
    """
    await authorize_continuation(
        call, partial(_find_upload_or_object, store, call), makes_object=True
    )
    claimed_checksums(call.fields)  # Reject a malformed checksum before reading the parts.
    body = await read_verified_body(store, call, _BODY_BYTES_MAX, has_checksum=False)
    return await _completion_response(
        store, call, *await run_shielded(_finish_upload(store, call, body))
    )


async def _finish_upload(store: S3Store, call: S3Call, body: bytes) -> tuple[Version, str]:
    """Create the object from the parts listed in `body`, and delete the upload.

    Return the object's version and version id.
    """
    listed_parts = parse_part_list(body, call)
    etag = _multipart_etag([part.etag for part in listed_parts])
    outcome = _make_outcome(store, call)
    attempt = read_idempotent_attempt(call.request)
    part_keys = None
    try:
        async with outcome.claiming(etag):
            write_result, part_keys = await _join_parts(store, call, listed_parts, outcome)
        assert write_result.version is not None
        version = write_result.version
        version_id = write_result.version_id
    except (S3Error, PreconditionFailed):
        # Another attempt may already have completed the upload.
        completed_object = await _find_completed_object(store, call)
        if completed_object is None and attempt is not None and await outcome.has_receipt(attempt):
            # The object was overwritten.
            completed_object = make_draft(write=attempt.write, size=0, etag=etag), ""
        if completed_object is None:
            raise
        version, version_id = completed_object
    if version.etag == etag and attempt is not None and attempt.accepts_replaced:
        await outcome.store_receipt(attempt)
    await outcome.finish(part_keys)
    if version.etag != etag:
        raise no_such_upload()
    return version, version_id


def _make_outcome(store: S3Store, call: S3Call) -> UploadFinalizer:
    upload_id = call.query["uploadId"]
    if _UPLOAD_ID.fullmatch(upload_id) is None:
        raise no_such_upload()
    return UploadFinalizer(store.coordinator, call.bucket, call.key, upload_id)


async def _join_parts(
    store: S3Store, call: S3Call, listed_parts: list[_ListedPart], outcome: UploadFinalizer
) -> tuple[WriteResult, list[str]]:
    """Validate the listed parts and write the object. Also return the keys left to delete."""
    reads = chain(
        [find_upload(store, call)], (_read_part(store, call, part.number) for part in listed_parts)
    )
    upload_and_parts: list[Any] = await gather_in_batches(reads)
    upload, *stored_parts = upload_and_parts
    require_customer_key(store, call, upload)
    parts = [
        _check_part(upload, listed_part, part, is_last=listed_part is listed_parts[-1])
        for listed_part, part in zip(listed_parts, stored_parts, strict=True)
    ]
    part_list = [
        _make_part(upload, listed_part.number, part)
        for listed_part, part in zip(listed_parts, parts, strict=True)
    ]
    algorithm, checksum = _verify_checksum(call, upload, part_list)
    _check_size(call, sum(part.size for part in parts))
    meta = {CHECKSUM_META_PREFIX + algorithm: checksum}
    key_lookup = find_part_keys(store.coordinator, upload.bucket, upload.key, upload.id)
    try:
        write_and_keys: list[Any] = await gather_results(
            [_assemble_object(store, call, upload, parts, part_list, meta, outcome), key_lookup]
        )
    except MissingChunks:
        await find_upload(store, call)  # Report a concurrent abort as NoSuchUpload.
        raise
    write_result, part_keys = write_and_keys
    return write_result, part_keys


async def _assemble_object(
    store: S3Store,
    call: S3Call,
    upload: PendingUpload,
    parts: list[Version],
    part_list: list[Part],
    checksum_meta: dict[str, str],
    outcome: UploadFinalizer,
) -> WriteResult:
    """Write the object's record from its parts."""
    meta = {**upload.version.meta, UPLOAD_META: upload.id, **checksum_meta}
    meta.pop(CHECKSUM_META, None)
    # The part list is stored as the object's last chunk.
    encoded_parts, meta[PARTS_META] = encode_parts(part_list)
    etag = _multipart_etag([part.etag for part in parts])
    members = tuple(member.name for member in store.coordinator.view.ring.members)
    object_upload = Upload(
        body=join_chunks(parts, encoded_parts, members),
        content_type=upload.version.content_type,
        meta=meta,
        notes={note.name: note.text for note in upload.version.notes},
        describe=lambda: {"etag": etag},
        is_counted=True,
    )
    return await _claim_and_write(store, call, object_upload, outcome)


async def _claim_and_write(
    store: S3Store, call: S3Call, object_upload: Upload, outcome: UploadFinalizer
) -> WriteResult:
    """Write the object, or raise NoSuchUpload if another request has ended the upload."""
    condition = read_condition(call)

    async def require_claim() -> None:
        if not await outcome.await_claim():
            raise no_such_upload()

    try:
        write_result = await store.coordinator.put(
            PutRequest(
                call.bucket,
                call.key,
                object_upload,
                before_write=require_claim,
                options=STRICT,
                condition=condition,
                # Each conditional completion must evaluate its condition again.
                attempt=outcome.completion_attempt
                if condition is None
                else read_idempotent_attempt(call.request),
                client_left=call.request.check_client_left,
                author=call.access.author(),
            )
        )
    except CallersFault as error:
        # A conditional write may have sent a proposal before its client left.
        if condition is None or not isinstance(error, ClientLeft):
            await outcome.withdraw_claim()
        raise
    is_overwritten = write_result.version is not None and not write_result.version.counter
    if is_overwritten and outcome.has_overtaken:
        await outcome.finish(None)  # The overwritten object may have been that of the other parts.
        raise no_such_upload()
    return write_result


@operations.route("DELETE /bucket/key?uploadId", "AbortMultipartUpload", unaudited=FILE_WRITE)
async def abort_upload(store: S3Store, call: S3Call) -> HttpResponse:
    """Delete an upload and its parts. A retry of the same request succeeds again."""
    call.access.require("write", call.bucket, call.key)
    outcome = _make_outcome(store, call)
    attempt = read_idempotent_attempt(call.request)
    try:
        await find_upload(store, call)
    except S3Error:
        is_pending = False
        if attempt is None or attempt.first:
            raise
        # A load balancer does not mark its retries, so only a receipt identifies them.
        needs_receipt = attempt.accepts_replaced and not attempt.is_retry
        if needs_receipt and not await outcome.has_receipt(attempt):
            raise
    else:
        is_pending = True
        if attempt is not None and attempt.accepts_replaced:
            await outcome.store_receipt(attempt)
    if not await run_shielded(outcome.abort()):
        raise no_such_upload()
    # Older nodes complete an upload without a claim, and receipts expire.
    is_confirmed = is_pending and store.coordinator.view.protocol.all_support(COMPLETION_CLAIMS)
    if not is_confirmed and await _find_completed_object(store, call):
        raise no_such_upload()
    return HttpResponse(204, [])


def parse_part_list(body: bytes, call: S3Call | None = None) -> list[_ListedPart]:
    """Parse and validate the part list of a CompleteMultipartUpload request."""
    root = parse_xml(
        body, "CompleteMultipartUpload", call, max_items=PARTS_MAX * _XML_ITEMS_PER_PART
    )
    listed_parts = [_read_listed_part(child) for child in root.findall("Part")]
    if not listed_parts:
        raise malformed_xml("List at least one part.")
    if any(part.number <= previous_part.number for previous_part, part in pairwise(listed_parts)):
        raise S3Error(400, "InvalidPartOrder", "The parts must be listed by ascending numbers.")
    return listed_parts


def _read_listed_part(part: ElementTree.Element) -> _ListedPart:
    number = (child_text(part, "PartNumber") or "").strip()
    if _NUMBER.fullmatch(number) is None or not 1 <= int(number) <= PARTS_MAX:
        raise malformed_xml(f"Each part has a PartNumber from 1 to {PARTS_MAX}.")
    texts = {name: child_text(part, f"Checksum{name.upper()}") for name in CHECKSUM_SIZES}
    checksums = {name: value.strip() for name, value in texts.items() if value}
    return _ListedPart(int(number), (child_text(part, "ETag") or "").strip().strip('"'), checksums)


async def _read_part(store: S3Store, call: S3Call, number: int) -> Version | None:
    key = part_key(call.key, call.query["uploadId"], number)
    try:
        return (await find_version(store.coordinator, call.bucket, key))[1]
    except NoSuchFile:
        return None


def _check_part(
    upload: PendingUpload, listed_part: _ListedPart, part: Version | None, *, is_last: bool
) -> Version:
    """Validate a stored part's ETag, checksum and size against the request, and return it."""
    stored_checksums = {} if part is None else checksums_of(part)
    checksum_differs = any(
        stored_checksums.get(name, value) != value for name, value in listed_part.checksums.items()
    )
    if part is None or part.etag != listed_part.etag or checksum_differs:
        raise S3Error(
            400,
            "InvalidPart",
            f"Part {listed_part.number} was not uploaded with this ETag or checksum.",
        )
    checksum_choice = upload.checksum_choice
    if (
        checksum_choice is not None
        and checksum_choice[1] == "COMPOSITE"
        and checksum_choice[0] not in listed_part.checksums
    ):
        raise invalid_request(
            f"The upload was created with checksum {checksum_choice[0]}, so each part must list "
            f"it. It is missing for part {listed_part.number}."
        )
    if part.size < PART_BYTES_MIN and not is_last:
        raise S3Error(
            400,
            "EntityTooSmall",
            f"Part {listed_part.number} has {part.size} bytes. All parts but the last need "
            f"{PART_BYTES_MIN}.",
        )
    return part


def _make_part(upload: PendingUpload, number: int, part: Version) -> Part:
    nonce = base64.b64decode(part.meta.get(NONCE_META, ""))
    checksum = base64.b64decode(part.meta.get(CHECKSUM_META_PREFIX + upload.algorithm, ""))
    return Part(number, part.size, checksum, nonce)


def _verify_checksum(call: S3Call, upload: PendingUpload, parts: Sequence[Part]) -> tuple[str, str]:
    """Combine the parts' checksums, verify the result, and return its algorithm and value."""
    algorithm, checksum_type = upload.checksum_choice or (DEFAULT_ALGORITHM, "FULL_OBJECT")
    requested_type = call.header("x-amz-checksum-type")
    if requested_type not in (None, checksum_type):
        raise invalid_request(
            f"The upload was created with checksum type {checksum_type}, not {requested_type}."
        )
    checksum = combine_checksums(
        algorithm, checksum_type, [(part.checksum, part.size) for part in parts]
    )
    for name, value in claimed_checksums(call.fields).items():
        if name != algorithm:
            raise invalid_request(f"The upload has the checksum {algorithm}, not {name}.")
        if value.partition("-")[0] != checksum.partition("-")[0]:
            raise S3Error(400, "BadDigest", f"The {name.upper()} does not match the object.")
    return algorithm, checksum


def _check_size(call: S3Call, size: int) -> None:
    """Raise `S3Error` if `x-amz-mp-object-size` differs from `size`."""
    expected = call.header("x-amz-mp-object-size")
    if expected is not None and expected.strip() != str(size):
        raise invalid_request(
            f"The parts have {size} bytes, but x-amz-mp-object-size is {expected}."
        )


async def _find_upload_or_object(store: S3Store, call: S3Call) -> Version:
    """Return the upload's marker, or the resulting object if the upload is already complete."""
    try:
        return (await find_upload(store, call)).version
    except S3Error:
        completed_object = await _find_completed_object(store, call)
        if completed_object is None:
            raise
        return completed_object[0]


async def _find_completed_object(store: S3Store, call: S3Call) -> tuple[Version, str] | None:
    """Return the version and version id of the object that this upload created, or None."""
    page = await list_file_versions(
        store.coordinator,
        call.bucket,
        prefix=call.key,
        delimiter="",
        start_after=("", ""),
        limit=REPEATS_MAX,
        options=STRICT,
    )
    bucket = await store.coordinator.find_bucket(call.bucket)
    for file in page.versions:
        if (file.key, file.version.meta.get(UPLOAD_META)) == (call.key, call.query["uploadId"]):
            return file.version, file.id if versioning_of(bucket.properties) else ""
    return None


def _multipart_etag(etags: list[str]) -> str:
    """Return the multipart ETag: the MD5 of the parts' MD5s, a hyphen, and the part count.

    Return "" if any of `etags` is not hexadecimal.
    """
    try:
        digests = b"".join(map(bytes.fromhex, etags))
    except ValueError:
        return ""
    return f"{hashlib.md5(digests, usedforsecurity=False).hexdigest()}-{len(etags)}"


async def _completion_response(
    store: S3Store, call: S3Call, version: Version, version_id: str
) -> HttpResponse:
    bucket = await store.coordinator.find_bucket(call.bucket)
    elements = [
        element("Location", call.request.source.origin + call.request.path.decode("latin-1")),
        element("Bucket", call.bucket),
        element("Key", call.key),
        element("ETag", f'"{version.etag}"'),
        *checksum_elements(checksums_of(version)),
    ]
    response = xml_response("CompleteMultipartUploadResult", elements)
    response.headers.extend(encryption_headers(call, version))
    response.headers.extend(new_version_headers(version_id))
    response.headers.extend(store.expiry.expiration_headers(bucket.properties, call.key, version))
    return response
