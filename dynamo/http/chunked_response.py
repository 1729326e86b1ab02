"""Streaming responses of unknown length, with chunked encoding (RFC 9112 §7.1).

Only `end` sends the final chunk, so clients can detect truncation. With HTTP/1.0, the connection is
closed after a complete body and reset after a truncated one.
"""

import attrs

from dynamo.http.request import Request

CHUNK_BYTES_MIN = 64 * 1024
"""Smaller writes are buffered. An error before the first chunk can still set the HTTP status."""


@attrs.define(eq=False, repr=False)
class ChunkedResponse:
    """A streamed response with status 200."""

    request: Request
    headers: list[tuple[bytes, bytes]]
    size: int = 0
    """Body bytes written so far."""

    _unsent: bytearray = attrs.field(factory=bytearray)

    async def write(self, piece: bytes) -> None:
        """Append to the body, with backpressure."""
        self.size += len(piece)
        self._unsent += piece
        if len(self._unsent) >= CHUNK_BYTES_MIN:
            await self._send_chunk()

    async def end(self) -> None:
        """Flush the buffer and send the terminating chunk."""
        if self._unsent:
            await self._send_chunk()
        await self._send_chunk()

    async def _send_chunk(self) -> None:
        request = self.request
        is_framed = not self.request.head.http10
        is_first = not request.startedWriting
        if is_first:
            request.channel.persistent &= is_framed
            request.begin(
                200, self.headers + ([(b"Transfer-Encoding", b"chunked")] if is_framed else [])
            )
        data = bytes(self._unsent)
        self._unsent = bytearray()
        # The line break that ends a chunk goes out with the next one, so that only data is counted.
        framing = (
            (b"\r\n" if not is_first else b"")
            + b"%x\r\n" % len(data)
            + (b"\r\n" if not data else b"")
        )
        if request.method != b"HEAD":
            await request.send(data, framing if is_framed else b"")
