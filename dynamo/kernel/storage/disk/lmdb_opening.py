"""Opens an LMDB environment, choosing its map size and the location of its lock file.

LMDB registers readers in the memory-mapped `lock.mdb`. On a frozen disk every read would hang, and
on a full one the process could get SIGBUS, so the lock file goes to tmpfs if possible. No other
process needs it, because `DirectoryLock` excludes them.
"""

import mmap
import os
import tempfile
import weakref
from contextlib import suppress
from typing import Any

import attrs
import lmdb

from dynamo.kernel.storage.disk.engine import TABLES
from dynamo.kernel.storage.disk.files import disk_space
from dynamo.kernel.storage.disk.lmdb_pages import LmdbPageAccessor
from dynamo.kernel.storage.disk.loaded_values import ValueAddressCache, find_mapping

DATA_FILE = "data.mdb"
LOCK_FILE = "lock.mdb"
LOCK_BYTES = 8192
MEMORY_FOLDER = "/dev/shm"

MAP_BYTES = 1 << 40
"""The minimum map size, which allows a small disk to be enlarged."""

MAP_SHARE = 4
"""The map uses at most 1/MAP_SHARE of the free address space. `LmdbPageAccessor` maps the file
again, and the heap needs space too."""

GROWTH_BYTES = 128 << 20
"""Minimum map size beyond the end of the file, so that deletes always work."""


@attrs.frozen(eq=False, repr=False)
class OpenFile:
    """An open data file. A compaction replaces it, so take all parts from the same instance.

    It is closed when its last reference is dropped, so keep one while you use a transaction.
    """

    env: Any
    dbs: dict[str, Any]
    mapping: range
    pages: LmdbPageAccessor
    loaded_values: ValueAddressCache = attrs.field(factory=ValueAddressCache)

    def __attrs_post_init__(self) -> None:
        weakref.finalize(self, self.env.close).atexit = False


def open_file(folder: str, map_bytes: int) -> OpenFile:
    """Open the store in a directory, and create missing tables. Raises as `open_environment`."""
    env = open_environment(folder, map_bytes)
    try:
        dbs = open_tables(env)
        with env.begin(buffers=True) as txn:
            mapping = find_mapping(txn.get(b"meta"))
        return OpenFile(env, dbs, mapping, LmdbPageAccessor(os.path.join(folder, DATA_FILE)))
    except BaseException:
        env.close()
        raise


def open_tables(env: Any) -> dict[str, Any]:
    with env.begin(write=True) as txn:
        return {table: env.open_db(table.encode(), txn) for table in TABLES}


def choose_map_bytes(folder: str) -> int:
    """Return a map size that covers the whole disk, if the address space allows it."""
    size = max(MAP_BYTES, disk_space(folder).size) * MAP_SHARE
    while size > mmap.PAGESIZE and not _can_map(size):
        size = size * 3 // 4
    size //= MAP_SHARE
    with suppress(FileNotFoundError):
        size = max(size, os.stat(os.path.join(folder, DATA_FILE)).st_size + GROWTH_BYTES)
    return size >> 20 << 20


def open_environment(folder: str, map_bytes: int) -> Any:
    """Open or create the store in a directory. Raises `lmdb.Error` or `OSError`."""
    data_file = os.path.abspath(os.path.join(folder, DATA_FILE))
    os.close(os.open(data_file, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
    _make_lock_file(os.path.join(folder, LOCK_FILE))
    try:
        tmpfs_directory = tempfile.TemporaryDirectory(prefix="dynamo-", dir=MEMORY_FOLDER)
    except OSError:
        return _open_lmdb(folder, map_bytes)
    # LMDB expects both files in one directory, which can be removed once they are open.
    with tmpfs_directory as tmpfs_folder:
        os.symlink(data_file, os.path.join(tmpfs_folder, DATA_FILE))
        is_usable = _make_lock_file(os.path.join(tmpfs_folder, LOCK_FILE))
        return _open_lmdb(tmpfs_folder if is_usable else folder, map_bytes)


def _open_lmdb(folder: str, map_bytes: int) -> Any:
    return lmdb.open(
        folder,
        map_size=map_bytes,
        max_dbs=len(TABLES),
        mode=0o600,
        # Cache read transactions for reuse.
        max_spare_txns=16,
        # Access is random, so readahead would waste I/O.
        readahead=False,
        **choose_format(folder),
    )


def choose_format(folder: str) -> dict[str, Any]:
    """Return the arguments of `lmdb.open` that give a new file the format of `lmdb_pages`.

    An environment variable can make LMDB 1.0 the default. An existing file keeps its format.
    """
    if not os.environ.get("LMDB_DEFAULT_LIB_VERSION") or lmdb.version()[0] == 0:
        return {}
    with suppress(FileNotFoundError):
        if os.stat(os.path.join(folder, DATA_FILE)).st_size:
            return {}
    return {"lib_version": 0}


def _can_map(size: int) -> bool:
    try:
        mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE, prot=0).close()
    except OSError, OverflowError:
        return False
    return True


def _make_lock_file(path: str) -> bool:
    """Create and preallocate the lock file, which LMDB initializes. Return True if usable."""
    with suppress(OSError), open(os.open(path, os.O_RDWR | os.O_CREAT, 0o600), "rb", 0) as file:
        if hasattr(os, "posix_fallocate"):
            os.posix_fallocate(file.fileno(), 0, LOCK_BYTES)
        os.pread(file.fileno(), LOCK_BYTES, 0)
        return True
    return False
