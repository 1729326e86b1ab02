"""Reads and verifies S3 request bodies, plain or aws-chunked."""

import re
from collections.abc import Awaitable, Mapping
from functools import partial

from msgspec.structs import replace

from dynamo.features.access.rules.signature_v4 import ChunkSignatureVerifier
from dynamo.features.s3.aws_chunked import AwsChunkedDecoder
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.checksums import DEFAULT_ALGORITHM
from dynamo.features.s3.digests import ChecksummedBody, read_digests
from dynamo.features.s3.errors import S3Error, invalid_request, not_implemented
from dynamo.features.s3.redirects import redirect_meta
from dynamo.features.s3.storage_classes import (
    storage_class_meta,
)
from dynamo.features.s3.store import S3Store, headers_to_meta
from dynamo.http.request_body import read_all
from dynamo.kernel.coordinator.requests import STRICT, PutRequest, Upload, WriteResult
from dynamo.kernel.model.conditions import Condition
from dynamo.kernel.model.formats.parts import unquoted_s3_etag
from dynamo.rest.conditional_requests import (
    WRITE_PRECONDITIONS,
    build_guarded_condition,
    quote_etags,
)
from dynamo.rest.parameters import read_idempotent_attempt
from dynamo.runtime.byte_source import ByteSource

DEFAULT_TYPE = "binary/octet-stream"
DOCUMENT_BYTES_MAX = 64 * 1024

_STREAMING_PAYLOAD = re.compile(
    rb"STREAMING-(UNSIGNED-PAYLOAD-TRAILER|AWS4-HMAC-SHA256-PAYLOAD(-TRAILER)?)"
)
_LENGTH = re.compile("[0-9]{1,18}")


def read_upload(
    store: S3Store, call: S3Call, encryption_key: bytes | None, algorithm: str = ""
) -> Upload:
    """Build the `Upload` for a PUT, to be encrypted with `encryption_key`.

    `algorithm` forces a checksum algorithm, as the parts of a multipart upload require.
    """
    content = _open_body(call, needs_length=True)
    digests = read_digests(call)
    if not (algorithm or digests.checksums or digests.trailer_algorithm):
        algorithm = DEFAULT_ALGORITHM
    body = ChecksummedBody(content, digests, algorithm, store.in_thread)
    return Upload(
        body=body,
        content_type=call.header("content-type") or DEFAULT_TYPE,
        meta=headers_to_meta(call.fields) | redirect_meta(call) | storage_class_meta(call),
        key=encryption_key,
        describe=partial(body.describe, encryption_key),
    )


def store_object(
    store: S3Store, call: S3Call, upload: Upload, notes: Mapping[str, str]
) -> Awaitable[WriteResult]:
    """Write an upload and its mutable metadata to the request's bucket and key."""
    return store.coordinator.put(
        PutRequest(
            call.bucket,
            call.key,
            replace(upload, notes=notes) if notes else upload,
            options=STRICT,
            condition=read_condition(call),
            attempt=read_idempotent_attempt(call.request),
            client_left=call.request.check_client_left,
            author=call.access.author(),
        )
    )


def read_condition(call: S3Call) -> Condition | None:
    """Return the precondition of a write, or None."""
    if WRITE_PRECONDITIONS.isdisjoint(call.fields):
        return call.access.write_guard(call.bucket, call.key)
    tags = quote_etags(call.header("if-match")), quote_etags(call.header("if-none-match"))
    return build_guarded_condition(call.request, call.bucket, call.key, *tags, unquoted_s3_etag)


async def read_verified_body(
    store: S3Store,
    call: S3Call,
    limit: int = DOCUMENT_BYTES_MAX,
    *,
    needs_digest: bool = False,
    has_checksum: bool = True,
) -> bytes:
    """Read a whole request body and verify its digests (see `read_digests`).

    Raise `TooLarge` above `limit` bytes, and `S3Error` if a required digest is missing.
    """
    digests = read_digests(call, has_checksum=has_checksum)
    if needs_digest and not (
        b"content-md5" in call.fields or digests.checksums or digests.trailer_algorithm
    ):
        raise invalid_request("Send the Content-MD5 or an x-amz-checksum header of the body.")
    return await read_all(ChecksummedBody(_open_body(call), digests, None, store.in_thread), limit)


def _open_body(call: S3Call, *, needs_length: bool = False) -> ByteSource:
    """Return the body, decoding aws-chunked. If `needs_length`, reject one without a length."""
    fields = call.fields
    payload_hash = fields.get(b"x-amz-content-sha256", b"")
    is_framed = b"aws-chunked" in fields.get(b"content-encoding", b"").lower()
    if payload_hash and b"x-amz-decoded-content-length" not in fields:
        is_framed = False  # The client is only forwarding a stored Content-Encoding.
    if payload_hash.startswith(b"STREAMING-"):
        is_framed = True
        if _STREAMING_PAYLOAD.fullmatch(payload_hash) is None:
            payload_type = payload_hash.decode("latin-1")
            raise not_implemented(f"The payload type {payload_type} is not supported.")
    if not is_framed:
        has_length = b"content-length" in fields or b"transfer-encoding" in fields
        if needs_length and not has_length:
            raise S3Error(411, "MissingContentLength", "Send the Content-Length of the body.")
        return call.body
    length = call.header("x-amz-decoded-content-length")
    if length is None or _LENGTH.fullmatch(length) is None:
        raise S3Error(
            411, "MissingContentLength", "X-Amz-Decoded-Content-Length is missing or invalid."
        )
    signer: ChunkSignatureVerifier | None = None
    if payload_hash.startswith(b"STREAMING-AWS4-HMAC-SHA256"):
        signer = call.access.frame_signer()
    return AwsChunkedDecoder(call.body, int(length), signer)
