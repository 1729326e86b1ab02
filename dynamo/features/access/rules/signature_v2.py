"""AWS Signature Version 2, in the `Authorization` header or in the query of a link.

boto3 still makes such links for eight regions, such as us-east-1, and some older clients sign
headers so. The source is "Signing and authenticating REST requests" in the AWS documentation.
"""

from __future__ import annotations

import base64
import hmac
from collections.abc import Iterable, Iterator
from urllib.parse import unquote_to_bytes

import attrs

from dynamo.errors import AccessDenied
from dynamo.features.access.rules.signature_v4 import (
    Fields,
    RequestLine,
    read_http_date,
    require_recent,
    signed_in_query,
)
from dynamo.http.query import decode_value, split_query
from dynamo.text.keys import decode_credential

_SIGNED = frozenset(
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
class OldSignature:
    """A signature of version 2, as the client sent it."""

    key_id: str
    date: bytes
    """The value of the Date header. In a link, the time at which the link ends."""

    value: bytes
    is_link: bool = False
    version = "AWS"
    made: float | None = None
    """Time at which the signature was made, in seconds since the epoch, None if it does not say."""

    def is_made_with(self, secret: str, line: RequestLine) -> bool:
        """Return True if `secret` makes this signature for the request."""
        made = (sign_old(secret, text) for text in self._texts(line))
        return any(hmac.compare_digest(each, self.value) for each in made)

    def describe(self, line: RequestLine) -> dict[str, bytes]:
        """Return what a client has to sign for the request, by the name that AWS has for it."""
        return {"StringToSign": next(self._texts(line))}

    def _texts(self, line: RequestLine) -> Iterator[bytes]:
        """Yield each "string to sign" that a client may have used."""
        # A link has the headers that were signed in its query. The client need not send them.
        fields = {**signed_in_query(line.query), **line.fields} if self.is_link else line.fields
        amz = b"".join(
            name + b":" + b" ".join(fields[name].split()) + b"\n"
            for name in sorted(fields)
            if name.startswith(b"x-amz-")
        )
        # An escaped name chooses the same operation as a plain one, so it is covered too.
        parts = sorted(
            (name, decode_value(value) if equals else None)
            for name, equals, value in split_query(line.query)
            if name in _SIGNED
        )
        query = b"&".join(n if v is None else n + b"=" + v for n, v in parts)
        about = (fields.get(b"content-md5", b""), fields.get(b"content-type", b""))
        path = line.host_bucket + line.path
        # botocore signs a slash behind the name of a bucket that it does not send.
        for end in (b"", b"/") if path.count(b"/") == 1 else (b"",):
            resource = path + end + (b"?" + query if query else b"")
            yield b"\n".join((line.method, *about, self.date, amz + resource))


def sign_old(secret: str, text: bytes) -> bytes:
    """Return the signature of a text, in base64."""
    return base64.b64encode(hmac.digest(secret.encode(), text, "sha1"))


def read_old_signature(line: RequestLine, now: float) -> OldSignature | None:
    """Return the signature of a request, or None if the request has none of this version.

    `now` is in seconds since the epoch. Raise `AccessDenied` if the signature is malformed or too
    old.
    """
    scheme, _, given = line.fields.get(b"authorization", b"").partition(b" ")
    if scheme == b"AWS":
        if b"Signature=" in line.query:
            raise AccessDenied(
                "bad_signature",
                "The request has two signatures, one in a header and one in the query.",
            )
        return _from_header(given.strip(), line.fields, now)
    return _from_query(line.query, now) if _is_link(line.query) else None


def require_covered(query: bytes, operations: Iterable[str]) -> None:
    """Refuse a link whose query chooses an operation that its signature does not cover.

    Whoever has a link could add such a parameter. `operations` are those that the query has.
    """
    uncovered = sorted(name for name in operations if name.encode() not in _SIGNED)
    if uncovered and _is_link(query):
        raise AccessDenied(
            "bad_link", f"A presigned URL for ?{'&'.join(uncovered)} needs signature version 4."
        )


def _is_link(query: bytes) -> bool:
    return b"AWSAccessKeyId=" in query and b"Signature=" in query


def _from_header(given: bytes, fields: Fields, now: float) -> OldSignature:
    key_id, colon, value = given.rpartition(b":")
    if not colon or not key_id or not value:
        raise AccessDenied(
            "bad_credentials", "The Authorization header must be AWS, a space, ID:SIGNATURE."
        )
    date = fields.get(b"x-amz-date", fields.get(b"date", b""))
    made = read_http_date(date)
    if made is None:
        raise AccessDenied("no_date", "A signed request needs a valid Date or X-Amz-Date header.")
    require_recent(made, now)
    # X-Amz-Date is signed among the other X-Amz-* headers instead.
    signed_date = b"" if b"x-amz-date" in fields else date
    return OldSignature(decode_credential(key_id), signed_date, value, made=made)


def _from_query(query: bytes, now: float) -> OldSignature:
    given = {name: unquote_to_bytes(value) for name, _, value in split_query(query)}
    expires = given.get(b"Expires", b"")
    if not expires.isdigit() or len(expires) > 18:
        raise AccessDenied("bad_expiry", "A presigned URL needs Expires, as a Unix timestamp.")
    if int(expires) < now:
        raise AccessDenied("link_expired", "The presigned URL has expired. Request a new one.")
    key_id = decode_credential(given.get(b"AWSAccessKeyId", b""))
    return OldSignature(key_id, expires, given.get(b"Signature", b""), is_link=True)
