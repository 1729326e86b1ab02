"""Opens LMDB in a way that suits the machine: the size of its map, and the place of its lock file.

LMDB notes its readers in `lock.mdb`, which it writes as memory. On a disk that takes no writes,
each read would then hang. On a full one, the system may kill the process. So the lock file lies in
memory, if the system has a folder for that. Only this process needs it, because `DirectoryLock`
keeps other nodes out.
"""

from __future__ import annotations

import mmap
import os
import tempfile
from contextlib import suppress
from typing import Any

import lmdb

from dynamo.kernel.storage.disk.engine import TABLES
from dynamo.kernel.storage.disk.files import disk_space

DATA_FILE = "data.mdb"
LOCK_FILE = "lock.mdb"
LOCK_BYTES = 8192
MEMORY_FOLDER = "/dev/shm"

MAP_BYTES = 1 << 40
"""The size of the map on small disks. It leaves room for a disk that is enlarged."""

MAP_SHARE = 4
"""The map takes at most one of so many parts of the free addresses. `LmdbPages` maps the file a
second time, and the process needs addresses for its own memory."""

GROWTH_BYTES = 128 << 20
"""A store that has outgrown its share of addresses gets so many more, for deletes."""


def fitting_map_bytes(folder: str) -> int:
    """Return a size for the map: that of the whole disk, if this process has so many addresses."""
    size = max(MAP_BYTES, disk_space(folder).size) * MAP_SHARE
    while size > mmap.PAGESIZE and not _can_map(size):
        size = size * 3 // 4
    size //= MAP_SHARE
    with suppress(FileNotFoundError):
        size = max(size, os.stat(os.path.join(folder, DATA_FILE)).st_size + GROWTH_BYTES)
    return size >> 20 << 20


def open_environment(folder: str, map_bytes: int) -> Any:
    """Open or make the store in a folder. Raises `lmdb.Error` or `OSError`."""
    data = os.path.abspath(os.path.join(folder, DATA_FILE))
    os.close(os.open(data, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
    _make_lock_file(os.path.join(folder, LOCK_FILE))
    try:
        in_memory = tempfile.TemporaryDirectory(prefix="dynamo-", dir=MEMORY_FOLDER)
    except OSError:
        return _open(folder, map_bytes)
    # LMDB looks for both files in one folder. It keeps them open, so the folder can go at once.
    with in_memory as stand_in:
        os.symlink(data, os.path.join(stand_in, DATA_FILE))
        is_usable = _make_lock_file(os.path.join(stand_in, LOCK_FILE))
        return _open(stand_in if is_usable else folder, map_bytes)


def _open(folder: str, map_bytes: int) -> Any:
    return lmdb.open(
        folder,
        map_size=map_bytes,
        max_dbs=len(TABLES),
        mode=0o600,
        # The readers of dropped views are kept, so that new views can use them again.
        max_spare_txns=16,
        # Reads are random, so reading ahead would load pages that nobody needs.
        readahead=False,
    )


def _can_map(size: int) -> bool:
    try:
        mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE, prot=0).close()
    except (OSError, OverflowError):
        return False
    return True


def _make_lock_file(path: str) -> bool:
    """Make a lock file without holes, or keep the one that is there. Return True if it is usable.

    Its content does not matter, because the first process that opens the store replaces it.
    """
    try:
        handle = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError:
        return False
    try:
        if hasattr(os, "posix_fallocate"):
            os.posix_fallocate(handle, 0, LOCK_BYTES)
        os.pread(handle, LOCK_BYTES, 0)
    except OSError:
        return False
    finally:
        os.close(handle)
    return True
