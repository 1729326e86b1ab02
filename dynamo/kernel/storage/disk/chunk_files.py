"""The on-disk format of a chunk, and verified range reads.

The digest can only verify a whole chunk, so each 64 KiB block also has a CRC-32C.

- A **plain** file holds the raw data. Its checksums are in an extended attribute that fits in the
  inode, and that earlier releases ignore.
- A **compressed** file has one zstd frame per block, and works with `zstd -d`. A leading skippable
  frame (RFC 8878) holds the digest, and each block's end offset and checksum. No chunk can contain
  its own digest, so client data is never mistaken for this format.

If checksums are missing or do not match, the whole chunk is verified against its digest.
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
"""The unit of checksumming. It gives 16 checksums per chunk, the most that fit in an ext4 inode."""

ATTRIBUTE = "user.crc32c"

LEVEL = 1
"""The zstd level. Higher levels are much slower, and gain little on small frames."""

SAVING_MIN = 1 / 8
"""The minimum fraction that compression must save for a chunk to be stored compressed."""

_SKIPPABLE = b"\x50\x2a\x4d\x18"
_HEAD = struct.Struct("<4sI32s")
"""The skippable frame's magic number and length, and the chunk's digest."""

_ENTRY = struct.Struct("<II")
"""The end of a block's frame in the file, and the checksum of the block."""

_HEAD_BYTES_MAX = 4096
_WINDOW_LOG_MAX = 20
"""Limits the memory that a corrupt frame can request."""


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
    """Decompress a chunk file's content if necessary. The caller verifies the digest."""
    bounds, _ = _table(digest, stored)
    return _unpack(stored, bounds) if bounds else stored


def content_bytes(handle: int, digest: bytes) -> int:
    """Return the length of the chunk in an open file, before compression. Raises `OSError`."""
    bounds, _ = _table(digest, os.pread(handle, _HEAD_BYTES_MAX, 0))
    if not bounds:
        return os.fstat(handle).st_size
    last = os.pread(handle, bounds[-1] - bounds[-2], bounds[-2])
    return (len(bounds) - 2) * BLOCK_BYTES + len(_unpack(last, [0, len(last)]))


def store_block_checksums(file: int | str, digest: bytes, data: bytes) -> None:
    """Store the block checksums of verified data in an extended attribute, if supported."""
    if len(data) > BLOCK_BYTES and sys.platform == "linux":
        sums = _checksums(digest, data)
        with suppress(OSError):
            os.setxattr(file, ATTRIBUTE, struct.pack(f"<{len(sums)}I", *sums))


def lacks_checksums(handle: int, *, are_doubted: bool) -> bool:
    """Return True if block checksums are supported, and are missing or suspect for this file."""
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
    """Read and verify only the blocks that cover [start, stop). Raises `OSError`.

    Return None if the checksums are missing or wrong, so that the whole chunk must be verified.
    """
    first = start // BLOCK_BYTES
    end_block = -(-stop // BLOCK_BYTES)
    bounds = list[int]()
    sums = _stored_block_checksums(handle)
    if not sums:
        bounds, sums = _table(digest, bytes(pread(handle, _HEAD_BYTES_MAX, 0)))
    if not first < end_block <= len(sums):
        return None
    data: bytes | memoryview
    if bounds:
        at = bounds[first]
        frames = pread(handle, bounds[end_block] - at, at)
        data = _unpack(frames, [bound - at for bound in bounds[first : end_block + 1]])
    else:
        data = pread(handle, (end_block - first) * BLOCK_BYTES, first * BLOCK_BYTES)
    if not _is_intact(digest, data, sums[first:end_block]):
        return None
    return bytes(data[start - first * BLOCK_BYTES : stop - first * BLOCK_BYTES])


def _blocks(data: bytes) -> list[memoryview]:
    view = memoryview(data)
    return [view[at : at + BLOCK_BYTES] for at in range(0, len(data), BLOCK_BYTES)]


def _checksums(digest: bytes, data: bytes) -> list[int]:
    # Seeding with the digest detects a file that is stored under another chunk's name.
    seed = int.from_bytes(digest[:4])
    return [crc32c(block, seed) for block in _blocks(data)]


def _is_intact(digest: bytes, data: bytes | memoryview, sums: list[int]) -> bool:
    """Verify consecutive blocks against their checksums `sums`.

    The checksums are combined, because one CRC call per block would reacquire the GIL each time.
    """
    if -(-len(data) // BLOCK_BYTES) != len(sums):
        return False
    expected = seed = int.from_bytes(digest[:4])
    for number, checksum in enumerate(sums):
        size = min(BLOCK_BYTES, len(data) - number * BLOCK_BYTES)
        expected = combine_crc32c(expected ^ seed, checksum, size)
    return bool(crc32c(data, seed) == expected)


def _stored_block_checksums(handle: int) -> list[int]:
    with suppress(OSError):
        if sys.platform == "linux":
            attribute = os.getxattr(handle, ATTRIBUTE)
            return [*struct.unpack_from(f"<{len(attribute) // 4}I", attribute)]
    return []


def _table(digest: bytes, stored: bytes) -> tuple[list[int], list[int]]:
    """Parse a compressed file's header into frame offsets and block checksums.

    Both lists are empty for a plain or corrupt file.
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
