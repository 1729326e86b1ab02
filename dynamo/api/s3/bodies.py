"""Bodies of uploads: the frames of `aws-chunked`, and the digests over the content.

The AWS SDKs cut a body into frames, so that they can send a checksum behind it:

    size in hexadecimal[;chunk-signature=…]     for each frame, the last of which has size 0
    bytes
    x-amz-checksum-crc32: …                     the trailers, behind the last frame

The source is "Signature calculation: transferring a payload in multiple chunks" in the AWS
documentation.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping

import attrs
from twisted.internet.defer import Deferred

from dynamo.api.s3.checksums import HEADER, Checksum, encoded, new_checksum
from dynamo.api.s3.errors import S3Error
from dynamo.api.s3.store import CHECKSUM_MARK
from dynamo.coordinator.requests import ByteSource
from dynamo.core.access.signature_v4 import FrameSigner
from dynamo.storage.disk.worker_threads import Run, run_here

LINE_BYTES_MAX = 1024
"""Length of the longest line between frames, and of all trailers together, in bytes."""

_SIZE = re.compile(rb"[0-9A-Fa-f]{1,16}")
"""Matches the size of a frame. Python would also read a negative one, which no body could end."""

_SIGNATURE = re.compile(rb"x-amz-trailer-signature:\s*(\w+)", re.IGNORECASE)
_BLOCK = 64 * 1024
_LARGE = 128 * 1024
"""The digests of a piece with at least this many bytes are computed in another thread."""


class FramedBody:
    """The content of a body in `aws-chunked` frames, as a `ByteSource`.

    `signer` is None if the frames are not signed. After the last byte, `trailers` has the fields
    that followed it.
    """

    def __init__(
        self, source: ByteSource, length: int | None, signer: FrameSigner | None = None
    ) -> None:
        self.length = length
        self.trailers: dict[str, str] = {}
        self._source, self._signer = source, signer
        self._held = b""
        """Bytes that were read and do not belong to the content returned so far."""

        self._left = 0
        """Bytes of the present frame that were not returned yet."""

        self._signature = b""
        self._digest = hashlib.sha256()
        self._begun = self._ended = False
        self._got = 0

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes of the content, fewer at its end.

        Raise `S3Error` if the frames are malformed, end too early or have a wrong signature.
        """
        pieces = []
        while size and not self._ended:
            if not self._left:
                await self._next_frame()
                continue
            if not self._held:
                wanted = min(max(size, _BLOCK), self._left + LINE_BYTES_MAX)
                self._held = await self._source.read(wanted)
                if not self._held:
                    raise _incomplete()
            piece = self._held[: min(size, self._left)]
            self._held = self._held[len(piece) :]
            self._left -= len(piece)
            size -= len(piece)
            self._got += len(piece)
            if self._signer is not None:
                self._digest.update(piece)
            pieces.append(piece)
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    async def _next_frame(self) -> None:
        if self._begun:
            if await self._line() != b"":
                raise _malformed()
            self._check_frame()
        self._begun = True
        head, _, signature = (await self._line()).partition(b";chunk-signature=")
        if _SIZE.fullmatch(head.strip()) is None:
            raise _malformed()
        self._left = int(head, 16)
        self._signature = signature
        if self._left == 0:
            self._check_frame()
            await self._end()

    def _check_frame(self) -> None:
        if self._signer is not None:
            digest = self._digest.hexdigest().encode()
            self._signer.check(self._signature, b"PAYLOAD", digest)
            self._digest = hashlib.sha256()

    async def _end(self) -> None:
        """Read the trailers behind the last frame."""
        signed, signature, size = b"", b"", 0
        while line := await self._line(may_end=True):
            size += len(line)
            if size > LINE_BYTES_MAX:
                raise _malformed()
            if found := _SIGNATURE.match(line):
                signature = found[1]
                continue
            name, _, value = line.partition(b":")
            signed += name.lower() + b":" + value.strip() + b"\n"
            self.trailers[name.decode("latin-1").lower()] = value.strip().decode("latin-1")
        if self._signer is not None and signed:
            if not signature:
                # MinIO's client for Go sends an empty line before the signature.
                found = _SIGNATURE.match(await self._line(may_end=True))
                signature = found[1] if found else b""
            self._signer.check(signature, b"TRAILER", hashlib.sha256(signed).hexdigest().encode())
        if self.length is not None and self._got != self.length:
            raise _incomplete()
        self._ended = True

    async def _line(self, *, may_end: bool = False) -> bytes:
        """Return the next line, without its end. The body may end here if `may_end`."""
        while (end := self._held.find(b"\n")) < 0:
            more = await self._source.read(LINE_BYTES_MAX)
            if not more and may_end and not self._held:
                return b""
            if not more or len(self._held) > LINE_BYTES_MAX:
                raise _malformed() if more else _incomplete()
            self._held += more
        line, self._held = self._held[:end], self._held[end + 1 :]
        return line.removesuffix(b"\r")


@attrs.frozen
class SentDigests:
    """The digests of a body that a client has sent, or will send."""

    checksums: Mapping[str, str] = attrs.field(factory=dict)
    """Checksums by algorithm, in base64."""

    announced: str | None = None
    """Algorithm of a checksum that follows in a trailer."""

    md5: bytes | None = None
    sha256: str | None = None
    """The hash that the client signed, in hexadecimal digits."""

    @property
    def algorithms(self) -> set[str]:
        """The algorithms of the client's checksums."""
        return {*self.checksums, *([self.announced] if self.announced else [])}


class CheckedBody:
    """A body whose digests are computed while it passes, as a `ByteSource`.

    It always computes the MD5, which is the ETag. Behind the last byte it compares the digests with
    those of the client, so that a wrong body is not stored.
    """

    def __init__(
        self, source: ByteSource, claims: SentDigests, algorithm: str = "", aside: Run = run_here
    ) -> None:
        """`algorithm` is that of a checksum to compute in any case. `aside` runs long computations
        in another thread."""
        self.length = source.length
        self.size = 0
        self._md5 = hashlib.md5(usedforsecurity=False)
        self._sha256 = hashlib.sha256() if claims.sha256 else None
        self._source, self._claims, self._aside = source, claims, aside
        wanted = claims.algorithms | ({algorithm} if algorithm else set())
        self._running: dict[str, Checksum] = {name: new_checksum(name) for name in sorted(wanted)}
        self._pending: Deferred[None] | None = None
        """The result of a computation in another thread."""

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes, fewer at the end.

        Raise `S3Error` if the body does not fit its digests.
        """
        data = await self._source.read(size)
        await self._digested()
        self.size += len(data)
        if len(data) >= _LARGE:
            # The caller works on this piece meanwhile.
            self._pending = self._aside(lambda: self._update(data))
        else:
            self._update(data)
        if len(data) < size:
            await self._digested()
            self._finish()
        return data

    async def _digested(self) -> None:
        pending, self._pending = self._pending, None
        if pending is not None:
            await pending

    def _update(self, data: bytes) -> None:
        self._md5.update(data)
        if self._sha256 is not None:
            self._sha256.update(data)
        for checksum in self._running.values():
            checksum.update(data)

    def _finish(self) -> None:
        """Compare the digests. Raise `S3Error` if one is wrong."""
        claims = self._claims
        if claims.md5 is not None and claims.md5 != self._md5.digest():
            raise _wrong("Content-MD5")
        if self._sha256 is not None and claims.sha256 != self._sha256.hexdigest():
            raise S3Error(
                400,
                "XAmzContentSHA256Mismatch",
                "The SHA-256 of the body is not the one that was signed.",
            )
        for name, value in (*claims.checksums.items(), *self._read_trailer()):
            if encoded(self._running[name]) != value:
                raise _wrong(name.upper())

    def _read_trailer(self) -> list[tuple[str, str]]:
        """Return the algorithm and the value of the checksum behind the body, if there is one.

        Raise `S3Error` if the trailers are not those that the headers have announced.
        """
        announced, trailers = self._claims.announced, getattr(self._source, "trailers", None)
        if not trailers and (announced is None or announced in self._claims.checksums):
            # AWS's SDK for Java announces a trailer, but can send the checksum as a header instead.
            return []
        if not trailers:
            raise S3Error(400, "MalformedTrailerError", "The announced checksum is missing.")
        if announced is None or trailers.keys() != {HEADER + announced}:
            raise S3Error(
                400,
                "MalformedTrailerError",
                "The body has other trailers than x-amz-trailer announces. Nothing was stored.",
            )
        return [(announced, trailers[HEADER + announced])]

    def md5(self) -> bytes:
        """Return the MD5 once the body was read."""
        return self._md5.digest()

    def stored_checksums(self) -> dict[str, str]:
        """Return the checksums as metadata to store, once the body was read."""
        return {CHECKSUM_MARK + name: encoded(each) for name, each in self._running.items()}


def _wrong(name: str) -> S3Error:
    return S3Error(
        400, "BadDigest", f"The {name} that was sent is not that of the body. Nothing was stored."
    )


def _malformed() -> S3Error:
    return S3Error(400, "InvalidRequest", "The frames of the body (aws-chunked) are malformed.")


def _incomplete() -> S3Error:
    return S3Error(
        400, "IncompleteBody", "The body ended too early, or has another length than announced."
    )
