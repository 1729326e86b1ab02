"""Encodes a request to another S3 store, and decides when to send it again in another form."""

import hashlib
from collections.abc import Mapping
from urllib.parse import quote, urlencode

import attrs

from dynamo.features.access.rules.signature_v4 import SignedRequestParts
from dynamo.features.s3_client.responses import ErrorResponse, Headers
from dynamo.features.s3_client.signing import S3RequestSigner
from dynamo.text.keys import StoreKey

CORRECTIONS_MAX = 2
"""One for the store's region, and one for its clock."""

_EMPTY_SHA256 = hashlib.sha256().digest()


@attrs.define(eq=False, repr=False)
class S3Request:
    """One request, over all its attempts. Without a key id, it is anonymous."""

    signer: S3RequestSigner
    store_key: StoreKey
    method: str
    path: str
    """/BUCKET/KEY, not yet quoted."""

    query: Mapping[str, str]
    headers: Headers
    body_sha256: bytes = _EMPTY_SHA256
    _correction_count: int = attrs.field(default=0, init=False)

    def encode(self, *, accepts_compression: bool = False) -> tuple[bytes, dict[bytes, bytes]]:
        """Return the request's target and its headers, signed for the present time."""
        path = quote(self.path).encode()
        query = urlencode(self.query, quote_via=quote).encode()
        fields = {**self.headers, b"x-amz-content-sha256": self.body_sha256.hex().encode()}
        if self.store_key.id:
            parts = SignedRequestParts(self.method.encode(), path, query, fields)
            fields = self.signer.sign(parts, self.store_key)
        if accepts_compression:  # Unsigned, because Cloudflare rewrites this header.
            fields[b"accept-encoding"] = b"gzip, br, zstd"
        return path + b"?" + query if query else path, fields

    def correct(self, error: ErrorResponse) -> bool:
        """Adopt the region or time that an error names. Return True if another attempt is due."""
        if self._correction_count == CORRECTIONS_MAX or not self.signer.adapt_to_error(error):
            return False
        self._correction_count += 1
        return True

    def is_decompressed(self, status: int, headers: Headers) -> bool:
        """Return True if the store may have decompressed the file that it sends, as R2 does.

        An attempt with `accepts_compression` then gets the stored bytes. Always accepting it is no
        solution, since other files would be compressed.
        """
        is_file = bool(self.path[1:].partition("/")[2]) and self.query.keys() <= {"versionId"}
        is_changed = headers.get(b"etag", b"").startswith(b"W/") or b"content-length" not in headers
        return is_file and self.method in ("GET", "HEAD") and status < 300 and is_changed
