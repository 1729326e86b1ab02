"""A stored file as a binary file object."""

import os
from collections.abc import Generator
from contextlib import suppress
from io import BufferedReader, RawIOBase
from typing import Any

from .download import Download, FileReplaced
from .failure import Failure
from .node_client import BLOCK_BYTES
from .results import contention_error, parse_stat, specific_errors, stored_headers


class OpenFile(BufferedReader):
    """The result of `Client.open`. A read raises `Failure` rather than mixing two versions."""

    def __init__(self, download: Download) -> None:
        super().__init__(_DownloadReader(download))
        stat = parse_stat(download.path.key, download.headers)
        self.size = stat.size
        self.content_type = stat.content_type
        self.etag = stat.etag
        self.version = stat.version
        self.modified = stat.modified
        self.metadata = stat.metadata
        self.headers = stored_headers(download.headers)
        """The headers stored with the file, with names in lower case, and values in Latin-1."""

    def blocks(self) -> Generator[bytes]:
        """Yield the rest in blocks, and close the file. The file itself iterates over lines."""
        with self:
            while block := self.read1(BLOCK_BYTES):
                yield block


class _DownloadReader(RawIOBase):
    """Reads a download, and starts another one if a read follows a seek."""

    def __init__(self, download: Download) -> None:
        self._size = download.size
        self._position = 0
        self._failure: Failure | None = None
        self._use_download(download)

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        origins = {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self._size}
        position = origins[whence] + offset
        if position < 0:
            raise OSError("The position is before the start of the file.")
        self._position = position
        return position

    def readinto(self, buffer: Any, /) -> int:
        # A failed read loses the bytes that it had collected, so no other may follow it.
        if self._failure:
            raise self._failure
        if self._position >= self._size:
            return 0
        try:
            self._fetch_block()
        except Failure as failure:
            self._failure = failure
            raise
        start = self._position - self._block_offset
        piece = memoryview(self._block)[start : start + len(buffer)]
        buffer[: len(piece)] = piece
        self._position += len(piece)
        return len(piece)

    def close(self) -> None:
        self._download.close()
        super().close()

    def _use_download(self, download: Download) -> None:
        self._download = download
        self._blocks = iter(download)
        self._block = b""
        self._block_offset = self._position

    @property
    def _block_end(self) -> int:
        return self._block_offset + len(self._block)

    def _fetch_block(self) -> None:
        """Make `_block` contain the byte at the current position."""
        if self._block_offset <= self._position < self._block_end:
            return
        try:
            with specific_errors():
                self._block = self._read_block()
                self._block_offset = self._position
                if self._block_end == self._size:
                    next(self._blocks, None)  # This verifies the digest, and frees the connection.
        except FileReplaced:
            raise contention_error(self._download.path) from None

    def _read_block(self) -> bytes:
        if self._position == self._block_end:
            with suppress(FileReplaced):  # The download resumed after an overwrite.
                return next(self._blocks)
        self._use_download(self._download.restart_at(self._position))
        return next(self._blocks)
