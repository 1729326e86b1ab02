"""Serves small ranges of cached chunks on the reactor thread, avoiding a thread switch.

`RWF_NOWAIT` makes a read non-blocking, but `open` has no equivalent. Only recently opened files are
therefore tried, because their inodes are cached. After a cache miss near an earlier read, the
surrounding megabyte is prefetched, since clients usually request its other ranges next.
"""

import errno
import os
import sys
from collections.abc import Callable
from contextlib import suppress

from dynamo.common.bounds import BoundedMap
from dynamo.kernel.storage.disk import chunk_files
from dynamo.kernel.storage.disk.lmdb_pages import CAN_READ_NOWAIT, read_nowait

WARM_S = 5.0
"""How long the inode of an opened file is assumed to stay cached."""

CHUNKS_MAX = 8192
RANGE_BYTES_MAX = 128 * 1024
"""The largest range that is read on the reactor thread."""

REGION_BYTES = 1024 * 1024
"""The unit in which reads are tracked and prefetched. A large chunk has several."""


class WarmChunkReader:
    """The chunks with a recent small range read. Reactor thread only."""

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds
        self._opened_at = BoundedMap[tuple[bytes, int], float](CHUNKS_MAX)
        self._is_supported = CAN_READ_NOWAIT

    def mark_opened(self, digest: bytes, start: int) -> None:
        """Record that a chunk's file was just opened for a read at `start`."""
        self._opened_at[digest, start // REGION_BYTES] = self._seconds()

    def has(self, digest: bytes, start: int) -> bool:
        """Return True if the region of a chunk that contains `start` was read within `WARM_S`."""
        opened_at = self._opened_at.get((digest, start // REGION_BYTES))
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
        self.mark_opened(digest, start)
        return data


def read_ahead(path: str, start: int) -> None:
    """Prefetch the region of a file that contains `start`. Opening the file may block."""
    with suppress(OSError), open(path, "rb", buffering=0) as file:
        if sys.platform == "linux":
            offset = start - start % REGION_BYTES
            os.posix_fadvise(file.fileno(), offset, REGION_BYTES, os.POSIX_FADV_WILLNEED)


def _pread_cached(fd: int, size: int, offset: int) -> memoryview:
    """Like `os.pread`, but stop at the first byte that is not in the page cache."""
    buffer = bytearray(size)
    return memoryview(buffer)[: read_nowait(fd, buffer, offset)]
