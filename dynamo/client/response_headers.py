"""Reads the headers of a response, and passes only those that frame the body to `http.client`.

Its parser takes a quarter of the time of a small download. It also accepts only 100 headers, fewer
than a file's metadata may have. That limit is a private global, so raising it would affect the rest
of the user's program.
"""

from http.client import HTTPMessage, HTTPResponse
from io import BufferedReader
from typing import Any, cast

from .failure import Failure

HEADERS_MAX = 100
METADATA_BYTES_MAX = 64 * 1024
"""More than a node stores. Only further metadata counts towards `HEADERS_MAX`."""

_METADATA_PREFIXES = (b"x-dynamo-meta-", b"x-amz-meta-")
_FRAMING_HEADERS = (b"content-length", b"transfer-encoding", b"connection", b"keep-alive")


class FilteredResponse(HTTPResponse):
    """A response that knows only its framing headers, and adds all others to `other_headers`."""

    def __init__(
        self, prefix: bytes, other_headers: HTTPMessage, *args: Any, **options: Any
    ) -> None:
        """`prefix` is the part of the status line that has already been read from the socket."""
        super().__init__(*args, **options)
        self._head = _HeadReader(self.fp, prefix)
        self._other_headers = other_headers

    def begin(self) -> None:
        self.fp = cast(BufferedReader, self._head)
        try:
            super().begin()
        finally:
            if not self.isclosed():
                self.fp = self._head.stream
        for line in self._head.other_lines:
            name, _, value = line.decode("latin-1").partition(":")
            self._other_headers.set_raw(name, value.lstrip(" \t").rstrip("\r\n"))


class _HeadReader:
    """Returns the status line and the framing headers, and keeps the other headers."""

    def __init__(self, stream: BufferedReader, prefix: bytes) -> None:
        self.stream = stream
        self.other_lines: list[bytes] = []
        self._prefix = prefix
        self._is_at_status = True
        self._header_count = 0
        self._metadata_bytes = 0

    def readline(self, size: int = -1) -> bytes:
        if self._is_at_status:  # That of the final response may follow "100 Continue".
            self._is_at_status = False
            self.other_lines.clear()
            prefix, self._prefix = self._prefix, b""
            return prefix + self.stream.readline(size)
        is_kept = False
        while (line := self.stream.readline(size)).endswith(b"\n") and line not in (b"\r\n", b"\n"):
            name = line.partition(b":")[0].lower()
            self._enforce_limits(name, len(line))
            if line.startswith((b" ", b"\t")):  # It continues the header before it.
                if not is_kept:
                    return line
                self.other_lines[-1] = b"%b %b" % (self.other_lines[-1].rstrip(), line.lstrip())
            elif name in _FRAMING_HEADERS:
                return line
            else:
                self.other_lines.append(line)
                is_kept = True
        self._is_at_status = line.endswith(b"\n")
        return line  # The end of the head, or a line that is truncated or too long.

    def _enforce_limits(self, name: bytes, size: int) -> None:
        if (
            name.startswith(_METADATA_PREFIXES)
            and self._metadata_bytes + size <= METADATA_BYTES_MAX
        ):
            self._metadata_bytes += size
        elif self._header_count < HEADERS_MAX:
            self._header_count += 1
        else:
            raise Failure(
                f"The response has more than {HEADERS_MAX} headers. Check that this is the address "
                "of a node, and which headers your proxy adds.",
                code="response_too_large",
            )

    def close(self) -> None:
        self.stream.close()
