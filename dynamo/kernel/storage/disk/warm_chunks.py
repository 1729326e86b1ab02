"""Serves small ranges of cached chunks on the reactor thread, avoiding a thread switch.

`RWF_NOWAIT` makes a read non-blocking, but `open` has no equivalent. Only recently opened files are
therefore tried, because their inodes are cached. After a cache miss the whole chunk is prefetched,
since clients usually request its other ranges next.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable
from contextlib import suppress

from dynamo.bounds import BoundedMap
from dynamo.kernel.storage.disk import chunk_files
from dynamo.kernel.storage.disk.lmdb_pages import CAN_READ_NOWAIT, read_nowait

WARM_S = 5.0
"""How long the inode of an opened file is assumed to stay cached."""

CHUNKS_MAX = 8192
RANGE_BYTES_MAX = 128 * 1024
"""The largest range that is read on the reactor thread."""


class WarmChunkReader:
    """The chunks with a recent small range read. Reactor thread only."""

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds
        self._opened_at = BoundedMap[bytes, float](CHUNKS_MAX)
        self._is_supported = CAN_READ_NOWAIT

    def mark_opened(self, digest: bytes) -> None:
        """Record that a chunk's file was just opened."""
        self._opened_at[digest] = self._seconds()

    def has(self, digest: bytes) -> bool:
        """Return True if a chunk's file was opened within `WARM_S`."""
        opened_at = self._opened_at.get(digest)
        return (
            self._is_supported
            and opened_at is not None
            and 0 <= self._seconds() - opened_at < WARM_S
        )

    def read(self, path: str, digest: bytes, start: int, stop: int) -> bytes | None:
        """Return a verified range without blocking, or None if it is uncached or corrupt."""
        try:
            fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            try:
                data = chunk_files.read_range(fd, digest, start, stop, _pread_cached)
            finally:
                os.close(fd)
        except OSError as error:
            # On NFS and FUSE, even `open` contacts a server and may hang.
            self._is_supported &= error.errno != errno.EOPNOTSUPP
            return None
        self.mark_opened(digest)
        return data


def read_ahead(path: str) -> None:
    """Prefetch a whole file. Opening it may block."""
    with suppress(OSError), open(path, "rb", buffering=0) as file:
        if sys.platform == "linux":
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_WILLNEED)


def _pread_cached(fd: int, size: int, offset: int) -> memoryview:
    """Like `os.pread`, but stop at the first byte that is not in the page cache."""
    buffer = bytearray(size)
    return memoryview(buffer)[: read_nowait(fd, buffer, offset)]
