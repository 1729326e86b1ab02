"""Non-blocking prefetch and page cache retention for LMDB's data file.

A page fault in LMDB's map blocks the calling thread. LMDB also sets `MADV_RANDOM`, with which Linux
6.3 and later ignore access recency, and evict hot index pages as early as cold bodies.

`LmdbPageAccessor` parses the B-tree to locate pages without faulting them in. A read with
`RWF_NOWAIT` then marks a cached page as used, or starts loading an uncached one. On other systems,
the methods do nothing. The layout follows `MDB_page`, `MDB_node` and `MDB_db` in LMDB's `mdb.c`.
"""

import ctypes
import mmap
import os
import struct
import sys
import weakref
from bisect import bisect_right
from contextlib import suppress
from functools import lru_cache

from dynamo.kernel.storage.disk.engine import TouchedPages

PAGE_BYTES = mmap.PAGESIZE
"""The size of the system's pages, which LMDB also uses for a new file."""

PAGE_HEADER_BYTES = 16
"""The size of a page header. It is followed by the 2-byte offsets of the page's nodes."""

NODE_HEADER_BYTES = 8
"""The size of a node header, which precedes the key."""

IS_OVERFLOW = 1
"""The node flag for a value in overflow pages. The node stores the first page number."""

TREE_HEADER = struct.Struct("=IHHQQQQQ")
"""A table's B-tree header (`MDB_db`). Field 3 is the depth, and the last is the root page."""

_IGNORED_ERRORS = (IndexError, TypeError, ValueError, OverflowError, OSError)
"""Errors from a corrupt page or a failed mmap. They are ignored: LMDB's own read reports them."""

_RWF_NOWAIT = 8
"""The `preadv2` flag for non-blocking reads. Python builds from conda-forge and uv lack it."""


class _IoVec(ctypes.Structure):
    """A `struct iovec`."""

    _fields_ = (("start", ctypes.c_void_p), ("size", ctypes.c_size_t))


_libc = ctypes.CDLL(None, use_errno=True)
_preadv2 = getattr(_libc, "preadv64v2", None) or getattr(_libc, "preadv2", None)
if _preadv2 is not None:
    _preadv2.argtypes = (ctypes.c_int, ctypes.c_void_p, ctypes.c_int, ctypes.c_int64, ctypes.c_int)
    _preadv2.restype = ctypes.c_ssize_t

CAN_READ_NOWAIT = sys.platform == "linux" and _preadv2 is not None


def read_nowait(fd: int, buffer: bytearray, offset: int) -> int:
    """Read from the page cache into a buffer without blocking, and return the byte count.

    Raises `BlockingIOError` if the first byte is not cached. The kernel then starts loading it.
    """
    if hasattr(os, "RWF_NOWAIT"):
        return os.preadv(fd, [buffer], offset, _RWF_NOWAIT)
    assert _preadv2 is not None
    if offset >> 63:
        raise OverflowError(offset)
    iovec = _IoVec(ctypes.addressof(ctypes.c_char.from_buffer(buffer)), len(buffer))
    count: int = _preadv2(fd, ctypes.byref(iovec), 1, offset, _RWF_NOWAIT)
    if count < 0:
        raise OSError(code := ctypes.get_errno(), os.strerror(code))
    return count


class LmdbPageAccessor:
    """Page-level access to an LMDB file whose page size is `PAGE_BYTES`. Not thread-safe.

    `tree` arguments are B-tree headers, and their read transaction must still be open.
    """

    def __init__(self, path: str) -> None:
        # Keep the file open, because the path may be replaced later.
        self._file = open(path, "rb")  # noqa: SIM115
        self.close = weakref.finalize(self, self._file.close)
        """Closes the file. The memory map is released by garbage collection."""
        self.open_path = f"/proc/self/fd/{self._file.fileno()}"
        """On Linux, a path that leads to this file even after it was replaced."""
        self._can_touch = CAN_READ_NOWAIT and sys.byteorder == "little"
        self._byte_buffer = bytearray(1)
        self._map: mmap.mmap | None = None
        self._shorts = memoryview(b"").cast("H")
        """The memory map as 16-bit integers."""
        if sys.platform == "linux" and self._can_touch:
            os.posix_fadvise(self._file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)

    def stat(self) -> os.stat_result:
        return os.fstat(self._file.fileno())

    def unmap(self) -> None:
        """Unmap all pages until their next access, so that they can be evicted. Thread-safe."""
        if self._map is not None:
            self._map.madvise(mmap.MADV_DONTNEED)

    def touch(self, page_number: int, size: int = 1) -> bool:
        """Mark `size` bytes from the start of a page as recently used.

        Return True if they are cached. Otherwise prefetch the first missing page.
        """
        if self._can_touch:
            buffer = self._byte_buffer if size == 1 else bytearray(size)
            try:
                return read_nowait(self._file.fileno(), buffer, page_number * PAGE_BYTES) == size
            except BlockingIOError:
                return False
            except OverflowError:
                pass  # The number comes from a damaged page.
            except OSError:
                self._can_touch = False  # Some file systems and containers do not support this.
        return True

    def touch_leaves(self, tree: bytes, start: bytes, count: int) -> TouchedPages:
        """Call `touch` for up to `count` leaf pages, starting at row `start`."""
        if not (tree and self._can_touch):
            return TouchedPages(b"", 0, 0)
        _, _, depth, _, _, _, _, page = TREE_HEADER.unpack(tree)
        stop = b""
        page_numbers = [page] if depth == 1 else []
        for level in range(depth - 1, 0, -1):
            try:
                offset = page * PAGE_BYTES
                keys, children = _parse_branch(self._map_page(page)[offset : offset + PAGE_BYTES])
            except _IGNORED_ERRORS:
                keys = []
            if not keys:
                return TouchedPages(b"", 0, 0)
            first_index = max(bisect_right(keys, start) - 1, 0)
            end_index = first_index + (count if level == 1 else 1)
            if end_index < len(keys):
                stop = keys[end_index]
            page = children[first_index]
            page_numbers = children[first_index:end_index]
        cached_pages = [page_number for page_number in page_numbers if self.touch(page_number)]
        for page_number in cached_pages:
            self.touch(page_number)  # A second access moves the page to Linux's active list.
        return TouchedPages(stop, len(page_numbers), len(page_numbers) - len(cached_pages))

    def prefetch_value(self, tree: bytes, key: bytes) -> int:
        """Prefetch a value's overflow pages. Return the last page number, or 0 if unneeded."""
        try:
            page_number, size = (
                self.find_overflow(tree, key) if tree and self._can_touch else (0, 0)
            )
        except _IGNORED_ERRORS:
            return 0
        size += PAGE_HEADER_BYTES
        if not page_number:
            return 0
        if size <= PAGE_BYTES:  # Fast path for the common case.
            return 0 if self.touch(page_number) else page_number
        if self.touch(page_number, size):
            return 0
        self._prefetch(page_number * PAGE_BYTES, size)
        return page_number + (size - 1) // PAGE_BYTES

    def sample_row_bytes(self, tree: bytes, count: int) -> float:
        """Return the mean size of the rows in `count` evenly spaced leaf pages, or 0. Thread-safe.

        A value in overflow pages does not count.
        """
        rows = size = 0
        with suppress(*_IGNORED_ERRORS):
            for index in range(count if tree else 0):
                shorts = memoryview(self._read_leaf(tree, (index + 0.5) / count)).cast("H")
                lower, upper = shorts[6:8]
                rows += (lower - PAGE_HEADER_BYTES) // 2
                size += lower - PAGE_HEADER_BYTES + PAGE_BYTES - upper
        return size / rows if rows > 0 else 0

    def _read_leaf(self, tree: bytes, position: float) -> bytes:
        """Read the leaf page at a position between 0 and 1."""
        _, _, depth, _, _, _, _, page_number = TREE_HEADER.unpack(tree)
        page = os.pread(self._file.fileno(), PAGE_BYTES, page_number * PAGE_BYTES)
        for _ in range(depth - 1):
            _, children = _parse_branch(page)
            index, position = divmod(position * len(children), 1)
            page = os.pread(self._file.fileno(), PAGE_BYTES, children[int(index)] * PAGE_BYTES)
        return page

    def _prefetch(self, offset: int, size: int) -> None:
        """Prefetch a byte range of the file."""
        with suppress(*_IGNORED_ERRORS):
            file_map = self._map_page(offset // PAGE_BYTES)
            file_map.madvise(mmap.MADV_WILLNEED, offset, min(size, len(file_map) - offset))

    def _map_page(self, page_number: int) -> mmap.mmap:
        """Return a map of the file that contains this page."""
        file_map = self._map
        if file_map is None or page_number * PAGE_BYTES >= len(file_map):
            file_map = mmap.mmap(self._file.fileno(), 0, access=mmap.ACCESS_READ)
            file_map.madvise(mmap.MADV_RANDOM)
            self._shorts = memoryview(file_map).cast("H")
            self._map = file_map
        return file_map

    def find_overflow(self, tree: bytes, key: bytes) -> tuple[int, int]:
        """Return the first overflow page and the size of a value, or (0, 0) if it has none."""
        _, _, depth, _, _, _, _, page_number = TREE_HEADER.unpack(tree)
        node = end = 0
        while depth:
            depth -= 1
            file_map = self._map_page(page_number)
            shorts = self._shorts
            base = page_number * PAGE_BYTES
            offsets = (base + PAGE_HEADER_BYTES) // 2
            # The first key of a branch counts as lower than all others. LMDB leaves it empty.
            low = min(depth, 1)
            high = (shorts[base // 2 + 6] - PAGE_HEADER_BYTES) // 2
            while low < high:
                middle = (low + high) // 2
                start = base + shorts[offsets + middle] + NODE_HEADER_BYTES
                if file_map[start : start + shorts[start // 2 - 1]] <= key:
                    low = middle + 1
                else:
                    high = middle
            if not low:
                return 0, 0
            node = base + shorts[offsets + low - 1]
            end = node + NODE_HEADER_BYTES + shorts[node // 2 + 3]
            page_number = int.from_bytes(file_map[node : node + 6], "little")
        if (
            file_map[node + NODE_HEADER_BYTES : end] != key
            or not shorts[node // 2 + 2] & IS_OVERFLOW
        ):
            return 0, 0
        size = int.from_bytes(file_map[node : node + 4], "little")
        return int.from_bytes(file_map[end : end + 8], "little"), size


@lru_cache(maxsize=8)
def _parse_branch(page: bytes) -> tuple[list[bytes], list[int]]:
    """Return a branch page's keys and child pages. Cached, because scans revisit branches."""
    shorts = memoryview(page).cast("H")
    keys = []
    children = []
    for node in shorts[PAGE_HEADER_BYTES // 2 : shorts[6] // 2]:
        key_start = node + NODE_HEADER_BYTES
        keys.append(page[key_start : key_start + shorts[node // 2 + 3]])
        children.append(int.from_bytes(page[node : node + 6], "little"))
    return keys, children
