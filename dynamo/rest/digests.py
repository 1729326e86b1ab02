"""Verifies a request body against the digests that the client sent.

A mismatch fails the final read, so nothing is stored. `with_digest_checks` parses the REST headers;
the S3 API builds its own `DigestClaim`s.
"""

import base64
import hashlib
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Protocol

import msgspec
from twisted.internet.defer import Deferred

from dynamo.errors import BadRequest
from dynamo.runtime.byte_source import ByteSource
from dynamo.runtime.worker_threads import LARGE_BYTES, Executor

UNSIGNED_PAYLOAD = b"UNSIGNED-PAYLOAD"
"""The X-Amz-Content-SHA256 value for an unsigned body."""

_DIGEST = re.compile(r"\s*([A-Za-z0-9-]+)=(:?)([A-Za-z0-9+/=]*)\2\s*")
_DIGEST_SIZES = {"md5": 16, "sha256": 32}
_ALGORITHMS = {"md5": "md5", "sha-256": "sha256"}
"""Maps algorithm names in Digest headers to `hashlib` names."""
_PLAIN_DIGESTS = (
    (b"content-md5", "md5", False),
    (b"x-dynamo-sha256", "sha256", True),
    (b"x-amz-content-sha256", "sha256", True),
    (b"x-amz-checksum-sha256", "sha256", False),
)
_DIGEST_LISTS = (b"content-digest", b"repr-digest", b"digest")
_DIGEST_HEADERS = frozenset((*(name for name, _, _ in _PLAIN_DIGESTS), *_DIGEST_LISTS))


class Checksum(Protocol):
    """An incremental checksum, like a `hashlib` object."""

    def update(self, data: bytes, /) -> None: ...

    def digest(self) -> bytes: ...


class DigestClaim(msgspec.Struct, frozen=True):
    """A digest that the client declared for the body."""

    algorithm: str
    digest: bytes
    make_error: Callable[[DigestClaim, bytes], Exception]
    """Builds the mismatch error from this claim and the actual digest."""


class DigestVerifyingBody:
    """A `ByteSource` that computes and verifies digests while it is read."""

    def __init__(
        self,
        source: ByteSource,
        claims: Sequence[DigestClaim],
        checksums: Mapping[str, Checksum] = frozendict(),
        in_thread: Executor | None = None,
    ) -> None:
        """`checksums` supplies hash objects by algorithm; other claims use `hashlib`. `in_thread`
        offloads the hashing of large reads."""
        self.length = source.length
        self._source = source
        self._claims = claims
        self._in_thread = in_thread
        self._checksums = dict(checksums)
        for claim in claims:
            if claim.algorithm not in self._checksums:
                self._checksums[claim.algorithm] = hashlib.new(
                    claim.algorithm, usedforsecurity=False
                )
        self._pending_update: Deferred[None] | None = None
        """The hash update running in a worker thread, if any."""

    async def read(self, size: int) -> bytes:
        """Read up to `size` bytes. At the end of the body, raise if a digest does not match."""
        data = await self._source.read(size)
        if self._pending_update is not None:
            await self._wait_for_thread()
        if self._in_thread is not None and len(data) >= LARGE_BYTES:
            # Hash in parallel with the caller's processing.
            self._pending_update = self._in_thread(lambda: self._update(data))
        else:
            self._update(data)
        if len(data) < size:
            if self._pending_update is not None:
                await self._wait_for_thread()
            for claim in self.claims():
                actual = self._checksums[claim.algorithm].digest()
                if actual != claim.digest:
                    raise claim.make_error(claim, actual)
        return data

    def claims(self) -> Iterable[DigestClaim]:
        """Return the digests to verify. Called after the whole body has been read."""
        return self._claims

    async def _wait_for_thread(self) -> None:
        update, self._pending_update = self._pending_update, None
        assert update is not None
        await update

    def _update(self, data: bytes) -> None:
        for checksum in self._checksums.values():
            checksum.update(data)


def decode_digest(encoded: bytes | str, size: int, *, is_hex: bool = False) -> bytes | None:
    """Decode a base64 or hex digest of `size` bytes. Return None if it is invalid."""
    try:
        text = encoded.decode("ascii") if isinstance(encoded, bytes) else encoded
        digest = bytes.fromhex(text) if is_hex else base64.b64decode(text, validate=True)
    except ValueError:
        return None
    return digest if len(digest) == size else None


def with_signed_hash_check(body: ByteSource, fields: Mapping[bytes, bytes]) -> ByteSource:
    """Wrap a body so that it is verified against the signed X-Amz-Content-SHA256."""
    name = b"x-amz-content-sha256"
    encoded = fields.get(name, UNSIGNED_PAYLOAD)
    if encoded == UNSIGNED_PAYLOAD:
        return body
    return DigestVerifyingBody(
        body,
        [DigestClaim("sha256", _require_digest(encoded, True, "sha256", name), _signature_error)],
    )


def with_digest_checks(
    body: ByteSource, fields: Mapping[bytes, bytes], in_thread: Executor | None = None
) -> ByteSource:
    """Wrap a body so that all digest headers are verified. Raise `BadRequest` if they conflict."""
    if _DIGEST_HEADERS.isdisjoint(fields):
        return body
    return DigestVerifyingBody(body, read_digest_claims(fields), in_thread=in_thread)


def read_digest_claims(fields: Mapping[bytes, bytes]) -> list[DigestClaim]:
    digests: dict[str, bytes] = {}
    for name, algorithm, is_hex in _PLAIN_DIGESTS:
        encoded = fields.get(name)
        if encoded is not None and encoded != UNSIGNED_PAYLOAD:
            _add_digest(digests, algorithm, _require_digest(encoded, is_hex, algorithm, name), name)
    for name in _DIGEST_LISTS:
        if name in fields:
            _read_digest_list(digests, name, fields[name].decode("latin-1"))
    return [DigestClaim(name, digests[name], _mismatch_error) for name in sorted(digests)]


def _signature_error(claim: DigestClaim, actual: bytes) -> BadRequest:
    return BadRequest(
        "digest_mismatch", "The body is not the one that was signed. Nothing was changed."
    )


def _mismatch_error(claim: DigestClaim, actual: bytes) -> BadRequest:
    return BadRequest(
        "digest_mismatch",
        f"The body's {claim.algorithm.upper()} is {actual.hex()}, "
        f"but the request says {claim.digest.hex()}. Nothing was stored.",
    )


def _read_digest_list(digests: dict[str, bytes], name: bytes, header: str) -> None:
    """Add the list in `header` to `digests`.

    The form is `sha-256=:BASE64:, md5=:BASE64:` (RFC 9530), or the same without colons (RFC 3230).
    """
    has_digest = False
    for item in header.split(","):
        match = _DIGEST.fullmatch(item)
        if match is not None and (algorithm := _ALGORITHMS.get(match[1].lower())):
            has_digest = True
            digest = _require_digest(match[3].encode(), False, algorithm, name)
            _add_digest(digests, algorithm, digest, name)
    if not has_digest:
        raise BadRequest("bad_digest", f"{format_header_name(name)} has no sha-256 or md5 digest.")


def _add_digest(digests: dict[str, bytes], algorithm: str, digest: bytes, name: bytes) -> None:
    """Record the digest from header `name`. Raise `BadRequest` if it conflicts with another."""
    if digests.setdefault(algorithm, digest) != digest:
        raise BadRequest(
            "digest_mismatch", f"{format_header_name(name)} contradicts another digest."
        )


def _require_digest(encoded: bytes, is_hex: bool, algorithm: str, name: bytes) -> bytes:
    size = _DIGEST_SIZES[algorithm]
    digest = decode_digest(encoded, size, is_hex=is_hex)
    if digest is None:
        raise BadRequest(
            "bad_digest",
            f"{format_header_name(name)} must be a digest of {size} bytes, encoded as text.",
        )
    return digest


def format_header_name(name: bytes) -> str:
    """Return a header name in its conventional capitalization, such as Content-MD5."""
    title = name.strip().decode("latin-1").title()
    return title.replace("Md5", "MD5").replace("Sha256", "SHA256")
