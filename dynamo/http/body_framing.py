"""Request body framing (Content-Length or chunked, RFC 9112 §7.1), and the connection timeout.

`twisted.web` blocks the reactor for 50 ms to decode 64 KiB of one-byte chunks; `ChunkedDecoder`
takes a fifth of that. httptools is faster still, but reports neither the offset at which a body
ends nor the declared chunk size, and rejects whitespace that RFC 9112 allows.
"""

import re
from collections.abc import Callable

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from dynamo.errors import BadRequest, TooLarge

LINE_MAX = 1024
"""Maximum length of a chunk-size line, in bytes."""
TRAILERS_MAX = 16 * 1024
_SIZE_LINE = re.compile(rb"([0-9A-Fa-f]+)(?:[ \t]*;[\t\x20-\x7e\x80-\xff]*)?\r\n")

_SMALL_SIZES = {b"%x" % size: size for size in range(1, 0x1000)}
"""Lookup table for small chunk sizes; faster than parsing the hex number."""

SIZE, DATA, END, TRAILERS = range(4)
"""Decoder states: expecting a chunk size, chunk data, the closing CRLF, or trailers."""

Pieces = list[bytes | memoryview]


class ChunkedDecoder:
    """A decoder for chunked transfer encoding. Ignores chunk extensions and trailers."""

    def __init__(self) -> None:
        self.pending_bytes = 0
        """Bytes of the current chunk that have not arrived yet."""
        self._state = SIZE
        self._buffered = b""
        self._trailer_bytes = 0

    def receive(self, data: bytes) -> tuple[Pieces, bytes | None]:
        """Decode the next bytes from the connection.

        Return the decoded pieces, and the bytes that follow the body, or None if it has not ended.
        Raise `BadRequest` if the coding is not valid.
        """
        if self._buffered:
            data = self._buffered + data
            self._buffered = b""
        pieces: Pieces = []
        offset = 0
        if self._state != SIZE:
            offset = self._resume_chunk(data, 0, pieces)
        while self._state == SIZE:
            offset = _decode_small_chunks(data, offset, pieces)
            line = _SIZE_LINE.match(data, offset, offset + LINE_MAX)
            if line is None:
                self._buffer_size_line(data, offset)
                return pieces, None
            size = int(line[1], 16)
            start = line.end()
            stop = start + size
            if size and data[stop : stop + 2] == b"\r\n":
                pieces.append(memoryview(data)[start:stop])
                offset = stop + 2
                continue
            self._state, self.pending_bytes = (DATA, size) if size else (TRAILERS, 0)
            offset = self._resume_chunk(data, start, pieces)
        if self._state == TRAILERS:
            return pieces, self._skip_trailers(data, offset)
        return pieces, None

    def _resume_chunk(self, data: bytes, offset: int, pieces: Pieces) -> int:
        """Decode the rest of a partially received chunk. Return the offset of the next line."""
        if self._state == DATA:
            piece = memoryview(data)[offset : offset + self.pending_bytes]
            offset += len(piece)
            self.pending_bytes -= len(piece)
            if piece:
                pieces.append(data if len(piece) == len(data) else piece)
            if self.pending_bytes:
                return offset
            self._state = END
        if self._state == END:
            if data[offset : offset + 2] == b"\r\n":
                self._state = SIZE
                return offset + 2
            self._buffered = data[offset:]
            if len(self._buffered) > 1 or self._buffered not in (b"", b"\r"):
                raise _chunking_error()
        return offset

    def _buffer_size_line(self, data: bytes, offset: int) -> None:
        """Buffer an incomplete chunk-size line. Raise `BadRequest` if it is already invalid."""
        self._buffered = data[offset : offset + LINE_MAX + 1]
        if len(self._buffered) >= LINE_MAX or b"\n" in self._buffered:
            raise _chunking_error()
        line_end = b"\n" if self._buffered.endswith(b"\r") else b";\r\n"
        if self._buffered and _SIZE_LINE.match(self._buffered + line_end) is None:
            raise _chunking_error()

    def _skip_trailers(self, data: bytes, offset: int) -> bytes | None:
        """Skip the trailers. Return the bytes after them, or None if they are incomplete."""
        while (end := data.find(b"\r\n", offset)) != offset:
            stop = len(data) if end < 0 else end + 2
            if self._trailer_bytes + stop - offset > TRAILERS_MAX:
                raise _chunking_error()
            if end < 0:
                self._buffered = data[offset:]
                return None
            self._trailer_bytes += stop - offset
            offset = stop
        return data[offset + 2 :]


def _decode_small_chunks(data: bytes, offset: int, pieces: Pieces) -> int:
    """Fast path: decode small chunks from `offset` into `pieces`. Return the new offset."""
    find = data.find
    lookup_size = _SMALL_SIZES.get
    append = pieces.append
    while (end := find(b"\r\n", offset, offset + 5)) > 0:
        size = lookup_size(data[offset:end])
        if size is None:
            break
        stop = end + 2 + size
        if data[stop : stop + 2] != b"\r\n":
            break
        append(data[end + 2 : stop])
        offset = stop + 2
    return offset


def _chunking_error() -> BadRequest:
    return BadRequest("bad_chunking", "The body is not validly chunked.")


TINY_CHUNKS_MIN = 1024
"""Number of chunks per read above which a client is treated as sending tiny chunks."""


class BodyDecoder:
    """Extracts one request body of at most `limit` bytes from the connection's byte stream.

    `length` is the Content-Length, or None for chunked encoding.
    """

    def __init__(self, length: int | None, limit: int) -> None:
        self.has_tiny_chunks = False
        """True if the client sends tiny chunks, which decode slowly and call for small reads."""
        self._remaining_bytes = length or 0
        self._decoded_bytes = 0
        self._limit = limit
        self._chunked_decoder = ChunkedDecoder() if length is None else None

    def receive(self, data: bytes) -> tuple[bytes, bytes | None]:
        """Split `data` into body bytes and the bytes after the body (None until the body ends).

        Raise `BadRequest` for invalid chunks and `TooLarge` above the limit. Errors are final.
        """
        if self._chunked_decoder is not None:
            return self._receive_chunks(self._chunked_decoder, data)
        if len(data) < self._remaining_bytes:
            self._remaining_bytes -= len(data)
            return data, None
        return data[: self._remaining_bytes], data[self._remaining_bytes :]

    def _receive_chunks(self, decoder: ChunkedDecoder, data: bytes) -> tuple[bytes, bytes | None]:
        pieces, excess = decoder.receive(data)
        self.has_tiny_chunks = self.has_tiny_chunks or len(pieces) > TINY_CHUNKS_MIN
        body = b"".join(pieces)  # This copies nothing if the only piece is `bytes`.
        self._decoded_bytes += len(body)
        if self._decoded_bytes + decoder.pending_bytes > self._limit:
            raise TooLarge("body", self._limit)
        return body, excess


NEVER = float("inf")


class ConnectionTimer:
    """A connection's timeout, which calls `on_expiry` on expiry.

    Every request extends the deadline, so extending is lazy: the reactor's timer is left unchanged,
    and is rescheduled if it fires early.
    """

    __slots__ = ("_armed_for", "_expires_at", "_on_expiry", "_reactor", "_timer")

    def __init__(self, reactor: IReactorTime, on_expiry: Callable[[], None]) -> None:
        self._reactor = reactor
        self._on_expiry = on_expiry
        self._expires_at = NEVER
        self._armed_for = NEVER
        self._timer: IDelayedCall | None = None

    @property
    def expires_at(self) -> float:
        return self._expires_at

    def expire_in(self, seconds: float) -> None:
        self._expires_at = expires_at = self._reactor.seconds() + seconds
        if expires_at < self._armed_for:
            if self._timer is not None:
                self._timer.cancel()
            self._armed_for = expires_at
            self._timer = self._reactor.callLater(seconds, self._on_timer)

    def clear(self) -> None:
        self._expires_at = NEVER

    def stop(self) -> None:
        """Clear the deadline and cancel the reactor's timer."""
        self._expires_at = NEVER
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_timer(self) -> None:
        self._timer = None
        self._armed_for = NEVER
        if self._expires_at == NEVER:
            return
        remaining_s = self._expires_at - self._reactor.seconds()
        if remaining_s > 0:
            self.expire_in(remaining_s)
        else:
            self._on_expiry()
