"""Checks a body against the digests that its client sends, and computes its ETag and checksums."""

import hashlib
import hmac
import re
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from dynamo.features.s3.aws_chunked import AwsChunkedDecoder
from dynamo.features.s3.checksum_algorithms import new_checksum
from dynamo.features.s3.checksum_sizes import CHECKSUM_SIZES
from dynamo.features.s3.checksums import (
    CHECKSUM_HEADER_PREFIX,
    claimed_checksums,
    encode_digest,
    read_algorithm,
)
from dynamo.features.s3.errors import S3Error, invalid_request
from dynamo.kernel.model.formats.metadata import CHECKSUM_META_PREFIX
from dynamo.rest.digests import Checksum, DigestClaim, DigestVerifyingBody, decode_digest
from dynamo.runtime.byte_source import ByteSource
from dynamo.runtime.worker_threads import Executor
lazy from dynamo.features.s3.call import S3Call

_SHA256 = re.compile(rb"[0-9a-f]{64}")
_MD5_BYTES = 16


class DeclaredDigests(msgspec.Struct, frozen=True):
    """The digests declared in an upload's headers and trailers."""

    claims: Sequence[DigestClaim] = ()
    """Digests that are verified but not stored: Content-MD5 and the signed payload hash."""

    checksums: Mapping[str, str] = frozendict()
    """Base64 checksums to verify and store, by algorithm."""

    trailer_algorithm: str | None = None
    """Algorithm of a checksum that follows in a trailer."""


class ChecksummedBody(DigestVerifyingBody):
    """A verified body stream that also computes the object's ETag and checksums."""

    def __init__(
        self,
        source: ByteSource,
        digests: DeclaredDigests,
        algorithm: str | None,
        in_thread: Executor,
    ) -> None:
        """`algorithm` selects a checksum to compute even if the client sent none."""
        self._digests = digests
        self._stored_algorithms = sorted(
            filter(None, {*digests.checksums, digests.trailer_algorithm, algorithm})
        )
        checksums: dict[str, Checksum] = {"md5": hashlib.md5(usedforsecurity=False)}
        for name in self._stored_algorithms:
            checksums[name] = new_checksum(name)
        super().__init__(source, digests.claims, checksums, in_thread)

    def claims(self) -> Iterator[DigestClaim]:
        yield from self._claims
        for algorithm, checksum in (*self._digests.checksums.items(), *self._read_trailer()):
            digest = decode_digest(checksum, CHECKSUM_SIZES[algorithm]) or b""
            # Require canonical base64. Python's decoder also accepts other forms.
            yield DigestClaim(
                algorithm, digest if encode_digest(digest) == checksum else b"", _wrong_checksum
            )

    def _read_trailer(self) -> list[tuple[str, str]]:
        """Return the trailing checksum, if any. Raise `S3Error` unless it matches
        `x-amz-trailer`."""
        trailer_algorithm = self._digests.trailer_algorithm
        trailers = self._source.trailers if isinstance(self._source, AwsChunkedDecoder) else {}
        if not trailers and (
            trailer_algorithm is None or trailer_algorithm in self._digests.checksums
        ):
            # AWS's SDK for Java announces a trailer, but can send the checksum as a header instead.
            return []
        if not trailers:
            raise S3Error(
                400, "MalformedTrailerError", "The declared trailing checksum is missing."
            )
        if trailer_algorithm is None or trailers.keys() != {
            CHECKSUM_HEADER_PREFIX + trailer_algorithm
        }:
            raise S3Error(
                400,
                "MalformedTrailerError",
                "The trailers do not match x-amz-trailer. Nothing was stored.",
            )
        return [(trailer_algorithm, trailers[CHECKSUM_HEADER_PREFIX + trailer_algorithm])]

    def describe(self, key: bytes | None) -> dict[str, str]:
        """Return the ETag and checksums of the fully read body, for `Upload.describe`.

        The ETag is the MD5. With SSE-C it is an HMAC under `key`, so that listings reveal nothing
        about the content. AWS does not use the MD5 there either.
        """
        md5 = self._checksums["md5"].digest()
        meta = {"etag": (hmac.digest(key, md5, "md5") if key else md5).hex()}
        for name in self._stored_algorithms:
            meta[CHECKSUM_META_PREFIX + name] = encode_digest(self._checksums[name].digest())
        return meta


def read_digests(call: S3Call, *, has_checksum: bool = True) -> DeclaredDigests:
    """Parse digest headers. `has_checksum` is False if `x-amz-checksum-*` is not about the body."""
    if not has_checksum:
        return DeclaredDigests(_read_digest_claims(call))
    checksums = claimed_checksums(call.fields)
    trailer_algorithm = _read_trailer_algorithm(call)
    sdk_algorithm = call.header("x-amz-sdk-checksum-algorithm")
    if sdk_algorithm is not None and read_algorithm(sdk_algorithm) not in {
        *checksums,
        trailer_algorithm,
    }:
        raise S3Error(
            400,
            "BadDigest" if checksums else "InvalidRequest",
            f"The request names the checksum algorithm {sdk_algorithm}, but has no such checksum.",
        )
    return DeclaredDigests(_read_digest_claims(call), checksums, trailer_algorithm)


def _read_trailer_algorithm(call: S3Call) -> str | None:
    """Return the algorithm of the checksum that will follow in a trailer, or None."""
    trailer = call.fields.get(b"x-amz-trailer")
    if trailer is None:
        return None
    name = trailer.decode("latin-1").strip().lower()
    if not name.startswith(CHECKSUM_HEADER_PREFIX):
        raise invalid_request("The value of x-amz-trailer is not supported.")
    return read_algorithm(name.removeprefix(CHECKSUM_HEADER_PREFIX))


def _read_digest_claims(call: S3Call) -> list[DigestClaim]:
    """Return the digests in Content-MD5 and in the signature."""
    claims = []
    content_md5 = call.header("content-md5")
    if content_md5 is not None:
        md5 = decode_digest(content_md5, _MD5_BYTES)
        if md5 is None:
            raise S3Error(400, "InvalidDigest", "Content-MD5 is not an MD5 digest in base64.")
        claims.append(DigestClaim("md5", md5, _wrong_md5))
    payload_hash = call.fields.get(b"x-amz-content-sha256", b"")
    if _SHA256.fullmatch(payload_hash):
        claims.append(DigestClaim("sha256", bytes.fromhex(payload_hash.decode()), _wrong_sha256))
    return claims


def _wrong_digest(name: str) -> S3Error:
    return S3Error(
        400, "BadDigest", f"The {name} that was sent does not match the body. Nothing was stored."
    )


def _wrong_checksum(claim: DigestClaim, actual_digest: bytes) -> S3Error:
    return _wrong_digest(claim.algorithm.upper())


def _wrong_md5(claim: DigestClaim, actual_digest: bytes) -> S3Error:
    return _wrong_digest("Content-MD5")


def _wrong_sha256(claim: DigestClaim, actual_digest: bytes) -> S3Error:
    return S3Error(
        400, "XAmzContentSHA256Mismatch", "The SHA-256 of the body is not the one that was signed."
    )
