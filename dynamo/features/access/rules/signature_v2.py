"""AWS Signature Version 2, in the `Authorization` header or a presigned URL.

boto3 still presigns with it in eight regions, including us-east-1, and some other clients sign
headers with it. See "Signing and authenticating REST requests" in the AWS documentation.
"""

import base64
import hmac
from collections.abc import Iterable, Iterator
from contextlib import suppress
from urllib.parse import unquote_to_bytes

import attrs

from dynamo.errors import AccessDenied
from dynamo.features.access.rules.signature_v4 import (
    SESSION_TOKEN,
    Fields,
    SignedRequestParts,
    parse_amz_date,
    read_http_date,
    read_query_headers,
    read_session_token,
    require_recent,
)
from dynamo.http.query import decode_value, split_query
from dynamo.text.keys import decode_credential

_SIGNED_PARAMETERS = frozenset(
    (
        *(b"accelerate", b"acl", b"analytics", b"cors", b"defaultObjectAcl", b"delete"),
        *(b"inventory", b"lifecycle", b"location", b"logging", b"metrics", b"notification"),
        *(b"object-lock", b"partNumber", b"policy", b"replication", b"requestPayment", b"restore"),
        *(b"select", b"select-type", b"storageClass", b"tagging", b"torrent"),
        *(b"uploadId", b"uploads", b"versionId", b"versioning", b"versions", b"website"),
        *(b"response-cache-control", b"response-content-disposition", b"response-content-encoding"),
        *(b"response-content-language", b"response-content-type", b"response-expires"),
    )
)
"""Query parameters that the signature covers."""


@attrs.frozen
class SignatureV2:
    key_id: str
    date: bytes
    """The Date header, or the Expires parameter of a presigned URL."""

    value: bytes
    is_link: bool = False
    version = "AWS"
    signed_at: float | None = None
    """Signing time in seconds since the epoch, or None if unknown."""

    def is_signed_with(self, secret: str, line: SignedRequestParts) -> bool:
        signatures = (sign_v2(secret, text) for text in self._strings_to_sign(line))
        return any(hmac.compare_digest(signature, self.value) for signature in signatures)

    def describe(self, line: SignedRequestParts) -> dict[str, bytes]:
        """Return the expected StringToSign, for error responses."""
        return {"StringToSign": next(self._strings_to_sign(line))}

    def _strings_to_sign(self, line: SignedRequestParts) -> Iterator[bytes]:
        """Yield each "string to sign" that a client may have used."""
        # A presigned URL may carry its signed headers in the query instead.
        fields = {**read_query_headers(line.query), **line.fields} if self.is_link else line.fields
        yield from self._strings_for_headers(fields, line)
        if self.is_link and (token := read_session_token(fields, line.query)):
            yield from self._strings_for_headers({**fields, SESSION_TOKEN: token}, line)

    def _strings_for_headers(self, fields: Fields, line: SignedRequestParts) -> Iterator[bytes]:
        amz_headers = b"".join(
            name + b":" + b" ".join(fields[name].split()) + b"\n"
            for name in sorted(fields)
            if name.startswith(b"x-amz-")
        )
        # An escaped name chooses the same operation as a plain one, so it is covered too.
        parts = sorted(
            (name, decode_value(value) if equals else None)
            for name, equals, value in split_query(line.query)
            if name in _SIGNED_PARAMETERS
        )
        query = b"&".join(name if value is None else name + b"=" + value for name, value in parts)
        content_headers = (fields.get(b"content-md5", b""), fields.get(b"content-type", b""))
        path = line.host_bucket + line.path
        # botocore signs a trailing slash after the bucket name, but does not send it.
        for suffix in (b"", b"/") if path.count(b"/") == 1 else (b"",):
            resource = path + suffix + (b"?" + query if query else b"")
            yield b"\n".join((line.method, *content_headers, self.date, amz_headers + resource))


def sign_v2(secret: str, text: bytes) -> bytes:
    """Return the base64 HMAC-SHA1 signature of `text`."""
    return base64.b64encode(hmac.digest(secret.encode(), text, "sha1"))


def read_signature_v2(line: SignedRequestParts, now: float) -> SignatureV2 | None:
    """Parse a request's SigV2 signature, if any. Raise `AccessDenied` if malformed or expired."""
    scheme, _, credential = line.fields.get(b"authorization", b"").partition(b" ")
    if scheme == b"AWS":
        if b"Signature=" in line.query:
            raise AccessDenied(
                "bad_signature",
                "The request has two signatures, one in a header and one in the query.",
            )
        return _parse_header(credential.strip(), line.fields, now)
    return _parse_presigned(line.query, now) if _is_presigned(line.query) else None


def require_signed_subresources(query: bytes, operations: Iterable[str]) -> None:
    """Reject a SigV2 presigned URL with an unsigned subresource, which anyone could have added."""
    unsigned_names = sorted(name for name in operations if name.encode() not in _SIGNED_PARAMETERS)
    if unsigned_names and _is_presigned(query):
        raise AccessDenied(
            "bad_link",
            f"A presigned URL for ?{'&'.join(unsigned_names)} needs signature version 4.",
        )


def _is_presigned(query: bytes) -> bool:
    return b"AWSAccessKeyId=" in query and b"Signature=" in query


def _parse_header(credential: bytes, fields: Fields, now: float) -> SignatureV2:
    key_id, colon, value = credential.rpartition(b":")
    if not colon or not key_id or not value:
        raise AccessDenied(
            "bad_credentials", "The Authorization header must be AWS, a space, ID:SIGNATURE."
        )
    date = fields.get(b"x-amz-date", fields.get(b"date", b""))
    signed_at = read_http_date(date)
    with suppress(AccessDenied):
        signed_at = parse_amz_date(date)  # The SDK for Ruby sends the form of version 4.
    if signed_at is None:
        raise AccessDenied("no_date", "A signed request needs a valid Date or X-Amz-Date header.")
    require_recent(signed_at, now)
    # X-Amz-Date is signed among the other X-Amz-* headers instead.
    signed_date = b"" if b"x-amz-date" in fields else date
    return SignatureV2(decode_credential(key_id), signed_date, value, signed_at=signed_at)


def _parse_presigned(query: bytes, now: float) -> SignatureV2:
    parameters = {name: unquote_to_bytes(value) for name, _, value in split_query(query)}
    expires = parameters.get(b"Expires", b"")
    if not expires.isdigit() or len(expires) > 18:
        raise AccessDenied("bad_expiry", "A presigned URL needs Expires, as a Unix timestamp.")
    if int(expires) < now:
        raise AccessDenied("link_expired", "The presigned URL has expired. Request a new one.")
    key_id = decode_credential(parameters.get(b"AWSAccessKeyId", b""))
    return SignatureV2(key_id, expires, parameters.get(b"Signature", b""), is_link=True)
