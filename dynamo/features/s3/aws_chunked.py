"""Decodes request bodies in the `aws-chunked` encoding.

    HEX_SIZE[;chunk-signature=…]    starts each frame; the last has size 0
    bytes
    x-amz-checksum-crc32: …         trailers, after the last frame

See "Signature calculation: transferring a payload in multiple chunks" in the AWS documentation.
"""

from __future__ import annotations

import hashlib
import re

from dynamo.features.access.rules.signature_v4 import FrameSigner
from dynamo.features.s3.errors import S3Error, invalid_request
from dynamo.runtime.byte_source import ByteSource

LINE_BYTES_MAX = 1024
"""Maximum size of a frame header, and of all trailers together."""

_SIZE = re.compile(rb"[0-9A-Fa-f]{1,16}")
"""Validates a frame size. `int` alone would accept negative values."""

_SIGNATURE = re.compile(rb"x-amz-trailer-signature:\s*(\w+)", re.IGNORECASE)
_BLOCK = 64 * 1024


class FramedBody:
    """A `ByteSource` that decodes `aws-chunked`, and fills `trailers` at the end of the body.

    `signer` is None for unsigned frames.
    """

    def __init__(
        self, source: ByteSource, length: int | None, signer: FrameSigner | None = None
    ) -> None:
        self.length = length
        self.trailers: dict[str, str] = {}
        self._source = source
        self._signer = signer
        self._held = b""
        """Buffered input that has not been consumed yet."""

        self._left = 0
        """Bytes remaining in the current frame."""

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
                read_size = min(max(size, _BLOCK), self._left + LINE_BYTES_MAX)
                self._held = await self._source.read(read_size)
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
        size_hex, _, signature = (await self._line()).partition(b";chunk-signature=")
        if _SIZE.fullmatch(size_hex.strip()) is None:
            raise _malformed()
        self._left = int(size_hex, 16)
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
        """Read and verify the trailers after the last frame."""
        signed_trailers = b""
        signature = b""
        size = 0
        while line := await self._line(may_end=True):
            size += len(line)
            if size > LINE_BYTES_MAX:
                raise _malformed()
            if match := _SIGNATURE.match(line):
                signature = match[1]
                continue
            name, _, value = line.partition(b":")
            signed_trailers += name.lower() + b":" + value.strip() + b"\n"
            self.trailers[name.decode("latin-1").lower()] = value.strip().decode("latin-1")
        if self._signer is not None and signed_trailers:
            if not signature:
                # MinIO's client for Go sends an empty line before the signature.
                match = _SIGNATURE.match(await self._line(may_end=True))
                signature = match[1] if match else b""
            self._signer.check(
                signature, b"TRAILER", hashlib.sha256(signed_trailers).hexdigest().encode()
            )
        if self.length is not None and self._got != self.length:
            raise _incomplete()
        self._ended = True

    async def _line(self, *, may_end: bool = False) -> bytes:
        """Read a line without its terminator. `may_end` permits end of input."""
        while (end := self._held.find(b"\n")) < 0:
            piece = await self._source.read(LINE_BYTES_MAX)
            if not piece and may_end and not self._held:
                return b""
            if not piece or len(self._held) > LINE_BYTES_MAX:
                raise _malformed() if piece else _incomplete()
            self._held += piece
        line = self._held[:end]
        self._held = self._held[end + 1 :]
        return line.removesuffix(b"\r")


def _malformed() -> S3Error:
    return invalid_request("The aws-chunked encoding of the body is malformed.")


def _incomplete() -> S3Error:
    return S3Error(
        400, "IncompleteBody", "The body is truncated, or does not match its declared length."
    )
