"""AWS Signature Version 4, in the `Authorization` header or a presigned URL.

See "Signature Version 4 signing process" in the AWS documentation. S3's rules apply: the path is
encoded once and is not normalized.
"""

import hashlib
import hmac
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import lru_cache
from operator import itemgetter
from typing import ClassVar
from urllib.parse import quote_from_bytes, unquote_to_bytes

import attrs
import msgspec

from dynamo.errors import AccessDenied
from dynamo.http.query import CACHED_PARAMETERS_MAX, parse_query
from dynamo.text.keys import LINK_S_MAX, decode_credential

ALGORITHM = b"AWS4-HMAC-SHA256"
UNSIGNED = b"UNSIGNED-PAYLOAD"

SESSION_TOKEN = b"x-amz-security-token"

EMPTY_SHA256 = hashlib.sha256().hexdigest().encode()

CLOCK_SKEW_S_MAX = 15 * 60
"""Maximum clock skew between client and node."""

Fields = Mapping[bytes, bytes]

_HEADER = re.compile(
    rb"AWS4-HMAC-SHA256\s+Credential=([^,]*[^,\s])\s*,\s*SignedHeaders=([^,\s]+)\s*,"
    rb"\s*Signature=([0-9a-f]{64})\s*"
)
_TIME = re.compile(rb"([0-9]{4})([0-9]{2})([0-9]{2})T([0-9]{2})([0-9]{2})([0-9]{2})Z")
_QUERY_HEADER = re.compile(
    rb"content-(?:md5|type)|x-amz-(?!algorithm|checksum-|content-sha256|credential|date|expires"
    rb"|sdk-|security-token|signature|signedheaders|user-agent).+"
)
"""Matches the headers that a presigned URL may carry as query parameters."""

_get_link_parameters = itemgetter(
    b"X-Amz-Algorithm",
    b"X-Amz-Credential",
    b"X-Amz-Date",
    b"X-Amz-SignedHeaders",
    b"X-Amz-Signature",
)
"""Extracts the required parameters of a presigned URL."""

_RESERVED = re.compile(rb"[^A-Za-z0-9_.~-]")
"""Matches a byte that is escaped in a signed query."""


class SignedRequestParts(msgspec.Struct, frozen=True):
    """The parts of a request that a signature covers."""

    method: bytes
    path: bytes
    """The path as it was sent, percent-encoded."""

    query: bytes
    """The query as it was sent, without the question mark."""

    fields: Fields
    host_bucket: bytes = b""
    """`/BUCKET` for a virtual-hosted-style request, otherwise empty."""


class ClientSignature(msgspec.Struct, frozen=True):
    key_id: str
    time: bytes
    """Time of the signature, such as b"20261219T153700Z"."""

    scope: bytes
    """The credential scope, such as b"20261219/us-east-1/s3/aws4_request"."""

    signed_headers: tuple[bytes, ...]
    value: bytes

    payload: bytes
    """The body's SHA-256 in hex, or a marker such as `UNSIGNED`."""

    is_link: bool = False
    """True for a presigned URL."""

    version: ClassVar[str] = ALGORITHM.decode()

    @property
    def signed_at(self) -> float:
        return parse_amz_date(self.time)

    def is_signed_with(self, secret: str, line: SignedRequestParts) -> bool:
        key = signing_key(secret, self.scope)
        if hmac.compare_digest(sign(key, self._string_to_sign(line.path, line)), self.value):
            return True
        # Some clients percent-encode the signed path differently from the path they send.
        paths = {_canonical_path(line.path), line.path}
        return any(
            hmac.compare_digest(sign(key, self._string_to_sign(path, original)), self.value)
            for encoded_line in _restore_accept_encoding(line, self.signed_headers)
            for original in _pre_proxy_variants(encoded_line)
            for path in paths
        )

    def require_body_of_signer(self) -> None:
        """Reject a presigned URL whose holder could choose the body.

        A signature in a header is sent by the signer, who may leave the body's integrity to TLS.
        """
        if self.is_link and self.payload == UNSIGNED:
            raise AccessDenied(
                "bad_link",
                "The body of this request names files, but the presigned URL does not cover it. "
                "Sign the body's SHA-256 in place of UNSIGNED-PAYLOAD, and send it as "
                "X-Amz-Content-SHA256. Or send the request with an Authorization header.",
            )

    def describe(self, line: SignedRequestParts) -> dict[str, bytes]:
        """Return the expected StringToSign and CanonicalRequest, for error responses."""
        return {
            "StringToSign": self._string_to_sign(line.path, line),
            "CanonicalRequest": self._canonical_request(line.path, line),
        }

    def _string_to_sign(self, path: bytes, line: SignedRequestParts) -> bytes:
        digest = hashlib.sha256(self._canonical_request(path, line)).hexdigest().encode()
        return b"\n".join((ALGORITHM, self.time, self.scope, digest))

    def _canonical_request(self, path: bytes, line: SignedRequestParts) -> bytes:
        fields = line.fields
        if self.is_link and not all(name in fields for name in self.signed_headers):
            # The AWS SDK for JavaScript v2 signs headers, and then moves them into the query.
            query_headers = {name.lower(): value for name, value in parse_query(line.query)}
            fields = {
                **{n: v for n, v in query_headers.items() if n.startswith(b"x-amz-")},
                **fields,
            }
        headers = b"".join(
            [
                b"%b:%b\n" % (name, b" ".join(fields.get(name, b"").split()))
                for name in self.signed_headers
            ]
        )
        names = b";".join(self.signed_headers)
        query = line.query and _canonical_query(line.query)
        return b"\n".join((line.method, path, query, headers, names, self.payload))


@attrs.define
class ChunkSignatureVerifier:
    """Verifies the chained chunk signatures of an aws-chunked body.

    See "Signature calculation: transferring a payload in multiple chunks" in the AWS documentation.
    """

    key: bytes

    time: bytes
    scope: bytes
    previous_signature: bytes
    """The previous signature in the chain, initially the request's seed signature."""

    def check(self, signature: bytes, frame_type: bytes, digest: bytes) -> None:
        """Raise `AccessDenied` unless `signature` signs the frame or trailers with this digest."""
        parts = [b"AWS4-HMAC-SHA256-" + frame_type, self.time, self.scope, self.previous_signature]
        if frame_type == b"PAYLOAD":
            parts.append(EMPTY_SHA256)
        self.previous_signature = sign(self.key, b"\n".join([*parts, digest]))
        if not hmac.compare_digest(signature, self.previous_signature):
            raise AccessDenied("wrong_signature", "A chunk signature in the body does not match.")


def read_signature(line: SignedRequestParts, now: float) -> ClientSignature | None:
    """Parse a request's SigV4 signature, or return None if it has none.

    Raise `AccessDenied` if it is malformed, invalid at Unix time `now`, or omits a required header.
    """
    header = line.fields.get(b"authorization", b"")
    if header.startswith(ALGORITHM):
        if b"X-Amz-Signature=" in line.query:
            raise _bad_signature(
                "The request has two signatures, one in a header and one in the query."
            )
        return _parse_header(header, line.fields, now)
    if b"X-Amz-Signature=" in line.query or b"X-Amz-Algorithm=" in line.query:
        return _parse_presigned(line, now)
    return None


def read_session_token(fields: Fields, query: bytes) -> bytes:
    """Return the session token in a request's headers or query, or b""."""
    in_query = (value for name, value in parse_query(query) if name.lower() == SESSION_TOKEN)
    return fields.get(SESSION_TOKEN) or next(in_query, b"")


def _restore_accept_encoding(
    line: SignedRequestParts, signed_headers: Sequence[bytes]
) -> Iterator[SignedRequestParts]:
    """Yield the request, and then the same with each Accept-Encoding that Go's SDK signs.

    Tunnels replace that header. Only the console's files depend on it, and they need no signature.
    """
    yield line
    if b"accept-encoding" in signed_headers:
        for value in (b"identity", b"gzip"):
            if value != line.fields.get(b"accept-encoding"):
                fields = {**line.fields, b"accept-encoding": value}
                yield msgspec.structs.replace(line, fields=fields)


def _pre_proxy_variants(line: SignedRequestParts) -> Iterator[SignedRequestParts]:
    """Yield the equivalent requests that a proxy may have normalized to this one."""
    framed_line = _restore_framing(line)
    yield framed_line
    yield line
    host = line.fields.get(b"host", b"")
    if b":" not in host.rpartition(b"]")[2]:  # With HTTP/2, HAProxy removes a default port.
        for port in (b":443", b":80"):
            yield msgspec.structs.replace(
                framed_line, fields={**framed_line.fields, b"host": host + port}
            )


def _restore_framing(line: SignedRequestParts) -> SignedRequestParts:
    """Add the framing headers that proxies remove, although some clients sign them."""
    framing_headers = {b"expect": b"100-continue"}
    if b"transfer-encoding" not in line.fields:  # A signed length of 0 must not admit a body.
        framing_headers |= {b"transfer-encoding": b"chunked", b"content-length": b"0"}
    return msgspec.structs.replace(line, fields={**framing_headers, **line.fields})


def _parse_header(header: bytes, fields: Fields, now: float) -> ClientSignature:
    match = _HEADER.fullmatch(header)
    if match is None:
        raise _bad_signature("The Authorization header is not a valid signature (version 4).")
    credential, names, value = match.groups()
    key_id, scope = read_scope(credential)
    time = fields.get(b"x-amz-date") or _convert_http_date(fields.get(b"date", b""))
    require_recent(parse_amz_date(time), now)
    _require_scope_date(time, scope)
    payload = fields.get(b"x-amz-content-sha256")
    if payload is None:
        # Some clients leave the hash out if there is no body.
        if fields.get(b"content-length", b"0") != b"0" or b"transfer-encoding" in fields:
            raise AccessDenied("no_hash", "The header X-Amz-Content-SHA256 is missing.")
        payload = EMPTY_SHA256
    signed_headers = tuple(names.split(b";"))
    _require_signed_headers(signed_headers, fields)
    return ClientSignature(key_id, time, scope, signed_headers, value, payload)


def _parse_presigned(line: SignedRequestParts, now: float) -> ClientSignature:
    parameters = dict(parse_query(line.query))
    try:
        algorithm, credential, time, names, value = _get_link_parameters(parameters)
        lifetime_s = int(parameters.get(b"X-Amz-Expires", b"604800"))
    except KeyError, ValueError:
        raise AccessDenied(
            "bad_link", "The presigned URL is incomplete. Copy all of it, or create a new one."
        ) from None
    if algorithm != ALGORITHM or lifetime_s > LINK_S_MAX:
        raise AccessDenied(
            "bad_link", "The presigned URL has an unsupported algorithm, or lasts more than 7 days."
        )
    key_id, scope = read_scope(credential)
    signed_at = parse_amz_date(time)
    _require_scope_date(time, scope)
    if lifetime_s < 1 or now > signed_at + lifetime_s or now < signed_at - CLOCK_SKEW_S_MAX:
        raise AccessDenied("link_expired", "The presigned URL has expired. Request a new one.")
    signed_headers = tuple(names.split(b";"))
    _require_signed_headers(signed_headers, line.fields)
    payload = line.fields.get(b"x-amz-content-sha256", UNSIGNED)
    return ClientSignature(key_id, time, scope, signed_headers, value, payload, is_link=True)


def presign_query(
    method: bytes,
    path: bytes,
    host: bytes,
    key_id: str,
    secret: str,
    now: float,
    seconds: int,
    parameters: Iterable[tuple[bytes, bytes]] = (),
) -> bytes:
    """Return the query string of a presigned URL that is valid for `seconds`.

    `path` is percent-encoded, but `parameters` are not. `host` includes the port.
    """
    time = _format_amz_date(now)
    scope = time[:8] + b"/us-east-1/s3/aws4_request"
    query = b"&".join(
        (
            *(_uri_encode(name) + b"=" + _uri_encode(value) for name, value in parameters),
            b"X-Amz-Algorithm=" + ALGORITHM,
            b"X-Amz-Credential=" + _uri_encode(key_id.encode() + b"/" + scope),
            b"X-Amz-Date=" + time,
            b"X-Amz-Expires=%d" % seconds,
            b"X-Amz-SignedHeaders=host",
        )
    )
    draft = ClientSignature(key_id, time, scope, (b"host",), b"", UNSIGNED, is_link=True)
    # Some clients send `%2E` as a dot. The canonical path fits both.
    string_to_sign = draft._string_to_sign(
        _canonical_path(path), SignedRequestParts(method, path, query, {b"host": host})
    )
    return query + b"&X-Amz-Signature=" + sign(signing_key(secret, scope), string_to_sign)


@lru_cache(maxsize=1000)
def signing_key(secret: str, scope: bytes) -> bytes:
    """Return the key that signs all requests of one day, region and service."""
    key = b"AWS4" + secret.encode()
    for part in scope.split(b"/"):
        key = hmac.digest(key, part, "sha256")
    return key


def sign(key: bytes, text: bytes) -> bytes:
    signer = _keyed_hmac(key).copy()
    signer.update(text)
    return signer.hexdigest().encode()


@lru_cache(maxsize=1000)  # Initializing an HMAC costs more than signing with it.
def _keyed_hmac(key: bytes) -> hmac.HMAC:
    return hmac.new(key, digestmod="sha256")


def read_scope(credential: bytes) -> tuple[str, bytes]:
    key_id, *scope = credential.rsplit(b"/", 4)  # An id may have slashes.
    if len(scope) != 4 or scope[3] != b"aws4_request":
        raise _bad_signature(
            "The credential of the signature must be ID/DAY/REGION/SERVICE/aws4_request."
        )
    return decode_credential(key_id), credential[len(key_id) + 1 :]


def _require_signed_headers(signed_headers: Sequence[bytes], fields: Fields) -> None:
    """Reject a signature that omits Host or an `X-Amz-*` header, or lists a header twice.

    A long header listed thousands of times would take minutes to verify.
    """
    covered_headers = set(signed_headers)
    if len(covered_headers) < len(signed_headers):
        raise _bad_signature("The signature names a header twice.")
    # Presigned URLs do not sign the payload hash.
    covered_headers.add(b"x-amz-content-sha256")
    unsigned_headers = [name for name in fields.keys() - covered_headers if name[:6] == b"x-amz-"]
    if b"host" not in covered_headers:
        unsigned_headers.append(b"host")
    if unsigned_headers:
        names = ", ".join(sorted(name.decode("latin-1") for name in unsigned_headers))
        raise AccessDenied("unsigned_header", f"These headers must be signed: {names}.")


def require_recent(signed_at: float, now: float) -> None:
    """Reject a signature whose timestamp exceeds the allowed clock skew."""
    age_s = now - signed_at
    if abs(age_s) > CLOCK_SKEW_S_MAX:
        raise AccessDenied(
            "clock_differs",
            f"The signature was made {abs(age_s):.0f} s {'ago' if age_s > 0 else 'in the future'}. "
            f"At most {CLOCK_SKEW_S_MAX} s are allowed. Set the clock of the client.",
        )


def read_query_headers(query: bytes) -> dict[bytes, bytes]:
    """Return the headers that an SDK moved into a presigned URL's query, by lowercase name.

    Checksums are excluded, because SDKs compute them over an empty body.
    """
    if b"Signature=" not in query:
        return {}
    return {name.lower(): value for name, value in parse_query(query) if _is_query_header(name)}


@lru_cache(maxsize=CACHED_PARAMETERS_MAX)
def _is_query_header(name: bytes) -> bool:
    return _QUERY_HEADER.fullmatch(name.lower()) is not None


def _require_scope_date(time: bytes, scope: bytes) -> None:
    """Reject a signature whose date differs from the date in its credential scope."""
    if scope[:9] != time[:8] + b"/":
        raise _bad_signature("The date of the signature does not match its credential scope.")


@lru_cache(maxsize=1000)  # All requests of one second have the same time.
def parse_amz_date(time: bytes) -> float:
    """Return the time of a signature in seconds since the epoch."""
    if match := _TIME.fullmatch(time):
        year, month, day, hour, minute, second = map(int, match.groups())
        with suppress(ValueError):
            return datetime(year, month, day, hour, minute, second, tzinfo=UTC).timestamp()
    raise AccessDenied("no_date", "The signature has no valid time. Send it as X-Amz-Date.")


def read_http_date(text: bytes) -> float | None:
    """Parse an HTTP date into epoch seconds. Return None if it is invalid or before 1970."""
    try:
        moment = parsedate_to_datetime(text.decode("latin-1"))
        moment = moment.astimezone(UTC) if moment.tzinfo else moment.replace(tzinfo=UTC)
    except ValueError, OverflowError:
        return None
    return moment.timestamp() if moment.year >= 1970 else None


def _convert_http_date(text: bytes) -> bytes:
    """Convert an HTTP date to `X-Amz-Date` format. Return other input unchanged."""
    seconds = read_http_date(text)
    return text if seconds is None else _format_amz_date(seconds)


def _format_amz_date(seconds: float) -> bytes:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y%m%dT%H%M%SZ").encode()


def _canonical_query(query: bytes) -> bytes:
    pairs = [
        (_uri_encode(n), _uri_encode(v)) for n, v in parse_query(query) if n != b"X-Amz-Signature"
    ]
    return b"&".join(map(b"=".join, sorted(pairs)))


@lru_cache(maxsize=CACHED_PARAMETERS_MAX)
def _uri_encode(text: bytes) -> bytes:
    return _RESERVED.sub(_escape_byte, text)


def _escape_byte(match: re.Match[bytes]) -> bytes:
    return b"%%%02X" % match[0][0]


def _canonical_path(path: bytes) -> bytes:
    """Re-encode a path canonically, preserving escaped slashes."""
    return b"%2F".join(
        quote_from_bytes(unquote_to_bytes(part), safe="/-_.~").encode()
        for part in re.split(rb"%2[Ff]", path)
    )


def _bad_signature(detail: str) -> AccessDenied:
    return AccessDenied("bad_signature", detail)
