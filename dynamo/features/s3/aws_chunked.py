"""Decodes request bodies in the `aws-chunked` encoding.

    HEX_SIZE[;chunk-signature=…]    starts each frame; the last has size 0
    bytes
    x-amz-checksum-crc32: …         trailers, after the last frame

See "Signature calculation: transferring a payload in multiple chunks" in the AWS documentation.
"""

import hashlib
import re

from dynamo.features.access.rules.signature_v4 import ChunkSignatureVerifier
from dynamo.features.s3.errors import S3Error, invalid_request
from dynamo.runtime.byte_source import ByteSource

LINE_BYTES_MAX = 1024
"""Maximum size of a frame header, and of all trailers together."""

_FRAME_SIZE = re.compile(rb"[0-9A-Fa-f]{1,16}")
"""Validates a frame size. `int` alone would accept negative values."""

_TRAILER_SIGNATURE = re.compile(rb"x-amz-trailer-signature:\s*(\w+)", re.IGNORECASE)
_READ_BYTES_MIN = 64 * 1024


class AwsChunkedDecoder:
    """A `ByteSource` that decodes `aws-chunked`, and fills `trailers` at the end of the body.

    `signer` is None for unsigned frames.
    """

    def __init__(
        self, source: ByteSource, length: int | None, signer: ChunkSignatureVerifier | None = None
    ) -> None:
        self.length = length
        self.trailers: dict[str, str] = {}
        self._source = source
        self._signer = signer
        self._buffer = b""
        """Buffered input that has not been consumed yet."""

        self._remaining_bytes = 0
        """Bytes remaining in the current frame."""

        self._signature = b""
        self._digest = hashlib.sha256()
        self._has_started = self._has_ended = False
        self._received_bytes = 0

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes of the content, fewer at its end.

        Raise `S3Error` if the frames are malformed, end too early or have a wrong signature.
        """
        pieces: list[bytes | memoryview] = []
        while size and not self._has_ended:
            if not self._remaining_bytes:
                await self._start_frame()
                continue
            if not self._buffer:
                read_size = min(max(size, _READ_BYTES_MIN), self._remaining_bytes + LINE_BYTES_MAX)
                self._buffer = await self._source.read(read_size)
                if not self._buffer:
                    raise _incomplete_body()
            piece_bytes = min(size, self._remaining_bytes)
            is_whole = len(self._buffer) <= piece_bytes
            piece = self._buffer if is_whole else memoryview(self._buffer)[:piece_bytes]
            self._buffer = self._buffer[len(piece) :]
            self._remaining_bytes -= len(piece)
            size -= len(piece)
            self._received_bytes += len(piece)
            if self._signer is not None:
                self._digest.update(piece)
            pieces.append(piece)
        return b"".join(pieces)

    async def _start_frame(self) -> None:
        if self._has_started:
            if await self._read_line() != b"":
                raise _malformed_encoding()
            self._check_frame()
        self._has_started = True
        size_hex, _, signature = (await self._read_line()).partition(b";chunk-signature=")
        if _FRAME_SIZE.fullmatch(size_hex.strip()) is None:
            raise _malformed_encoding()
        self._remaining_bytes = int(size_hex, 16)
        self._signature = signature
        if self._remaining_bytes == 0:
            self._check_frame()
            await self._read_trailers()

    def _check_frame(self) -> None:
        if self._signer is not None:
            digest = self._digest.hexdigest().encode()
            self._signer.check(self._signature, b"PAYLOAD", digest)
            self._digest = hashlib.sha256()

    async def _read_trailers(self) -> None:
        """Read and verify the trailers after the last frame."""
        signed_trailers = b""
        signature = b""
        size = 0
        while line := await self._read_line(allow_eof=True):
            size += len(line)
            if size > LINE_BYTES_MAX:
                raise _malformed_encoding()
            if match := _TRAILER_SIGNATURE.match(line):
                signature = match[1]
                continue
            name, _, value = line.partition(b":")
            signed_trailers += name.lower() + b":" + value.strip() + b"\n"
            self.trailers[name.decode("latin-1").lower()] = value.strip().decode("latin-1")
        if self._signer is not None and signed_trailers:
            if not signature:
                # MinIO's client for Go sends an empty line before the signature.
                match = _TRAILER_SIGNATURE.match(await self._read_line(allow_eof=True))
                signature = match[1] if match else b""
            self._signer.check(
                signature, b"TRAILER", hashlib.sha256(signed_trailers).hexdigest().encode()
            )
        if self.length is not None and self._received_bytes != self.length:
            raise _incomplete_body()
        self._has_ended = True

    async def _read_line(self, *, allow_eof: bool = False) -> bytes:
        """Read a line without its terminator. `allow_eof` permits end of input."""
        while (end := self._buffer.find(b"\n")) < 0:
            piece = await self._source.read(LINE_BYTES_MAX)
            if not piece and allow_eof and not self._buffer:
                return b""
            if not piece or len(self._buffer) > LINE_BYTES_MAX:
                raise _malformed_encoding() if piece else _incomplete_body()
            self._buffer += piece
        line = self._buffer[:end]
        self._buffer = self._buffer[end + 1 :]
        return line.removesuffix(b"\r")


def _malformed_encoding() -> S3Error:
    return invalid_request("The aws-chunked encoding of the body is malformed.")


def _incomplete_body() -> S3Error:
    return S3Error(
        400, "IncompleteBody", "The body is truncated, or does not match its declared length."
    )
