"""Syncs many files of one file system with a single `syncfs`, where that is safe and cheap."""

import ctypes
import os
import re
import weakref
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from math import inf
from operator import call

from dynamo.kernel.storage.disk.files import BTRFS, EXT4, TMPFS, XFS, file_system_type
from dynamo.kernel.storage.disk.sync_latency import SyncLatencyTracker

FILE_SYSTEMS = (EXT4, XFS, BTRFS, TMPFS)
"""File systems with a reliable `syncfs`. On FUSE, for example, it may return too early."""

PATHS_MIN = 3
"""The smallest group that uses `syncfs`, which may have to wait for unrelated data."""

HARD_DISK_PATHS_MIN = 32
"""The same for a hard disk. `syncfs` also seeks to each changed inode, bitmap and directory,
whereas the first `fsync` writes all of them to the journal at once."""

DIRTY_BYTES_MAX = 32 << 20
DIRTY_BYTES_PER_PATH = 2 << 20
"""Limits on the unwritten page cache, in total and per path. `syncfs` also writes back the data of
other programs, which must cost no more than the individual syncs that it saves. Staged chunks
hardly count, because large files bypass the page cache."""

_libc = ctypes.CDLL(None, use_errno=True)


class BulkFileSyncer:
    """Syncs files and directories on the file system of `directory`, one call at a time."""

    def __init__(self, directory: str) -> None:
        self.has_syncfs = has_reliable_syncfs(directory)
        self.paths_min = PATHS_MIN
        # `syncfs` reports the write errors that occurred since its descriptor was opened.
        self._fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self.close = weakref.finalize(self, os.close, self._fd)

    def sync(self, paths: Collection[str], sync_times: SyncLatencyTracker | None = None) -> None:
        """Make those of the paths durable that still exist. Raises `OSError`.

        `sync_times` records the latency of each system call.
        """
        measure = call if sync_times is None else sync_times.measure
        dirty_bytes_max = min(DIRTY_BYTES_MAX, DIRTY_BYTES_PER_PATH * len(paths))
        if self.has_syncfs and len(paths) >= self.paths_min and dirty_bytes() <= dirty_bytes_max:
            measure(partial(syncfs, self._fd))
            return
        for path in paths:
            with suppress(FileNotFoundError):
                measure(partial(sync_path, path))


def has_reliable_syncfs(directory: str) -> bool:
    """Return True if `syncfs` reports all write errors, as it does from Linux 5.17 and 5.15.36."""
    release = os.uname().release
    with suppress(OSError), open("/proc/version_signature") as file:
        release = file.read().rpartition(" ")[2]  # Ubuntu's `uname` omits the patch level.
    version = tuple(map(int, re.findall(r"\d+", release)[:3]))
    is_fixed = version >= (5, 17) or (5, 15, 36) <= version < (5, 16)
    return is_fixed and file_system_type(directory) in FILE_SYSTEMS


def dirty_bytes() -> float:
    """Return the size of this machine's unwritten page cache, or infinity if it is unknown."""
    with suppress(OSError), open("/proc/meminfo", "rb", buffering=0) as file:
        sizes = re.findall(rb"\n(?:Dirty|Writeback): +(\d+)", file.read(4096))
        return 1024 * sum(map(int, sizes))
    return inf


def syncfs(fd: int) -> None:
    """Sync the file system of an open directory. Raises `OSError`."""
    if _libc.syncfs(fd):
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    os.utime(fd)  # Fails if an error made the file system read-only, which `syncfs` ignores.


def sync_path(path: str) -> None:
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
