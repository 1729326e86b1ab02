"""Decides which headers of a write, or of a form part, are stored, verified or rejected.

    stored, and returned by a GET    Content-Type, Content-Encoding, Content-Language,
                                     Content-Disposition, Cache-Control, Expires, X-Dynamo-Meta-*
    verified against the body        Content-MD5, X-Dynamo-SHA256, Content-Digest, Repr-Digest,
                                     Digest, X-Amz-Content-SHA256, X-Amz-Checksum-SHA256
    preconditions                    If-Match, If-None-Match
    rejected                         other preconditions, other Content-* and X-Dynamo-*, and other
                                     stores' headers for copying, ACLs, expiry and so on

All other headers concern the connection, the client or a response, and are ignored.
"""

import re
from collections.abc import Callable, Mapping
from functools import lru_cache

from dynamo.api.limits import CONTENT_TYPE_CHARS_MAX
from dynamo.errors import BadRequest, MetadataTooLarge, UnsupportedFeature
from dynamo.http.request import Request
from dynamo.http.request_body import read_all
from dynamo.http.route_description import ParameterTypes, documented
from dynamo.kernel.coordinator.requests import Upload
from dynamo.kernel.model.formats.metadata import (
    HTTP_HEADER_NAMES,
    HTTP_HEADER_PREFIX,
    is_user_meta_name,
)
from dynamo.rest.conditional_requests import reject_unsupported_conditions
from dynamo.rest.digests import format_header_name, with_digest_checks, with_signed_hash_check
from dynamo.runtime.worker_threads import Executor
from dynamo.text.cache_control import is_stored_cache_control

Fields = Mapping[bytes, bytes]

META_BYTES_MAX = 8192
META_PREFIX = b"x-dynamo-meta-"

STORED_HEADERS = {name.encode(): name.title().encode() for name in HTTP_HEADER_NAMES}
"""Standard headers stored with a file. Content-Type has its own field."""

CONTENT_ENCODING = ":content-encoding"

_HARMLESS_CONTENT_HEADERS = frozenset(
    (b"content-type", b"content-length", b"content-location", b"content-id")
)
"""Content-* headers that are allowed and need not be stored. Content-Location concerns only the
request (RFC 9110 §8.7), and Content-ID only the part of a form."""
_OBSOLETE_HEADERS = frozenset((b"content-version", b"content-script-type", b"content-style-type"))
"""Obsolete HTTP headers that are safe to ignore."""
_RESPONSE_HEADERS = frozenset(
    (
        b"content-security-policy",
        b"x-dynamo-coordinator",
        b"x-dynamo-replicas",
        b"x-dynamo-siblings",
        b"x-dynamo-version",
    )
)
"""Response headers, ignored because copy tools echo them in uploads."""
_PLAIN_TRANSFER = (b"binary", b"8bit", b"7bit")

DIGEST_HEADERS = frozenset(
    (
        b"content-md5",
        b"content-digest",
        b"repr-digest",
        b"digest",
        b"x-dynamo-sha256",
        b"x-amz-checksum-sha256",
        b"x-amz-checksum-algorithm",
        b"x-amz-checksum-type",
    )
)
SUPPORTED_ON_PART = frozenset((*STORED_HEADERS, *DIGEST_HEADERS, META_PREFIX))
"""Headers supported on the file part of a form."""
SUPPORTED_ON_DELETE = frozenset((b"x-dynamo-context", b"if-match", b"if-none-match"))
"""Headers supported when deleting a file."""
SUPPORTED_ON_PUT = SUPPORTED_ON_PART | SUPPORTED_ON_DELETE
"""Headers supported on the PUT of a file."""
SUPPORTED_ON_FORM = frozenset((META_PREFIX,))
"""Request headers supported on a form upload."""
NO_HEADERS: frozenset[bytes] = frozenset()

CONTEXT_HEADERS: ParameterTypes = {
    "X-Dynamo-Context": documented(
        str, "The causal context of a read. The write replaces only the siblings that it covers."
    ),
    "If-Match": documented(
        str, "Only if the file has one of these ETags in quotes. `*`: if it exists."
    ),
    "If-None-Match": documented(
        str, "Only if the file has none of these ETags. `*`: if it is missing."
    ),
}
"""OpenAPI descriptions of the `SUPPORTED_ON_DELETE` headers."""
STORED_HEADER_TYPES: ParameterTypes = {
    name.decode(): documented(str, "Stored, and returned by a GET.")
    for name in STORED_HEADERS.values()
}
DIGEST_HEADER_TYPES: ParameterTypes = {
    "Content-MD5": documented(str, "The MD5 that the body must have, in base64."),
    "X-Dynamo-SHA256": documented(
        str, "The SHA-256 that the body must have, in hex.", pattern="^[0-9a-fA-F]{64}$"
    ),
    "Content-Digest": documented(
        str, "`sha-256=:BASE64:` or `md5=:BASE64:` of the body (RFC 9530)."
    ),
}
FILE_HEADERS: ParameterTypes = {**STORED_HEADER_TYPES, **DIGEST_HEADER_TYPES}
"""OpenAPI descriptions of the common `SUPPORTED_ON_PART` headers."""

_SIGNIFICANT_HEADER = re.compile(
    rb"content-|(repr-)?digest\Z|x-dynamo-|x-(http-)?method|x-copy-from|x-delete-(at|after)|x-object-meta-"
    rb"|x-(amz|goog)-(meta|copy|acl|grant|tagging|storage|server-side|object-lock|website|if-"
    rb"|checksum-|metadata|mfa|write-offset|trailer|hash)"
    rb"|x-minio-(replication|internal)-(server-side-)?encrypt"
    rb"|x-ms-(meta|copy|blob|lease|if-|tags|access|content|range|expiry)"
)
"""Matches headers that change a write's meaning, and must be rejected if unsupported."""


def reject_unsupported_headers(fields: Fields, supported: frozenset[bytes] = NO_HEADERS) -> None:
    """Reject a write with a significant header that is not in `supported`.

    An ignored precondition could lose data, and an ignored Content-Encoding makes a file
    unreadable.
    """
    reject_unsupported_conditions(fields, supported)
    for name in _significant_headers(tuple(fields)):
        if name not in supported:
            _reject_header(name, fields[name], supported)
    if b"trailer" in fields:
        for name in fields[b"trailer"].lower().split(b","):
            if name.strip() in STORED_HEADERS or _SIGNIFICANT_HEADER.match(name.strip()):
                raise UnsupportedFeature(
                    f"{format_header_name(name)} is not supported as a trailer. Send it "
                    "before the body."
                )
    is_aws_chunked = fields.get(b"x-amz-content-sha256", b"").startswith(b"STREAMING-")
    if is_aws_chunked or b"aws-chunked" in fields.get(b"content-encoding", b"").lower():
        raise UnsupportedFeature(
            "The encoding aws-chunked is not supported. Send the body as it is."
        )


@lru_cache(maxsize=100)  # A client sends the same headers with all of its writes.
def _significant_headers(names: tuple[bytes, ...]) -> tuple[bytes, ...]:
    """Return the header names that cannot safely be ignored."""
    harmless = _HARMLESS_CONTENT_HEADERS | _OBSOLETE_HEADERS | _RESPONSE_HEADERS
    return tuple(name for name in names if _SIGNIFICANT_HEADER.match(name) and name not in harmless)


def _reject_header(name: bytes, value: bytes, supported: frozenset[bytes]) -> None:
    """Reject an unsupported header, unless it is allowed metadata or a no-op encoding."""
    if META_PREFIX in supported and name.startswith(META_PREFIX):
        return
    if name == b"content-transfer-encoding" and value.lower() in _PLAIN_TRANSFER:
        return
    if name.startswith(b"x-dynamo-"):
        titles = [
            format_header_name(header)
            for header in sorted(supported)
            if header.startswith(b"x-dynamo-")
        ]
        title_list = ", ".join(titles).replace("Meta-", "Meta-NAME") or "none"
        raise BadRequest(
            "bad_header",
            f"{format_header_name(name)} is not supported here. Supported are: {title_list}.",
        )
    if name == b"content-encoding":
        raise BadRequest(
            "bad_encoding", "Send the body of this request without Content-Encoding.", 415
        )
    advice = ". Send X-Dynamo-Meta-NAME instead" if b"meta-" in name else ""
    raise UnsupportedFeature(f"{format_header_name(name)} is not supported here{advice}.")


def read_upload(request: Request, in_thread: Executor) -> Upload:
    """Return the body to store, with the type, metadata and digests from the request's headers."""
    fields = request.head.fields
    content_type = decode_stored_header(fields.get(b"content-type", b""))
    if len(content_type) > CONTENT_TYPE_CHARS_MAX:
        raise BadRequest("bad_header", "The Content-Type is too long.")
    body = with_digest_checks(request.body, fields, in_thread)
    return Upload(body=body, content_type=content_type, meta=read_stored_headers(fields))


def read_stored_headers(fields: Fields) -> dict[str, str]:
    """Return the headers to store with a file, in the form of `Version.meta`."""
    meta, size = read_meta(fields, META_PREFIX, decode_stored_header)
    for name in STORED_HEADERS.keys() & fields.keys():
        size += len(name) + len(fields[name])
    if size > META_BYTES_MAX:
        raise MetadataTooLarge("metadata", META_BYTES_MAX)
    if "" in meta:
        raise BadRequest("bad_header", "An X-Dynamo-Meta- header has no name after the prefix.")
    return meta


async def read_small_body(request: Request, limit: int, label: str = "body") -> bytes:
    """Read a small body into memory, and verify its signed hash. Raise `TooLarge` above `limit`."""
    return await read_all(with_signed_hash_check(request.body, request.head.fields), limit, label)


def decode_stored_header(value: bytes) -> str:
    """Decode the value of a header that is to be stored. Raise `BadRequest` if it is not UTF-8."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        raise BadRequest("bad_header", "A header to be stored is not valid UTF-8.") from None


def read_meta(
    fields: Mapping[bytes, bytes], prefix: bytes, decode: Callable[[bytes], str]
) -> tuple[dict[str, str], int]:
    """Return the headers to store with a file, and the size of the user metadata in bytes.

    User metadata headers begin with `prefix`, which is not counted.
    """
    meta: dict[str, str] = {}
    user_bytes = 0
    for name, value in fields.items():
        if name.startswith(prefix):
            if not is_user_meta_name(name):  # Possible in forms and presigned URLs.
                raise BadRequest(
                    "bad_header", "A metadata name contains a colon or a control character."
                )
            meta[name.removeprefix(prefix).decode("latin-1")] = decode(value)
            user_bytes += len(name) - len(prefix) + len(value)
        elif name in STORED_HEADERS and value:
            text = decode(value)
            if name != b"cache-control" or is_stored_cache_control(text):
                meta[HTTP_HEADER_PREFIX + name.decode()] = text
    return meta, user_bytes
