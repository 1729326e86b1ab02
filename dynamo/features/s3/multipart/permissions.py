"""Authorization of multipart requests.

A bucket policy may require headers, such as an ACL or encryption, that clients send only with
CreateMultipartUpload. They are stored with the upload and evaluated again for later requests.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from urllib.parse import parse_qsl, urlencode

from msgspec.structs import replace

from dynamo.features.access.rules.bucket_rules import POLICY
from dynamo.features.s3.access.arguments import NEW_OBJECT_HEADERS, read_arguments
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error
from dynamo.kernel.model.formats.metadata import SYSTEM_META_PREFIX
from dynamo.kernel.model.record import Version
from dynamo.rest.conditional_requests import authorize_etag_comparison

HEADERS_META = SYSTEM_META_PREFIX + "upload-headers"
"""Metadata key for the headers that policies evaluate. The object retains it for retried
completions."""


def authorize_creation(call: S3Call) -> dict[str, str]:
    """Authorize CreateMultipartUpload, and return the metadata that later policy checks need."""
    call.access.set_arguments(replace(call.access.arguments, creates_object=False))
    call.access.require("write", call.bucket, call.key)
    headers = [(name, value) for name, value in call.fields.items() if name in NEW_OBJECT_HEADERS]
    return {HEADERS_META: urlencode(headers)} if headers and _has_policy(call) else {}


async def authorize_continuation(
    call: S3Call, find_marker: Callable[[], Awaitable[Version]], *, makes_object: bool
) -> None:
    """Raise `AccessDenied` unless the client may add to or complete the request's upload.

    `find_marker` returns the version with the upload's metadata, or raises `S3Error`.
    """
    inherited_headers = {}
    if _has_policy(call):
        with suppress(S3Error):  # Reveal a missing upload only to authorized clients.
            encoded_headers = (await find_marker()).meta.get(HEADERS_META, "")
            for name, value in parse_qsl(
                encoded_headers, keep_blank_values=True, encoding="latin-1"
            ):
                inherited_headers[name.encode("latin-1")] = value.encode("latin-1")
    call.access.set_arguments(
        replace(read_arguments(call, inherited_headers), creates_object=makes_object)
    )
    is_copy = (
        call.request.operation == "UploadPartCopy"
    )  # `authorize_and_read_source` authorizes it in full.
    call.access.require("write", call.bucket, call.key, scope="unread" if is_copy else "one")
    if makes_object:
        await authorize_etag_comparison(call.request, call.bucket, call.key)


def _has_policy(call: S3Call) -> bool:
    return call.access.has_policy or bool(call.known_bucket.properties.document(POLICY))
