"""UploadPart and UploadPartCopy."""

import re
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable
from functools import partial

from dynamo.api.limits import PARTS_MAX
from dynamo.errors import CallersFault
from dynamo.features.encryption.service import key_kind
from dynamo.features.s3.access.arguments import read_arguments
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.checksums import claimed_checksums
from dynamo.features.s3.copying import authorize_and_read_source, copy_response, source_headers
from dynamo.features.s3.digests import ChecksummedBody, DeclaredDigests
from dynamo.features.s3.encryption import SOURCE_SSE_C_PREFIX, check_customer_key, read_customer_key
from dynamo.features.s3.errors import S3Error, invalid_argument, invalid_request
from dynamo.features.s3.multipart.part_writer import PartWriter
from dynamo.features.s3.multipart.pending import (
    PendingUpload,
    find_upload,
)
from dynamo.features.s3.multipart.permissions import authorize_continuation
from dynamo.features.s3.objects import write_response_headers
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.uploads import read_upload
from dynamo.http.errors import HttpResponse
from dynamo.http.route_description import FILE_WRITE
from dynamo.kernel.coordinator.bodies.uploads import StreamedBody
from dynamo.kernel.coordinator.client_disconnects import require_client
from dynamo.kernel.coordinator.requests import STRICT, Upload
from dynamo.kernel.model.record import Version

_RANGE = re.compile(r"bytes=([0-9]{1,18})-([0-9]{1,18})")

operations = Operations()


@operations.route("PUT /bucket/key?partNumber&uploadId", "PutObject", unaudited=FILE_WRITE)
async def put_part(store: S3Store, call: S3Call) -> HttpResponse:
    """Store one part. A part that is sent again replaces the earlier one."""
    await authorize_call(store, call, makes_object=False)
    number = call.read_number("partNumber", 0, PARTS_MAX + 1)
    if not 1 <= number <= PARTS_MAX:
        raise invalid_argument(f"The part number must be a whole number from 1 to {PARTS_MAX}.")
    upload = await find_upload(store.coordinator, call.upload_name)
    if b"x-amz-copy-source" in call.fields:
        return await _copy_part(store, call, upload, number)
    _require_same_algorithm(call, upload)
    customer_key = _verify_customer_key(store, call, upload)
    body = read_upload(store, call, customer_key, upload.algorithm)
    version = await _store_part(store, call, upload, number, body)
    return HttpResponse(200, write_response_headers(call, version))


def authorize_call(store: S3Store, call: S3Call, *, makes_object: bool) -> Awaitable[None]:
    """Raise `AccessDenied` unless the client may add to or complete the call's upload."""
    arguments = partial(read_arguments, call)
    return authorize_continuation(
        store.coordinator, call.request, call.upload_name, arguments, makes_object=makes_object
    )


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
    stored_part = await _store_part(store, call, upload, number, part)
    return copy_response(call, "CopyPartResult", stored_part, source_headers(source_read))


async def _stream_while_connected(
    call: S3Call, pieces: AsyncIterator[bytes]
) -> AsyncGenerator[bytes]:
    async for piece in pieces:
        require_client(call.request.check_client_left)
        yield piece


def _store_part(
    store: S3Store, call: S3Call, upload: PendingUpload, number: int, part: Upload
) -> Awaitable[Version]:
    writer = PartWriter(store.coordinator, store.encryption, call.request, upload, STRICT)
    return writer.store(number, part)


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
