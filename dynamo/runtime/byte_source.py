"""The interface for streaming a request body from the HTTP server to the store."""

from typing import Protocol

LARGE_READ = 1024 * 1024
"""Read size for large bodies, and therefore the memory that an active request may hold."""


class ByteSource(Protocol):
    """A streamed request body; see `dynamo.http.request_body`."""

    @property
    def length(self) -> int | None:
        """The declared length in bytes, or None if unknown."""

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes, fewer at the end of the body, and b"" after it.

        A slow reader applies backpressure. Raise `BadRequest("incomplete_body")` on truncation.
        """
