"""Reads responses with more metadata than fits into the 100 headers that `http.client` accepts.

That limit is a private global, so raising it would affect the rest of the user's program.
"""

from __future__ import annotations

from email.parser import HeaderParser
from http.client import HTTPResponse
from io import BufferedReader
from typing import Any, cast

_PREFIX = b"x-dynamo-meta-"
METADATA_BYTES_MAX = 64 * 1024
"""More than a node stores. Further metadata counts towards the limit of `http.client`."""


class MetadataResponse(HTTPResponse):
    """A response that parses its metadata separately from the other headers."""

    def __init__(self, prefix: bytes, *args: Any, **options: Any) -> None:
        """`prefix` is the part of the status line that has already been read from the socket."""
        super().__init__(*args, **options)
        self._prefix = prefix

    def begin(self) -> None:
        header_filter = _MetadataHeaderFilter(self.fp, self._prefix)
        self.fp = cast(BufferedReader, header_filter)
        try:
            super().begin()
        finally:
            if not self.isclosed():
                self.fp = header_filter.stream
        if header_filter.metadata:
            for name, value in (
                HeaderParser().parsestr(header_filter.metadata.decode("latin-1")).items()
            ):
                self.headers[name] = value


class _MetadataHeaderFilter:
    """Reads the lines of a response's head, and sets the metadata aside."""

    def __init__(self, stream: BufferedReader, prefix: bytes) -> None:
        self._prefix = prefix
        self.stream = stream
        self.metadata = bytearray()

    def readline(self, size: int = -1) -> bytes:
        while True:
            line = self._prefix + self.stream.readline(size)
            self._prefix = b""
            is_full = len(self.metadata) + len(line) > METADATA_BYTES_MAX
            if is_full or not line.lower().startswith(_PREFIX):
                return line
            self.metadata += line

    def close(self) -> None:
        self.stream.close()
