"""The way in which a body passes from the HTTP server to the store."""

from __future__ import annotations

from typing import Protocol

LARGE_READ = 1024 * 1024
"""Bytes that the store reads of a large body at once, and that a request at work may thus hold."""


class ByteSource(Protocol):
    """A request body that is read while it arrives, such as those of `dynamo.http.request_body`."""

    @property
    def length(self) -> int | None:
        """Return the announced length in bytes, or None if the client did not announce it."""

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes, fewer at the end of the body, and b"" after it.

        The client can send more only while somebody reads, so a slow reader slows the client down.
        Raises `BadRequest("incomplete_body")` if the client stopped before the end.
        """
