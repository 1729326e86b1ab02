"""UploadPart and UploadPartCopy."""

from __future__ import annotations

import base64
import re
from collections.abc import AsyncGenerator, AsyncIterator
from functools import partial

from msgspec.structs import replace

from dynamo.errors import CallersFault, TooLarge
from dynamo.features.encryption.rules.content import NONCE_BYTES, make_stream_cipher
from dynamo.features.encryption.service import key_kind
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.checksums import claimed_checksums
from dynamo.features.s3.copying import authorize_and_read_source, copy_response, source_headers
from dynamo.features.s3.digests import ChecksummedBody, DeclaredDigests
from dynamo.features.s3.encryption import SOURCE_SSE_C_PREFIX, check_customer_key, read_customer_key
from dynamo.features.s3.errors import S3Error, invalid_argument, invalid_request
from dynamo.features.s3.multipart.pending import (
    NONCE_META,
    PendingUpload,
    find_upload,
    store_part_record,
)
from dynamo.features.s3.multipart.permissions import authorize_continuation
from dynamo.features.s3.multipart.stored_parts import PARTS_MAX, find_parts
from dynamo.features.s3.objects import write_response_headers
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.uploads import read_upload
from dynamo.http.errors import HttpResponse
from dynamo.http.route_description import FILE_WRITE
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES, FILE_BYTES_MAX, StreamedBody
from dynamo.kernel.coordinator.client_disconnects import require_client
from dynamo.kernel.coordinator.requests import Upload
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.record import Version
from dynamo.kernel.model.size_limits import CHUNKS_MAX
from dynamo.rest.parameters import read_idempotent_attempt

_RANGE = re.compile(r"bytes=([0-9]{1,18})-([0-9]{1,18})")

operations = Operations()


@operations.route("PUT /bucket/key?partNumber&uploadId", "PutObject", unaudited=FILE_WRITE)
async def put_part(store: S3Store, call: S3Call) -> HttpResponse:
    """Store one part. A part that is sent again replaces the earlier one."""

    async def find_marker() -> Version:
        return (await find_upload(store, call)).version

    await authorize_continuation(call, find_marker, makes_object=False)
    number = call.read_number("partNumber", 0, PARTS_MAX + 1)
    if not 1 <= number <= PARTS_MAX:
        raise invalid_argument(f"The part number must be a whole number from 1 to {PARTS_MAX}.")
    upload = await find_upload(store, call)
    if b"x-amz-copy-source" in call.fields:
        return await _copy_part(store, call, upload, number)
    _require_same_algorithm(call, upload)
    customer_key = _verify_customer_key(store, call, upload)
    body = read_upload(store, call, customer_key, upload.algorithm)
    version = await _store_part(store, call, upload, number, body)
    return HttpResponse(200, write_response_headers(call, version))


async def _copy_part(
    store: S3Store, call: S3Call, upload: PendingUpload, number: int
) -> HttpResponse:
    """Copy a byte range of another object into a part."""
    customer_key = _verify_customer_key(store, call, upload)
    source_read, version = await authorize_and_read_source(store, call)
    source_customer_key = check_customer_key(store, call, version, SOURCE_SSE_C_PREFIX)
    start, stop = _read_source_range(call, version.size)
    pieces = store.coordinator.stream(source_read, version, start, stop, source_customer_key)
    source = StreamedBody(_stream_while_connected(call, pieces), stop - start)
    body = ChecksummedBody(source, DeclaredDigests(), upload.algorithm, store.in_thread)
    part = Upload(body=body, key=customer_key, describe=partial(body.describe, customer_key))
    response = copy_response(
        call, "CopyPartResult", await _store_part(store, call, upload, number, part)
    )
    response.headers.extend(source_headers(source_read))
    return response


async def _stream_while_connected(
    call: S3Call, pieces: AsyncIterator[bytes]
) -> AsyncGenerator[bytes, None]:
    async for piece in pieces:
        require_client(call.request.check_client_left)
        yield piece


async def _store_part(
    store: S3Store, call: S3Call, upload: PendingUpload, number: int, part: Upload
) -> Version:
    """Store a part, encrypted if the upload is, and return its version."""
    await _check_chunk_limit(store, upload, number, part.body.length or 0)
    meta = {}
    encrypt = None
    if KEY_META in upload.version.meta:
        content_key = store.encryption.content_key(upload.version, part.key)
        # Parts share a key, so every attempt to upload one needs a fresh nonce.
        nonce = store.encryption.random_bytes(NONCE_BYTES)
        encrypt = make_stream_cipher(content_key, nonce)
        meta = {
            KEY_META: upload.version.meta[KEY_META],
            NONCE_META: base64.b64encode(nonce).decode(),
        }
    body = replace(part, meta=meta, encrypt=encrypt, is_plain=True, in_chunks=True)
    attempt = read_idempotent_attempt(call.request)
    return await store_part_record(store, call, upload.part_key(number), body, attempt)


async def _check_chunk_limit(store: S3Store, upload: PendingUpload, number: int, size: int) -> None:
    """Raise `TooLarge` now, rather than at completion, if this part makes the object too large.

    The limit is on chunks. Each part begins a new one, and the part list takes one more.
    """
    if number * _count_chunks(store.coordinator.bodies.max_bytes) < CHUNKS_MAX:
        return
    list_parts = partial(find_parts, store.coordinator, upload.bucket, upload.key, upload.id)
    usual_size = max([size, *(part.size for part in await list_parts(limit=1))])
    if number * _count_chunks(usual_size) < CHUNKS_MAX:
        return  # All parts but the last are usually equal in size, and numbered consecutively.
    other_sizes = [part.size for part in await list_parts() if part.key != upload.part_key(number)]
    if sum(map(_count_chunks, [size, *other_sizes])) >= CHUNKS_MAX:
        raise TooLarge("object", FILE_BYTES_MAX)


def _count_chunks(size: int) -> int:
    return -(-size // CHUNK_BYTES)


def require_customer_key(store: S3Store, call: S3Call, upload: PendingUpload) -> None:
    """Raise `S3Error` if the request has an optional SSE-C key that does not match the upload's."""
    if read_customer_key(call) is not None:
        _verify_customer_key(store, call, upload)


def _verify_customer_key(store: S3Store, call: S3Call, upload: PendingUpload) -> bytes | None:
    """Return the request's SSE-C key, if any. Raise `S3Error` unless it matches the upload's."""
    customer_key = read_customer_key(call)
    if (customer_key is not None) != (key_kind(upload.version) == "customer"):
        raise invalid_request(
            "A part must have an SSE-C key if, and only if, its upload was created with one."
        )
    if customer_key is not None:
        try:
            store.encryption.content_key(upload.version, customer_key)
        except CallersFault:
            raise invalid_request("The upload was created with a different SSE-C key.") from None
    return customer_key


def _require_same_algorithm(call: S3Call, upload: PendingUpload) -> None:
    """Reject a part whose checksum algorithm differs from the upload's."""
    checksum_choice = upload.checksum_choice
    for algorithm in claimed_checksums(call.fields):
        if checksum_choice is not None and algorithm != checksum_choice[0]:
            raise invalid_request(
                f"The upload was created with checksum {checksum_choice[0]}, but the part has "
                f"{algorithm}."
            )


def _read_source_range(call: S3Call, size: int) -> tuple[int, int]:
    """Parse `x-amz-copy-source-range` into a half-open byte range."""
    range_header = call.header("x-amz-copy-source-range")
    if range_header is None:
        return 0, size
    match = _RANGE.fullmatch(range_header)
    first_byte, last_byte = (int(match[1]), int(match[2])) if match else (1, 0)
    if first_byte > last_byte:
        raise invalid_argument("x-amz-copy-source-range must have the form bytes=FIRST-LAST.")
    if first_byte >= size:
        raise invalid_request(f"The range is outside the source, which has {size} bytes.")
    if last_byte >= size:
        raise S3Error(
            400, "InvalidRange", f"The range ends outside the source, which has {size} bytes."
        )
    return first_byte, last_byte + 1
