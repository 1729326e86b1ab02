"""Finds out if a value of the store is in memory, without reading it.

The store's file is mapped into memory. If there is too little room, the system takes pages back.
The system's call `mincore` knows which pages are there, but it needs an address. LMDB reads a value
before it tells where the value lies. So `LoadedValues` remembers the address when a value is read.
This is for values that have pages of their own, which never move. After such a value is deleted,
the answer for its key is wrong, but nobody asks for it.
"""

from __future__ import annotations

import ctypes
import mmap
from array import array

PAGES_MAX = 32
"""A longer value is not remembered."""

SLOTS = 1 << 17
"""The number of values that can be remembered, which takes 1 MiB."""

_IN_PAGE = mmap.PAGESIZE - 1


class _Buffer(ctypes.Structure):
    """Python's `Py_buffer`. Only the first field is used here."""

    _fields_ = (
        ("start", ctypes.c_void_p),
        ("owner", ctypes.py_object),
        ("rest", ctypes.c_void_p * 9),
    )


_get_buffer = ctypes.pythonapi.PyObject_GetBuffer
_get_buffer.argtypes = (ctypes.py_object, ctypes.POINTER(_Buffer), ctypes.c_int)
_release_buffer = ctypes.pythonapi.PyBuffer_Release
_release_buffer.argtypes = (ctypes.POINTER(_Buffer),)
_release_buffer.restype = None

# `PyDLL` keeps Python's lock during the call. To give it away would take longer than the call.
_system = ctypes.PyDLL(None)
_mincore = getattr(_system, "mincore", None)
if _mincore is not None:
    _mincore.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_char_p)

_MADV_PAGEOUT = 21
_madvise = getattr(_system, "madvise", None)
if _madvise is not None:
    _madvise.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)


def page_of(data: memoryview) -> int:
    """Return the address of the page in which `data` begins."""
    buffer = _Buffer()
    _get_buffer(data, buffer, 0)
    start = buffer.start or 0
    _release_buffer(buffer)
    return start & ~_IN_PAGE


def give_back(value: memoryview) -> None:
    """Let the system use the memory of the pages in which `value` lies.

    The next read of the value gets them from the disk again. Older systems do not support this.
    """
    if _madvise is not None:
        _madvise(page_of(value), -(-len(value) // mmap.PAGESIZE) * mmap.PAGESIZE, _MADV_PAGEOUT)


class LoadedValues:
    """The addresses of values that were read lately."""

    def __init__(self) -> None:
        self._slots = array("Q", bytes(8 * SLOTS))
        """In each slot the address of a page, and in its low bits a part of the key's hash."""
        self._found = ctypes.create_string_buffer(PAGES_MAX)

    def add(self, key: bytes, value: memoryview) -> None:
        """Remember where a value lies that was just read. Any thread may call this."""
        mixed = hash(key)
        self._slots[mixed % SLOTS] = page_of(value) | (mixed // SLOTS & _IN_PAGE)

    def has(self, key: bytes, size: int) -> bool:
        """Return True if the value of `key`, which has `size` bytes, is in memory.

        Return False if that is not known. Only the reactor's thread may call this.
        """
        mixed = hash(key)
        slot = self._slots[mixed % SLOTS]
        pages = -(-size // mmap.PAGESIZE)
        if not slot or (slot ^ mixed // SLOTS) & _IN_PAGE or pages > PAGES_MAX or not _mincore:
            return False
        if _mincore(slot & ~_IN_PAGE, pages * mmap.PAGESIZE, self._found):
            return False  # The store is closed.
        return all(page & 1 for page in self._found.raw[:pages])
