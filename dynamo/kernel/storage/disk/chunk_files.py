"""The on-disk format of a chunk, and verified range reads.

The digest can only verify a whole chunk, so each 64 KiB block also has a CRC-32C.

- A **plain** file holds the raw data. Its checksums are in an extended attribute that fits in the
  inode. Above 1 MiB the attribute takes a disk block of its own.
  Such a file has blocks of 32 KiB, so that a small range still reads less than 64 KiB.
- A **compressed** file has one zstd frame per block, and works with `zstd -d`. A leading skippable
  frame (RFC 8878) holds the digest, and each block's end offset and checksum. No chunk can contain
  its own digest, so client data is never mistaken for this format.

If checksums are missing or do not match, the whole chunk is verified against its digest.
"""

import errno
import os
import re
import struct
import sys
from collections.abc import Callable
from contextlib import suppress
from itertools import accumulate, pairwise

from awscrt.checksums import combine_crc32c, crc32c

try:
    from compression import zstd
except ImportError:  # The module is optional when CPython is built.
    HAS_ZSTD = False
else:
    HAS_ZSTD = True

BLOCK_BYTES = 64 * 1024
"""The unit of checksumming."""

INODE_CHECKSUMS_MAX = 16
"""The most checksums that fit in an ext4 inode."""

SMALL_BLOCK_BYTES = 32 * 1024
"""The unit of a plain file with more checksums."""

CHECKSUMS_ATTRIBUTE = "user.crc32c"

ZSTD_LEVEL = 1
"""The zstd level. Higher levels are much slower, and gain little on small frames."""

SAVING_MIN = 1 / 8
"""The minimum fraction that compression must save for a chunk to be stored compressed."""

SAMPLE_BYTES = 4096

_CHUNK_NAME = re.compile("[0-9a-f]{64}")

_SKIPPABLE_MAGIC = b"\x50\x2a\x4d\x18"
_HEADER = struct.Struct("<4sI32s")
"""The skippable frame's magic number and length, and the chunk's digest."""

_ENTRY = struct.Struct("<II")
"""The end of a block's frame in the file, and the checksum of the block."""

_HEADER_BYTES_MAX = 4096
_WINDOW_LOG_MAX = 20
"""Limits the memory that a corrupt frame can request."""


def parse_digest(name: str) -> bytes | None:
    """Return the digest in a file name, or None if the file is not a chunk."""
    return bytes.fromhex(name) if _CHUNK_NAME.fullmatch(name) else None


def compress(digest: bytes, data: bytes) -> bytes | None:
    """Return the compressed file of a chunk, or None if that would save too little."""
    if not _is_sample_compressible(data):
        return None
    compressor = zstd.ZstdCompressor(ZSTD_LEVEL)
    blocks = _split_blocks(data, BLOCK_BYTES)
    frames = [compressor.compress(block, compressor.FLUSH_FRAME) for block in blocks]
    header_bytes = _HEADER.size + _ENTRY.size * len(frames)
    frame_ends = [*accumulate(map(len, frames), initial=header_bytes)]
    if frame_ends[-1] > len(data) * (1 - SAVING_MIN):
        return None
    entries = map(_ENTRY.pack, frame_ends[1:], _compute_checksums(digest, blocks), strict=False)
    return b"".join([_HEADER.pack(_SKIPPABLE_MAGIC, header_bytes - 8, digest), *entries, *frames])


def _is_sample_compressible(data: bytes) -> bool:
    """Compress a piece of each block, from a different offset in each.

    Short pieces compress less than whole blocks, so half of `SAVING_MIN` suffices.
    """
    starts = range(0, len(data), BLOCK_BYTES - SAMPLE_BYTES)
    sample = b"".join(data[start : start + SAMPLE_BYTES] for start in starts)
    return len(zstd.compress(sample, ZSTD_LEVEL)) <= len(sample) * (1 - SAVING_MIN / 2)


def decode_content(digest: bytes, file_content: bytes) -> bytes:
    """Decompress a chunk file's content if necessary. The caller verifies the digest."""
    bounds, _ = _parse_header(digest, file_content)
    return _decompress_frames(file_content, bounds) if bounds else file_content


def uncompressed_size(fd: int, digest: bytes) -> int:
    """Return the length of the chunk in an open file, before compression. Raises `OSError`."""
    bounds, _ = _parse_header(digest, os.pread(fd, _HEADER_BYTES_MAX, 0))
    if not bounds:
        return os.fstat(fd).st_size
    last_frame = os.pread(fd, bounds[-1] - bounds[-2], bounds[-2])
    return (len(bounds) - 2) * BLOCK_BYTES + len(
        _decompress_frames(last_frame, [0, len(last_frame)])
    )


def compute_block_checksums(digest: bytes, data: bytes) -> list[int]:
    """Return the checksums for a plain file of verified data. A single block needs none."""
    if len(data) <= BLOCK_BYTES:
        return []
    block_bytes = _plain_block_bytes(-(-len(data) // BLOCK_BYTES))
    return _compute_checksums(digest, _split_blocks(data, block_bytes))


def store_block_checksums(file: int | str, checksums: list[int]) -> None:
    """Store a plain file's checksums in an extended attribute, if supported."""
    if checksums and sys.platform == "linux":
        with suppress(OSError):
            os.setxattr(file, CHECKSUMS_ATTRIBUTE, struct.pack(f"<{len(checksums)}I", *checksums))


def needs_checksums(fd: int, *, is_suspect: bool) -> bool:
    """Return True if block checksums are supported, and are missing or suspect for this file."""
    try:
        if sys.platform == "linux":
            os.getxattr(fd, CHECKSUMS_ATTRIBUTE)
    except OSError as error:
        return error.errno == errno.ENODATA
    return is_suspect


def read_range(
    fd: int,
    digest: bytes,
    start: int,
    stop: int,
    pread: Callable[[int, int, int], bytes | memoryview] = os.pread,
) -> bytes | None:
    """Read and verify only the blocks that cover [start, stop). Raises `OSError`.

    Return None if the checksums are missing or wrong, so that the whole chunk must be verified.
    """
    bounds = list[int]()
    checksums = _stored_block_checksums(fd)
    block_bytes = _plain_block_bytes(len(checksums))
    first_block = start // block_bytes
    end_block = -(-stop // block_bytes)
    if not checksums:
        bounds, checksums = _parse_header(digest, bytes(pread(fd, _HEADER_BYTES_MAX, 0)))
    if not first_block < end_block <= len(checksums):
        return None
    data: bytes | memoryview
    if bounds:
        offset = bounds[first_block]
        frames = pread(fd, bounds[end_block] - offset, offset)
        data = _decompress_frames(
            frames, [bound - offset for bound in bounds[first_block : end_block + 1]]
        )
    else:
        data = pread(fd, (end_block - first_block) * block_bytes, first_block * block_bytes)
    if not _is_intact(digest, data, checksums[first_block:end_block], block_bytes):
        return None
    return bytes(data[start - first_block * block_bytes : stop - first_block * block_bytes])


def _plain_block_bytes(checksum_count: int) -> int:
    return BLOCK_BYTES if checksum_count <= INODE_CHECKSUMS_MAX else SMALL_BLOCK_BYTES


def _split_blocks(data: bytes, block_bytes: int) -> list[memoryview]:
    view = memoryview(data)
    return [view[offset : offset + block_bytes] for offset in range(0, len(data), block_bytes)]


def _compute_checksums(digest: bytes, blocks: list[memoryview]) -> list[int]:
    # Seeding with the digest detects a file that is stored under another chunk's name.
    seed = int.from_bytes(digest[:4])
    return [crc32c(block, seed) for block in blocks]


def _is_intact(
    digest: bytes, data: bytes | memoryview, checksums: list[int], block_bytes: int
) -> bool:
    """Verify consecutive blocks against their checksums.

    The checksums are combined, because one CRC call per block would reacquire the GIL each time.
    """
    if -(-len(data) // block_bytes) != len(checksums):
        return False
    expected_crc = seed = int.from_bytes(digest[:4])
    for index, checksum in enumerate(checksums):
        size = min(block_bytes, len(data) - index * block_bytes)
        expected_crc = combine_crc32c(expected_crc ^ seed, checksum, size)
    return bool(crc32c(data, seed) == expected_crc)


def _stored_block_checksums(fd: int) -> list[int]:
    with suppress(OSError):
        if sys.platform == "linux":
            attribute = os.getxattr(fd, CHECKSUMS_ATTRIBUTE)
            return [*struct.unpack_from(f"<{len(attribute) // 4}I", attribute)]
    return []


def _parse_header(digest: bytes, file_content: bytes) -> tuple[list[int], list[int]]:
    """Parse a compressed file's header into frame offsets and block checksums.

    Both lists are empty for a plain or corrupt file.
    """
    if len(file_content) < _HEADER.size:
        return [], []
    magic, frame_bytes, header_digest = _HEADER.unpack_from(file_content)
    table = (
        file_content[_HEADER.size : 8 + frame_bytes]
        if (magic, header_digest) == (_SKIPPABLE_MAGIC, digest)
        else b""
    )
    if not 0 < len(table) < _HEADER_BYTES_MAX or len(table) % _ENTRY.size:
        return [], []
    frame_ends, checksums = zip(*_ENTRY.iter_unpack(table), strict=True)
    bounds = [8 + frame_bytes, *frame_ends]
    if not all(0 < end - start < 2 * BLOCK_BYTES for start, end in pairwise(bounds)):
        return [], []
    return bounds, [*checksums]


def _decompress_frames(file_content: bytes | memoryview, bounds: list[int]) -> bytes:
    """Return the blocks in the frames between these bounds, or b"" if one is damaged.

    Raises `OSError` without zstd, so that an intact chunk is not discarded as corrupt.
    """
    if not HAS_ZSTD:
        raise OSError(errno.ENOTSUP, "it is compressed, and this Python has no zstd module")
    options: dict[int, int] = {zstd.DecompressionParameter.window_log_max: _WINDOW_LOG_MAX}
    view = memoryview(file_content)
    try:
        return b"".join(
            zstd.ZstdDecompressor(options=options).decompress(view[start:end], BLOCK_BYTES)
            for start, end in pairwise(bounds)
        )
    except zstd.ZstdError:
        return b""
