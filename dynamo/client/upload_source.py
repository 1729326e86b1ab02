"""Reads the content of an upload in blocks."""

import os
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Protocol

from .failure import Failure
from .node_client import BLOCK_BYTES

ProgressCallback = Callable[[int], object]
"""A progress callback that takes the bytes copied so far. A retry lowers the count."""


class Readable(Protocol):
    """A binary file object. If it can also seek, its upload is retried at any size."""

    def read(self, size: int, /) -> bytes: ...


class IterableReader:
    """Presents an iterable of bytes as a `Readable`."""

    def __init__(self, blocks: Iterable[bytes]) -> None:
        self._blocks = (view for block in blocks if (view := memoryview(block)))
        self._remainder = memoryview(b"")

    def read(self, size: int, /) -> bytes:
        block = self._remainder or next(self._blocks, self._remainder)
        self._remainder = block[size:]
        return bytes(block[:size])


class StreamSource:
    """Content that can be read only once."""

    def __init__(self, blocks: Iterable[bytes]) -> None:
        self._blocks = iter(blocks)
        self._buffer = deque[bytes]()

    def take(self, max_bytes: int) -> Iterator[bytes]:
        """Yield the next `max_bytes`, or fewer at the end."""
        while max_bytes:
            block = self._buffer.popleft() if self._buffer else next(self._blocks, b"")
            if not block:
                return
            if len(block) > max_bytes:
                self._buffer.appendleft(block[max_bytes:])
                block = block[:max_bytes]
            max_bytes -= len(block)
            yield block

    def peek(self, max_bytes: int) -> list[bytes]:
        """Return the next `max_bytes` without consuming them."""
        blocks = list(self.take(max_bytes))
        self._buffer.extendleft(reversed(blocks))
        return blocks


class FileSource:
    """The rest of a seekable file, which can be read repeatedly."""

    def __init__(self, file: Any) -> None:
        self._file = file
        self._start: int = file.tell()

    def estimate_size(self) -> int:
        """Return the size without reading, or 0. Files such as those in /sys state a wrong one."""
        try:
            self._file.seek(0, os.SEEK_END)
        except OSError, ValueError, TypeError, NotImplementedError:
            return 0
        return max(0, int(self._file.tell()) - self._start)

    def read_all(self) -> Iterator[bytes]:
        self._file.seek(self._start)
        return read_blocks(self._file)

    def read_exactly(self, size: int) -> Iterator[bytes]:
        """Yield the first `size` bytes. Raise `Failure` if the file has become shorter."""
        for block in StreamSource(self.read_all()).take(size):
            size -= len(block)
            yield block
        if size:
            raise file_changed_error()


def read_blocks(file: Readable) -> Iterator[bytes]:
    """Yield the rest of a file. `OSError` is wrapped, or it would look like a network error."""
    missing_bytes = 0
    while not missing_bytes:
        pieces = []
        missing_bytes = BLOCK_BYTES
        try:
            # An unbuffered stream may return fewer bytes although more follow.
            while missing_bytes and (piece := file.read(missing_bytes)) != b"":
                pieces.append(piece)
                missing_bytes = max(0, missing_bytes - len(piece))
        except OSError as error:
            raise unreadable_file_error(error) from None
        if pieces:
            yield b"".join(pieces)


def report_progress(blocks: Iterable[bytes], on_progress: ProgressCallback) -> Iterator[bytes]:
    sent_bytes = 0
    for block in blocks:
        sent_bytes += len(block)
        on_progress(sent_bytes)
        yield block


def unreadable_file_error(error: OSError) -> Failure:
    return Failure(f"The file cannot be read: {error.strerror or error}.")


def file_changed_error() -> Failure:
    return Failure("The file changed while it was copied. Copy it again.")
