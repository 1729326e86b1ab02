"""Reads that never wait for the disk: `preadv2` of Linux, with the flag `RWF_NOWAIT`.

Python has this call only if it was built against a C library that has it. The Pythons of
conda-forge and uv are built against an older one, so for them the call goes through ctypes.
"""

from __future__ import annotations

import ctypes
import os
import sys

_RWF_NOWAIT = 8


class _Part(ctypes.Structure):
    """A `struct iovec`."""

    _fields_ = (("start", ctypes.c_void_p), ("size", ctypes.c_size_t))


_system = ctypes.CDLL(None, use_errno=True)
_preadv2 = getattr(_system, "preadv64v2", None) or getattr(_system, "preadv2", None)
if _preadv2 is not None:
    _preadv2.argtypes = (ctypes.c_int, ctypes.c_void_p, ctypes.c_int, ctypes.c_int64, ctypes.c_int)
    _preadv2.restype = ctypes.c_ssize_t

CAN_READ_AT_ONCE = sys.platform == "linux" and _preadv2 is not None


def read_at_once(handle: int, room: bytearray, at: int) -> int:
    """Fill `room` with the bytes of a file that are in memory, and return their number.

    Raise `BlockingIOError` if the first one is not. The system then begins to read it.
    """
    if hasattr(os, "RWF_NOWAIT"):
        return os.preadv(handle, [room], at, _RWF_NOWAIT)
    assert _preadv2 is not None
    if at >> 63:
        raise OverflowError(at)
    part = _Part(ctypes.addressof(ctypes.c_char.from_buffer(room)), len(room))
    count: int = _preadv2(handle, ctypes.byref(part), 1, at, _RWF_NOWAIT)
    if count < 0:
        raise OSError(code := ctypes.get_errno(), os.strerror(code))
    return count
