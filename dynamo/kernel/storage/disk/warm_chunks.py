"""Small ranges of chunks that are in memory, read without another thread.

To hand a read to a thread costs several times as much as to copy a block from memory. And a client
that reads a file in small ranges comes back to the same chunk many times. Linux can refuse a read
that would wait for the disk (`RWF_NOWAIT`), but not the opening of a file. So only files that were
open a moment ago are tried, whose inodes are in memory. If their bytes are not, the disk reads the
whole chunk, because more of it will be wanted.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable
from contextlib import suppress

from dynamo.bounds import BoundedMap
from dynamo.kernel.storage.disk import chunk_files
from dynamo.kernel.storage.disk.lmdb_pages import CAN_READ_AT_ONCE, read_at_once

WARM_S = 5.0
"""Seconds for which a file that was opened counts as being in memory."""

CHUNKS_MAX = 8192
RANGE_BYTES_MAX = 128 * 1024
"""A longer range would keep the reactor's thread from other requests."""


class WarmChunks:
    """The chunks of which a small range was read lately. This is for the reactor's thread."""

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds
        self._opened = BoundedMap[bytes, float](CHUNKS_MAX)
        self._is_possible = CAN_READ_AT_ONCE

    def note(self, digest: bytes) -> None:
        """Note that the file of a chunk was open just now."""
        self._opened[digest] = self._seconds()

    def has(self, digest: bytes) -> bool:
        """Return True if the file of a chunk was open a moment ago."""
        opened = self._opened.get(digest)
        return self._is_possible and opened is not None and 0 <= self._seconds() - opened < WARM_S

    def read(self, path: str, digest: bytes, start: int, stop: int) -> bytes | None:
        """Return a verified range of a warm chunk. None means that it is damaged or on the disk."""
        try:
            handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            try:
                found = chunk_files.read_range(handle, digest, start, stop, _from_memory)
            finally:
                os.close(handle)
        except OSError as error:
            # On NFS and FUSE even the opening asks a server, which may hang.
            self._is_possible &= error.errno != errno.EOPNOTSUPP
            return None
        self.note(digest)
        return found


def read_ahead(path: str) -> None:
    """Let the system read a whole file in the background. Opening it may block."""
    with suppress(OSError), open(path, "rb", buffering=0) as file:
        if sys.platform == "linux":
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_WILLNEED)


def _from_memory(handle: int, size: int, at: int) -> memoryview:
    """Do what `os.pread` does, but end before the first byte that is only on the disk."""
    room = bytearray(size)
    return memoryview(room)[: read_at_once(handle, room, at)]
