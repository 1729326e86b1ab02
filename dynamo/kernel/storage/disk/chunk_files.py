"""The file of a chunk: how its bytes lie in it, and how a part of them is read and verified.

A chunk's name verifies only all of its bytes. So each *block* of 64 KiB also has a checksum, a
CRC-32C that begins from the name. A range is read and verified in whole blocks.

- A **plain** file has the bytes as they are, and the checksums in an extended attribute. That fits
  into the inode, so it takes no room and no further read. Earlier releases can use the file.
- A **compressed** file has a zstd frame for each block, so `zstd -d` can unpack it. A skippable
  frame (RFC 8878) comes first, with the chunk's name, and the end and the checksum of each block.
  No chunk contains its own digest, so a client's bytes never pass for a compressed file.

Checksums only spare work. If they are missing or do not match, the whole chunk is read, and its
name decides.
"""

from __future__ import annotations

import errno
import os
import struct
import sys
from collections.abc import Callable
from contextlib import suppress
from itertools import accumulate, pairwise

from awscrt.checksums import combine_crc32c, crc32c

try:
    if sys.version_info >= (3, 14):
        from compression import zstd
    else:
        from backports import zstd
except ImportError:  # The module is optional when CPython is built.
    HAS_ZSTD = False
else:
    HAS_ZSTD = True

BLOCK_BYTES = 64 * 1024
"""The 16 checksums of a chunk are as many as an inode of ext4 has room for."""

ATTRIBUTE = "user.crc32c"

LEVEL = 1
"""The level of zstd. Higher ones take much longer, and gain little in so small frames."""

SAVING_MIN = 1 / 8
"""The part of its size that compression must save. Otherwise a chunk stays plain."""

_SKIPPABLE = b"\x50\x2a\x4d\x18"
_HEAD = struct.Struct("<4sI32s")
"""The mark of a skippable frame, the length of its rest, and the chunk's name."""

_ENTRY = struct.Struct("<II")
"""The end of a block's frame in the file, and the checksum of the block."""

_HEAD_BYTES_MAX = 4096
_WINDOW_LOG_MAX = 20
"""Keeps a damaged frame from asking for much memory."""


def compress(digest: bytes, data: bytes) -> bytes | None:
    """Return the compressed file of a chunk, or None if that would save too little."""
    packer = zstd.ZstdCompressor(LEVEL)
    frames = [packer.compress(block, packer.FLUSH_FRAME) for block in _blocks(data)]
    head_bytes = _HEAD.size + _ENTRY.size * len(frames)
    ends = [*accumulate(map(len, frames), initial=head_bytes)]
    if ends[-1] > len(data) * (1 - SAVING_MIN):
        return None
    entries = map(_ENTRY.pack, ends[1:], _checksums(digest, data))
    return b"".join([_HEAD.pack(_SKIPPABLE, head_bytes - 8, digest), *entries, *frames])


def content_of(digest: bytes, stored: bytes) -> bytes:
    """Return the bytes that a chunk's file stands for. The caller verifies them by their name."""
    bounds, _ = _table(digest, stored)
    return _unpack(stored, bounds) if bounds else stored


def content_bytes(handle: int, digest: bytes) -> int:
    """Return the length of the chunk in an open file, before compression. Raises `OSError`."""
    bounds, _ = _table(digest, os.pread(handle, _HEAD_BYTES_MAX, 0))
    if not bounds:
        return os.fstat(handle).st_size
    last = os.pread(handle, bounds[-1] - bounds[-2], bounds[-2])
    return (len(bounds) - 2) * BLOCK_BYTES + len(_unpack(last, [0, len(last)]))


def note_checksums(file: int | str, digest: bytes, data: bytes) -> None:
    """Give a plain file the checksums of its verified bytes, if the file system keeps them."""
    if len(data) > BLOCK_BYTES and sys.platform == "linux":
        sums = _checksums(digest, data)
        with suppress(OSError):
            os.setxattr(file, ATTRIBUTE, struct.pack(f"<{len(sums)}I", *sums))


def lacks_checksums(handle: int, *, are_doubted: bool) -> bool:
    """Return True if a file's checksums are missing or doubted, and its file system keeps some."""
    try:
        if sys.platform == "linux":
            os.getxattr(handle, ATTRIBUTE)
    except OSError as error:
        return error.errno == errno.ENODATA
    return are_doubted


def read_range(
    handle: int,
    digest: bytes,
    start: int,
    stop: int,
    pread: Callable[[int, int, int], bytes | memoryview] = os.pread,
) -> bytes | None:
    """Return the verified bytes of a chunk from `start` up to `stop`, and read little else.

    Return None if only the whole chunk can tell. Raises `OSError`.
    """
    first, behind = start // BLOCK_BYTES, -(-stop // BLOCK_BYTES)
    bounds, sums = list[int](), _noted_checksums(handle)
    if not sums:
        bounds, sums = _table(digest, bytes(pread(handle, _HEAD_BYTES_MAX, 0)))
    if not first < behind <= len(sums):
        return None
    data: bytes | memoryview
    if bounds:
        at = bounds[first]
        frames = pread(handle, bounds[behind] - at, at)
        data = _unpack(frames, [bound - at for bound in bounds[first : behind + 1]])
    else:
        data = pread(handle, (behind - first) * BLOCK_BYTES, first * BLOCK_BYTES)
    if not _is_intact(digest, data, sums[first:behind]):
        return None
    return bytes(data[start - first * BLOCK_BYTES : stop - first * BLOCK_BYTES])


def _blocks(data: bytes) -> list[memoryview]:
    view = memoryview(data)
    return [view[at : at + BLOCK_BYTES] for at in range(0, len(data), BLOCK_BYTES)]


def _checksums(digest: bytes, data: bytes) -> list[int]:
    # A file that has got the name of another chunk must not match its own checksums.
    begun = int.from_bytes(digest[:4])
    return [crc32c(block, begun) for block in _blocks(data)]


def _is_intact(digest: bytes, data: bytes | memoryview, sums: list[int]) -> bool:
    """Return True if these are the blocks with the checksums `sums`.

    The checksums are combined into that of all blocks. One call for each block would have to wait
    for Python's lock each time.
    """
    if -(-len(data) // BLOCK_BYTES) != len(sums):
        return False
    expected = begun = int.from_bytes(digest[:4])
    for number, checksum in enumerate(sums):
        size = min(BLOCK_BYTES, len(data) - number * BLOCK_BYTES)
        expected = combine_crc32c(expected ^ begun, checksum, size)
    return bool(crc32c(data, begun) == expected)


def _noted_checksums(handle: int) -> list[int]:
    with suppress(OSError):
        if sys.platform == "linux":
            noted = os.getxattr(handle, ATTRIBUTE)
            return [*struct.unpack_from(f"<{len(noted) // 4}I", noted)]
    return []


def _table(digest: bytes, stored: bytes) -> tuple[list[int], list[int]]:
    """Return the bounds of the frames in a compressed file, and the checksums of its blocks.

    `stored` is the beginning of the file. Both lists are empty for a plain or a damaged one.
    """
    if len(stored) < _HEAD.size:
        return [], []
    mark, rest, name = _HEAD.unpack_from(stored)
    table = stored[_HEAD.size : 8 + rest] if (mark, name) == (_SKIPPABLE, digest) else b""
    if not 0 < len(table) < _HEAD_BYTES_MAX or len(table) % _ENTRY.size:
        return [], []
    ends, sums = zip(*_ENTRY.iter_unpack(table), strict=True)
    bounds = [8 + rest, *ends]
    if not all(0 < end - at < 2 * BLOCK_BYTES for at, end in pairwise(bounds)):
        return [], []
    return bounds, [*sums]


def _unpack(stored: bytes | memoryview, bounds: list[int]) -> bytes:
    """Return the blocks in the frames between these bounds, or b"" if one is damaged.

    Raises `OSError` without zstd, so that an intact chunk is not discarded as corrupt.
    """
    if not HAS_ZSTD:
        raise OSError(errno.ENOTSUP, "it is compressed, and this Python has no zstd module")
    options: dict[int, int] = {zstd.DecompressionParameter.window_log_max: _WINDOW_LOG_MAX}
    view = memoryview(stored)
    try:
        return b"".join(
            zstd.ZstdDecompressor(options=options).decompress(view[at:end], BLOCK_BYTES)
            for at, end in pairwise(bounds)
        )
    except zstd.ZstdError:
        return b""
