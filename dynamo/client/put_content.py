"""Presents the `data` of `Client.put` as a file object, and enforces its `length`."""

import os
from collections.abc import Iterable, Mapping
from functools import partial
from io import BytesIO, TextIOBase
from socket import SocketIO
from typing import Any, cast

from .failure import EXIT_USAGE, Failure
from .node_client import BLOCK_BYTES
from .upload_source import IterableReader, Readable


class ExactLengthReader:
    """The rest of a file object, which must be `length` bytes long.

    Otherwise a read raises `Failure` before the content ends, so that no upload can complete.
    """

    def __init__(self, file: Any, length: int) -> None:
        if length < 0:
            raise Failure("The length must not be negative.", EXIT_USAGE, "bad_parameter")
        self._file = file
        self._length = length
        self._start: int = file.tell() if self.seekable() else 0
        self._position = 0

    def seekable(self) -> bool:
        return hasattr(self._file, "seekable") and bool(self._file.seekable())

    def tell(self) -> int:
        return self._position

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        origins = {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self._length}
        self._position = origins[whence] + offset
        self._file.seek(self._start + self._position)
        return self._position

    def read(self, size: int, /) -> bytes:
        size = min(size, self._length - self._position)
        block: bytes = self._file.read(size) if size else b""
        if size and not block:
            raise _length_error(f"ended after {self._position} of {self._length} bytes")
        self._position += len(block)
        if self._position > self._length or (self._position == self._length and self._has_more()):
            raise _length_error(f"is longer than the given length of {self._length} bytes")
        return block

    def _has_more(self) -> bool:
        # http.server and wsgiref pass on the connection, where a read beyond the body would hang.
        is_connection = isinstance(getattr(self._file, "raw", self._file), SocketIO)
        return not is_connection and bool(self._file.read(1))


def _length_error(problem: str) -> Failure:
    return Failure(f"The content {problem}, so it was not stored.", code="wrong_length")


def read_bytes(data: object) -> bytes:
    if isinstance(data, bytes):
        return data
    return b"".join(iter(partial(as_readable(data).read, BLOCK_BYTES), b""))


def as_readable(data: Any) -> Readable:
    if isinstance(data, bytes | bytearray | memoryview):
        return BytesIO(data)
    if not isinstance(data, str | TextIOBase | Mapping):
        if hasattr(data, "read"):
            return cast("Readable", data)
        if isinstance(data, Iterable):
            return IterableReader(data)
    raise TypeError(f"The data must be bytes or a binary file, not {type(data).__name__}.")
