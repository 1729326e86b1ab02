"""Authorization of multipart requests.

A bucket policy may require headers, such as an ACL or encryption, that clients send only with
CreateMultipartUpload. They are stored with the upload and evaluated again for later requests.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from urllib.parse import parse_qsl, urlencode

from dynamo.features.access.condition_values import MAKES_NO_OBJECT, override_policy_headers
from dynamo.features.access.rules.bucket_rules import POLICY
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error
from dynamo.kernel.model.formats.metadata import SYSTEM_META_PREFIX
from dynamo.kernel.model.record import Version

HEADERS_META = SYSTEM_META_PREFIX + "upload-headers"
"""Metadata key for the headers that policies evaluate. The object retains it for retried
completions."""

_NAMES = (b"x-amz-acl", b"x-amz-server-side-encryption", b"x-amz-storage-class", b"x-amz-tagging")
_PREFIXES = (b"x-amz-grant-", b"x-amz-object-lock-")


def authorize_creation(call: S3Call) -> dict[str, str]:
    """Authorize CreateMultipartUpload, and return the metadata that later policy checks need."""
    override_policy_headers(call.request, {MAKES_NO_OBJECT: b""})
    call.access.require("write", call.bucket, call.key)
    kept = [(n, v) for n, v in call.fields.items() if n in _NAMES or n.startswith(_PREFIXES)]
    return {HEADERS_META: urlencode(kept)} if kept and _has_policy(call) else {}


async def authorize_continuation(
    call: S3Call, find: Callable[[], Awaitable[Version]], *, makes_object: bool
) -> None:
    """Raise `AccessDenied` unless the client may add to or complete the request's upload.

    `find` returns the version with the upload's metadata, or raises `S3Error`.
    """
    if _has_policy(call):
        shown = {} if makes_object else {MAKES_NO_OBJECT: b""}
        with suppress(S3Error):  # Reveal a missing upload only to authorized clients.
            text = (await find()).meta.get(HEADERS_META, "")
            for name, value in parse_qsl(text, keep_blank_values=True, encoding="latin-1"):
                shown[name.encode("latin-1")] = value.encode("latin-1")
        override_policy_headers(call.request, shown)
    call.access.require("write", call.bucket, call.key)


def _has_policy(call: S3Call) -> bool:
    return call.access.has_policy or bool(call.known_bucket.properties.document(POLICY))
