"""File system helpers: direct I/O, free space and directory locks.

Syncing a file makes its data durable; syncing its directory makes its name durable. Neither implies
the other (Pillai et al., "All file systems are not created equal", 2014).
"""

import ctypes
import errno
import fcntl
import mmap
import os
import re
import resource
import stat
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from dynamo.api.model import DiskSpace
from dynamo.common.paths import is_dir, is_file, lexists
from dynamo.errors import StorageFault, StorageFull
from dynamo.kernel.storage.disk.devices import identify_file_system
from dynamo.runtime.process_limits import HUGE_PAGE_BYTES

BLOCK_BYTES = 4096
SCRATCH_BYTES = HUGE_PAGE_BYTES
"""The size of a buffer for direct I/O. The kernel pins a huge page at once, and passes it to the
disk as one segment."""

DIRECT_BYTES_MIN = 128 << 10
"""Below this size a write through the page cache is cheaper than a direct one."""

O_DIRECT: int = getattr(os, "O_DIRECT", 0)
EXT4 = 0xEF53
XFS = 0x58465342
BTRFS = 0x9123683E
TMPFS = 0x01021994
"""File system types, as `statfs` reports them on Linux."""

IN_PLACE_FILE_SYSTEMS = (EXT4, XFS, TMPFS)

_BAD_SECTOR_NAMES = ("EIO", "EBADMSG", "EILSEQ", "ENODATA", "EUCLEAN", "EINTEGRITY")
BAD_SECTOR_ERRNOS = tuple(
    getattr(errno, name) for name in _BAD_SECTOR_NAMES if hasattr(errno, name)
)
"""The `errno` values that indicate unreadable media on this platform."""

OWNER_FILE = "owner.lock"

_KEEP_SIZE = 1
_idle_scratch_buffers: list[memoryview] = []
_libc = ctypes.CDLL(None, use_errno=True)


class WriteFault(StorageFault):
    """A write has failed, as on a read-only disk. Reads may still work."""


class MetadataDiskFull(StorageFull):
    """The store's disk is full, and the chunks are on another one."""

    def __init__(self) -> None:
        super().__init__("This node's metadata disk is full.")


def is_disk_full(code: int | None) -> bool:
    """Return True if an `errno` means a full disk, an exceeded quota or a file size limit."""
    return code in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


def suggest_remedy(code: int | None) -> str:
    """Return advice for the operator about a write that failed with this `errno`."""
    if is_disk_full(code):
        return "free up space on its disk"
    if code == errno.EROFS:
        return "check the system log for why its disk is read-only, and remount it read-write"
    if code in (errno.EEXIST, errno.EISDIR, errno.ENOTDIR, errno.ENOENT, errno.ELOOP):
        return "check that its disk is mounted, and that no other file or link has that path"
    if code in (errno.EMFILE, errno.ENFILE):
        return "raise the node's limit on open files (`ulimit -n`)"
    if code in (errno.EACCES, errno.EPERM, None):
        return "make it writable for the user that runs this node"
    return "check the system log for disk errors"


def file_system_type(path: str) -> int | None:
    """Return the Linux type of the file system that holds `path`, or None if it is unknown."""
    if sys.platform != "linux":
        return None
    statfs_buffer = (ctypes.c_ulong * 32)()  # A `struct statfs`, which begins with the type.
    return int(statfs_buffer[0]) if _libc.statfs(os.fsencode(path), statfs_buffer) == 0 else None


def writes_in_place(path: str) -> bool:
    """Return True if this file system is known to overwrite data without allocating space."""
    return file_system_type(path) in IN_PLACE_FILE_SYSTEMS


def preallocate_range(path: str, start: int, size: int) -> bool:
    """Preallocate space without changing the file's size. Return False if unsupported."""
    fallocate = getattr(_libc, "fallocate64", None) or _libc.fallocate
    fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    try:
        status = fallocate(fd, _KEEP_SIZE, ctypes.c_int64(start), ctypes.c_int64(size))
        return not status or ctypes.get_errno() != errno.EOPNOTSUPP
    finally:
        os.close(fd)


def bytes_free(path: str) -> int:
    """Return how many bytes an unprivileged process can still write to this file system."""
    stats = os.statvfs(path)
    return stats.f_bavail * stats.f_frsize


def read_file_size_limit() -> int:
    """Return the size of the largest file that this process may write (`ulimit -f`)."""
    limit, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
    return sys.maxsize if limit == resource.RLIM_INFINITY else limit


def disk_space(path: str) -> DiskSpace:
    """Return a file system's capacity, and the free space available to unprivileged users."""
    stats = os.statvfs(path)
    size = stats.f_blocks * stats.f_frsize
    free_bytes = stats.f_bavail * stats.f_frsize
    disk_id = identify_file_system(path)
    return DiskSpace(size, free_bytes, disk_id, inodes=stats.f_files, inodes_free=stats.f_favail)


def make_private_directory(path: str) -> None:
    """Create a directory with mode 0700, or remove world permissions from an existing one.

    Group permissions are preserved, because an operator may have granted them.
    """
    os.makedirs(os.path.dirname(os.path.abspath(path)), exist_ok=True)
    with suppress(FileExistsError):
        os.mkdir(path, 0o700)
    mode = stat.S_IMODE(os.stat(path).st_mode)
    if mode & stat.S_IRWXO:
        with suppress(PermissionError):  # Another user may own the directory.
            os.chmod(path, mode & ~stat.S_IRWXO)


def check_writable(path: Path, data: bytes = b"") -> None:
    """Raise `OSError` unless a file or directory can be written or created. Change nothing."""
    if is_file(path):
        os.close(os.open(path, os.O_RDWR | os.O_CLOEXEC))
    elif is_dir(path) or not lexists(path):
        folder = next(folder for folder in (path, *path.parents) if lexists(folder))
        try:
            with tempfile.TemporaryFile(dir=folder) as file:  # On Linux it never has a name.
                file.write(data)
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(folder)) from None


def write_file(path: str, data: bytes, *, sync: bool) -> None:
    """Create or overwrite a file. With `sync`, its data is durable on return.

    Large files use O_DIRECT where supported: the copy into the page cache costs several times as
    much CPU as the write, and evicts data that clients read.
    """
    if len(data) >= DIRECT_BYTES_MIN and O_DIRECT:
        try:
            _write_with_flags(path, data, O_DIRECT, sync)
            return
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
    _write_with_flags(path, data, 0, sync)


def _write_with_flags(path: str, data: bytes, flags: int, sync: bool) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC | flags, 0o600)
    try:
        (_write_all_direct if flags & O_DIRECT else _write_all)(fd, data)
        if sync:
            os.fsync(fd)
    finally:
        os.close(fd)


def _write_all(fd: int, data: bytes | memoryview) -> None:
    remainder = memoryview(data)
    while remainder:
        remainder = remainder[os.write(fd, remainder) :]


def _write_all_direct(fd: int, data: bytes) -> None:
    """Write whole blocks from an aligned buffer, then truncate the padding."""
    with _borrow_scratch_buffer() as scratch:
        for start in range(0, len(data), SCRATCH_BYTES):
            size = min(SCRATCH_BYTES, len(data) - start)
            scratch[:size] = memoryview(data)[start : start + size]
            # A full disk causes a short write at a block boundary; the next write raises.
            _write_all(fd, scratch[: -(-size // BLOCK_BYTES) * BLOCK_BYTES])
    if len(data) % BLOCK_BYTES:
        os.ftruncate(fd, len(data))


def read_device(path: str, start: int = 0, stop: int = sys.maxsize) -> bytes:
    """Read a file, or a block-aligned range of it, with O_DIRECT where that is supported."""
    try:
        return _read_with_flags(path, start, stop, O_DIRECT)
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
    return _read_with_flags(path, start, stop, 0)


def _read_with_flags(path: str, offset: int, stop: int, flags: int) -> bytes:
    parts = []
    with (
        open(path, "rb", 0, opener=lambda name, mode: os.open(name, mode | flags)) as file,
        _borrow_scratch_buffer() as scratch,
    ):
        end = min(stop, os.fstat(file.fileno()).st_size)
        while offset < end and (
            count := os.preadv(file.fileno(), [scratch[: stop - offset]], offset)
        ):
            parts.append(bytes(scratch[:count]))
            offset += count
    return b"".join(parts)


def drop_cache(path: str, start: int = 0, size: int = 0) -> None:
    """Evict the unmapped pages of a file, or of a range of it, from the page cache."""
    with suppress(OSError), open(path, "rb", buffering=0) as file:
        if sys.platform == "linux":
            os.posix_fadvise(file.fileno(), start, size, os.POSIX_FADV_DONTNEED)


@contextmanager
def _borrow_scratch_buffer() -> Iterator[memoryview]:
    """Lend an aligned buffer for direct I/O. There are as many as have been in use at one time."""
    try:
        scratch = _idle_scratch_buffers.pop()
    except IndexError:
        scratch = _allocate_huge_page()
    try:
        yield scratch
    finally:
        _idle_scratch_buffers.append(scratch)


def _allocate_huge_page() -> memoryview:
    """Return aligned memory, which consists of ordinary pages if no huge one is available."""
    pages = mmap.mmap(-1, 2 * HUGE_PAGE_BYTES, mmap.MAP_PRIVATE)
    start = -ctypes.addressof(ctypes.c_char.from_buffer(pages)) % HUGE_PAGE_BYTES
    if sys.platform == "linux":
        with suppress(OSError):
            pages.madvise(mmap.MADV_HUGEPAGE, start, HUGE_PAGE_BYTES)
    return memoryview(pages)[start : start + HUGE_PAGE_BYTES]


def check_unlocked(path: str) -> None:
    """Raise as `DirectoryLock` would, if Linux shows the lock. Taking it could fail a start."""
    with suppress(OSError), open("/proc/locks") as locks:
        pattern = rf"FLOCK .* {re.escape(_read_owner_pid(path))} \S+:{os.stat(path).st_ino} "
        if re.search(pattern, locks.read()):
            raise _describe_lock(path)


def _read_owner_pid(path: str) -> str:
    with suppress(OSError), open(os.path.join(path, OWNER_FILE), "rb") as lock_file:
        return lock_file.read(20).decode("ascii", "replace").strip() or "unknown"
    return "unknown"


def _describe_lock(path: str) -> StorageFault:
    return StorageFault(
        f"The data directory {path} is in use by another process (pid {_read_owner_pid(path)})."
    )


class DirectoryLock:
    """An exclusive `flock` on a directory, released when the process exits.

    Both `owner.lock` and the directory are locked, because a cleanup job may delete the file, and a
    second process could then lock a new one.
    """

    def __init__(self, path: str) -> None:
        self._fds = [os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)]
        lock_path = os.path.join(path, OWNER_FILE)
        try:
            self._lock_directory_itself()
            self._lock_file(lock_path)
        except OSError as error:
            self.close()
            if not isinstance(error, BlockingIOError):
                raise
            raise _describe_lock(path) from error

    def close(self) -> None:
        while self._fds:
            os.close(self._fds.pop())

    def _lock_file(self, path: str) -> None:
        try:
            fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            if is_disk_full(error.errno) or error.errno == errno.EISDIR:
                return  # Rely on the directory lock alone.
            raise
        self._fds.append(fd)
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        # The pid only serves the error message, so a full disk must not prevent startup.
        with suppress(OSError):
            os.ftruncate(fd, 0)
            os.pwrite(fd, str(os.getpid()).encode(), 0)

    def _lock_directory_itself(self) -> None:
        try:
            fcntl.flock(self._fds[0], fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise
        except OSError:
            pass  # Some network file systems lock files only.
