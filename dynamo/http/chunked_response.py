"""A response whose length is not known when it begins (RFC 9112 §7.1).

Only `end` sends the last chunk. So a client knows a whole body from one that was broken off. HTTP
1.0 has no chunks: there the connection is closed after a whole body, and reset after a part.
"""

from __future__ import annotations

import attrs

from dynamo.http.request import Request

CHUNK_BYTES_MIN = 64 * 1024
"""Smaller pieces are collected. Until the first chunk is sent, an error still gets its status."""


@attrs.define(eq=False)
class ChunkedResponse:
    """A response with status 200 and these headers."""

    request: Request
    headers: list[tuple[bytes, bytes]]
    size: int = 0
    """The bytes of the body so far."""

    _unsent: bytearray = attrs.field(factory=bytearray)

    async def write(self, piece: bytes) -> None:
        """Add to the body, and wait while the client does not read."""
        self.size += len(piece)
        self._unsent += piece
        if len(self._unsent) >= CHUNK_BYTES_MIN:
            await self._send_chunk()

    async def end(self) -> None:
        """Send the rest, and tell the client that the body is whole."""
        if self._unsent:
            await self._send_chunk()
        await self._send_chunk()

    async def _send_chunk(self) -> None:
        request, is_framed = self.request, not self.request.head.http10
        if not request.startedWriting:
            request.channel.persistent &= is_framed
            request.begin(200, self.headers + [(b"Transfer-Encoding", b"chunked")] * is_framed)
        data, self._unsent = bytes(self._unsent), bytearray()
        if request.method != b"HEAD":
            await request.send(b"%x\r\n%b\r\n" % (len(data), data) if is_framed else data)
