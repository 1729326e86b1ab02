"""Syncs many files of one file system with a single `syncfs`, where that is safe and cheap."""

from __future__ import annotations

import ctypes
import os
import re
import weakref
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from itertools import count
from operator import call

from dynamo.kernel.storage.disk.files import BTRFS, EXT4, TMPFS, XFS, file_system_type
from dynamo.kernel.storage.disk.sync_latency import SyncTimes

LINUX_MIN = (5, 17)
"""The first Linux version whose `syncfs` reports all write errors."""

FILE_SYSTEMS = (EXT4, XFS, BTRFS, TMPFS)
"""File systems with a reliable `syncfs`. On FUSE, for example, it may return too early."""

PATHS_MIN = 3
"""The smallest group that uses `syncfs`, which may have to wait for unrelated data."""

DIRTY_BYTES_MAX, DIRTY_BYTES_EACH = 256 << 20, 8 << 20
"""Limits on the unwritten page cache, in total and per path. `syncfs` also writes back the data of
other programs, so beyond these limits individual syncs are faster. Staged chunks hardly count,
because large files bypass the page cache."""

POLL_EVERY = 8

_libc = ctypes.CDLL(None, use_errno=True)


class BulkSync:
    """Syncs files and directories on the file system of `directory`, one call at a time."""

    def __init__(self, directory: str) -> None:
        self._has_syncfs = self._is_cheap = has_reliable_syncfs(directory)
        self._is_dedicated = is_dedicated(directory)
        self._polls = count()
        # `syncfs` reports the write errors that occurred since its descriptor was opened.
        self._handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self.close = weakref.finalize(self, os.close, self._handle)

    def is_cheap(self) -> bool:
        """Return True if a large group would probably be synced with one call. Thread-safe."""
        if self._has_syncfs and next(self._polls) % POLL_EVERY == 0:
            self._is_cheap = self._backlog() <= DIRTY_BYTES_MAX
        return self._is_cheap

    def sync(self, paths: Collection[str], times: SyncTimes | None = None) -> None:
        """Make those of the paths durable that still exist. Raises `OSError`.

        `times` records the latency of each system call.
        """
        measure = call if times is None else times.measure
        dirty_max = min(DIRTY_BYTES_MAX, DIRTY_BYTES_EACH * len(paths))
        if self._has_syncfs and len(paths) >= PATHS_MIN and self._backlog() <= dirty_max:
            measure(partial(syncfs, self._handle))
            return
        for path in paths:
            with suppress(FileNotFoundError):
                measure(partial(_fsync, path))

    def _backlog(self) -> int:
        """Return an upper estimate of other programs' unwritten data on this file system."""
        return 0 if self._is_dedicated else dirty_bytes()


def is_dedicated(directory: str, mount_table: str = "/proc/self/mountinfo") -> bool:
    """Return True if a whole file system is mounted at `directory` or at its parent."""
    path = os.fsencode(os.path.realpath(directory))
    with suppress(OSError), open(mount_table, "rb") as lines:
        roots = {point: root for _, _, _, root, point, *_ in map(bytes.split, lines)}
        roots.pop(b"/", None)
        return roots.get(path, roots.get(os.path.dirname(path))) == b"/"
    return False


def has_reliable_syncfs(directory: str) -> bool:
    release = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
    return file_system_type(directory) in FILE_SYSTEMS and release >= LINUX_MIN


def dirty_bytes() -> int:
    """Return the size of this machine's unwritten page cache, or 0 if it is unknown."""
    with suppress(OSError), open("/proc/meminfo", "rb", buffering=0) as file:
        sizes = re.findall(rb"\n(?:Dirty|Writeback): +(\d+)", file.read(4096))
        return 1024 * sum(map(int, sizes))
    return 0


def syncfs(handle: int) -> None:
    """Sync the file system of an open directory. Raises `OSError`."""
    if _libc.syncfs(handle):
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    os.utime(handle)  # Fails if an error made the file system read-only, which `syncfs` ignores.


def _fsync(path: str) -> None:
    handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
