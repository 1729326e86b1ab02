"""Checks whether a stored value is in the page cache, without faulting it in.

`mincore` needs the value's address, which LMDB only reveals by reading the value.
`ValueAddressCache` therefore caches the addresses of values in overflow pages, which never move.
The entry of a deleted value is stale, but is never queried.
"""

import ctypes
import mmap
from array import array
from contextlib import suppress

PAGES_MAX = 32
"""Values with more pages than this are not tracked."""

SLOTS = 1 << 17
"""The capacity of the address cache, which takes 1 MiB."""

_PAGE_OFFSET_MASK = mmap.PAGESIZE - 1


class _PyBuffer(ctypes.Structure):
    """Python's `Py_buffer`. Only the first field is used here."""

    _fields_ = (
        ("start", ctypes.c_void_p),
        ("owner", ctypes.py_object),
        ("rest", ctypes.c_void_p * 9),
    )


_get_buffer = ctypes.pythonapi.PyObject_GetBuffer
_get_buffer.argtypes = (ctypes.py_object, ctypes.POINTER(_PyBuffer), ctypes.c_int)
_release_buffer = ctypes.pythonapi.PyBuffer_Release
_release_buffer.argtypes = (ctypes.POINTER(_PyBuffer),)
_release_buffer.restype = None

# `PyDLL` holds the GIL, because releasing it would cost more than these calls.
_libc = ctypes.PyDLL(None)
_mincore = getattr(_libc, "mincore", None)
if _mincore is not None:
    _mincore.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_char_p)

_MADV_PAGEOUT = 21
_madvise = _libc.madvise
_madvise.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)


def address_of(data: memoryview) -> int:
    buffer = _PyBuffer()
    _get_buffer(data, buffer, 0)
    start = buffer.start or 0
    _release_buffer(buffer)
    return start


def page_of(data: memoryview) -> int:
    """Return the address of the page in which `data` begins."""
    return address_of(data) & ~_PAGE_OFFSET_MASK


def find_mapping(data: memoryview) -> range:
    """Return the addresses of the memory map that contains `data`. Empty if they are unknown."""
    with suppress(OSError), open("/proc/self/maps", "rb") as maps:
        for span, _, offset, *_ in map(bytes.split, maps):
            addresses = range(*(int(bound, 16) for bound in span.split(b"-")))
            if address_of(data) in addresses and not int(offset, 16):
                return addresses
    return range(0)


def unmap_pages(addresses: range) -> None:
    """Unmap pages of a file until their next access. Never pass anonymous memory."""
    _madvise(addresses.start, len(addresses), mmap.MADV_DONTNEED)


def evict_value(value: memoryview) -> None:
    """Evict a value's pages from the page cache, if the kernel supports `MADV_PAGEOUT`."""
    _madvise(page_of(value), -(-len(value) // mmap.PAGESIZE) * mmap.PAGESIZE, _MADV_PAGEOUT)


class ValueAddressCache:
    """A direct-mapped cache of the addresses of recently read values."""

    def __init__(self) -> None:
        self._slots = array("Q", bytes(8 * SLOTS))
        """Each slot holds a page address, with part of the key's hash in its low bits."""
        self._residency = ctypes.create_string_buffer(PAGES_MAX)

    def add(self, key: bytes, value: memoryview) -> None:
        """Cache the address of a value that was just read. Thread-safe."""
        key_hash = hash(key)
        self._slots[key_hash % SLOTS] = page_of(value) | (key_hash // SLOTS & _PAGE_OFFSET_MASK)

    def has(self, key: bytes, size: int) -> bool:
        """Return True if the key's value is known to be resident. Reactor thread only."""
        key_hash = hash(key)
        slot = self._slots[key_hash % SLOTS]
        pages = -(-size // mmap.PAGESIZE)
        if (
            not slot
            or (slot ^ key_hash // SLOTS) & _PAGE_OFFSET_MASK
            or pages > PAGES_MAX
            or not _mincore
        ):
            return False
        if _mincore(slot & ~_PAGE_OFFSET_MASK, pages * mmap.PAGESIZE, self._residency):
            return False  # The store is closed.
        return all(page & 1 for page in self._residency.raw[:pages])
