"""Encodes a zip archive as a stream (PKWARE's APPNOTE.TXT).

    for each entry:   `header()`, `pack(piece)` for each piece, `trailer()`
    then:             `directory_record()` of each entry, and `end_of_directory`

Data is uncompressed but framed in deflate stored blocks (RFC 1951 §3.2.4). The CRC follows the
data, so streaming readers need that framing to find its end. Zip64 is used only where required,
because old tools lack it.
"""

import struct
import zlib
from collections.abc import Iterator
from datetime import UTC, datetime

import attrs

_MAX_16 = 0xFFFF
_MAX_32 = 0xFFFFFFFF
_END_MARK = b"PK\5\6"
_END_MARKS_CUT_MAX = 16
"""Maximum end-of-archive signatures split per piece. Each costs time and five bytes."""

_PLAIN = 20
_ZIP64 = 45
"""Values of the "version needed to extract" field."""

_MADE_ON_UNIX = 3 << 8 | _ZIP64
_HAS_TRAILER = 1 << 3
_UTF8 = 1 << 11
_STORED = 0
_DEFLATED = 8
_FILE_MODE = 0o100644 << 16
_FOLDER_MODE = 0o40755 << 16 | 0x10
_EMPTY_BLOCK = b"\0\0\0\xff\xff"
_LAST_BLOCK = b"\1\0\0\xff\xff"
_FIRST_S = 315_532_800
_LAST_S = 2**32 - 1
"""The range that fits both DOS and Unix timestamps: 1980 to 2106."""


@attrs.define(eq=False, repr=False)
class ZipEntry:
    """A file in a zip file, or a folder if its path ends with a slash."""

    path: str
    size: int
    modified_s: int
    offset: int
    """Offset of the local file header in the archive."""

    content_bytes: int = 0
    """Bytes passed to `frame_stored_blocks` so far."""

    _packed_bytes: int = 0
    _crc: int = 0

    def header(self) -> bytes:
        """Return the local file header."""
        name = self.path.encode()
        is_large = self._is_large
        extra = self._extra_fields([0, 0] if is_large else [])
        size_placeholder = _MAX_32 if is_large else 0
        sizes = struct.pack("<3I2H", 0, size_placeholder, size_placeholder, len(name), len(extra))
        return b"PK\3\4" + self._common_fields() + sizes + name + extra

    def frame_stored_blocks(self, piece: bytes) -> bytes:
        """Frame the next piece of content as deflate stored blocks."""
        blocks: list[bytes] = []
        for part in _split_at_eocd_signatures(piece):
            for offset in range(0, len(part), _MAX_16):
                block = part[offset : offset + _MAX_16]
                blocks += struct.pack("<BHH", 0, len(block), len(block) ^ _MAX_16), block
        packed = b"".join(blocks)
        if self._is_large:
            packed += self._zip64_padding(
                self.content_bytes + len(piece), self._packed_bytes + len(packed)
            )
        self._crc = zlib.crc32(piece, self._crc)
        self.content_bytes += len(piece)
        self._packed_bytes += len(packed)
        return packed

    def trailer(self) -> bytes:
        """Return the final deflate block and the data descriptor."""
        if self._is_folder:
            return b""
        self._packed_bytes += len(_LAST_BLOCK)
        descriptor_format = "<IQQ" if self._is_large else "<III"
        return (
            _LAST_BLOCK
            + b"PK\7\x08"
            + struct.pack(descriptor_format, self._crc, self._packed_bytes, self.size)
        )

    def directory_record(self) -> bytes:
        """Return the entry's central directory record."""
        name = self.path.encode()
        zip64_fields = [self.size, self._packed_bytes, self.offset]
        extra = self._extra_fields(zip64_fields if self._needs_zip64 else [])
        size, packed_size, offset = [_MAX_32] * 3 if self._needs_zip64 else zip64_fields
        mode = _FOLDER_MODE if self._is_folder else _FILE_MODE
        prefix = struct.pack("<4sH", b"PK\1\2", _MADE_ON_UNIX) + self._common_fields()
        sizes = struct.pack("<3I2H", self._crc, packed_size, size, len(name), len(extra))
        return prefix + sizes + struct.pack("<6x2I", mode, offset) + name + extra

    def _zip64_padding(self, content_bytes: int, packed_bytes: int) -> bytes:
        """Return the empty blocks that make a Zip64 entry exceed 4 GiB by its end.

        Some streaming readers choose the trailer's format by the header, and others, such as Java
        17, by the real size. Without padding they would disagree for a file just below 4 GiB.
        """
        missing_bytes = content_bytes * (_MAX_32 + 1) // self.size - packed_bytes
        return _EMPTY_BLOCK * (missing_bytes // len(_EMPTY_BLOCK))

    @property
    def _is_folder(self) -> bool:
        return self.path.endswith("/")

    @property
    def _is_large(self) -> bool:
        """True if the content plus block headers may reach 4 GiB."""
        return self.size + self.size // 256 >= _MAX_32

    @property
    def _needs_zip64(self) -> bool:
        return self._is_large or self.offset >= _MAX_32

    @property
    def _timestamp_s(self) -> int:
        return min(max(self.modified_s, _FIRST_S), _LAST_S)

    def _common_fields(self) -> bytes:
        """Return the fields shared by the local header and the central directory record."""
        modified_at = datetime.fromtimestamp(self._timestamp_s, UTC)
        time = modified_at.hour << 11 | modified_at.minute << 5 | modified_at.second // 2
        date = (modified_at.year - 1980) << 9 | modified_at.month << 5 | modified_at.day
        flags, method = (_UTF8, _STORED) if self._is_folder else (_UTF8 | _HAS_TRAILER, _DEFLATED)
        return struct.pack(
            "<5H", _ZIP64 if self._needs_zip64 else _PLAIN, flags, method, time, date
        )

    def _extra_fields(self, zip64_values: list[int]) -> bytes:
        """Return the Zip64 and extended timestamp extra fields."""
        zip64 = (
            struct.pack(f"<2H{len(zip64_values)}Q", 1, 8 * len(zip64_values), *zip64_values)
            if zip64_values
            else b""
        )
        return zip64 + struct.pack("<2sHBI", b"UT", 5, 1, self._timestamp_s)


def end_of_directory(entry_count: int, start: int, size: int) -> bytes:
    """Return the end-of-central-directory records, for a directory of `size` bytes at `start`."""
    clamped_fields = [min(entry_count, _MAX_16)] * 2 + [min(size, _MAX_32), min(start, _MAX_32)]
    end_record = _END_MARK + struct.pack("<4x2H2I2x", *clamped_fields)
    if entry_count < _MAX_16 and start + size < _MAX_32:
        return end_record
    zip64_record = struct.pack(
        "<Q2H8x4Q", 44, _MADE_ON_UNIX, _ZIP64, entry_count, entry_count, size, start
    )
    return b"PK\6\6" + zip64_record + b"PK\6\7" + struct.pack("<4xQI", start + size, 1) + end_record


def _split_at_eocd_signatures(piece: bytes) -> Iterator[bytes]:
    """Split data in the middle of each end-of-central-directory signature.

    Readers search backwards for it. In a truncated download they could otherwise find an embedded
    archive, such as a `.docx`, and open that without an error.
    """
    start = 0
    for _ in range(_END_MARKS_CUT_MAX):
        if (mark_offset := piece.find(_END_MARK, start)) < 0:
            break
        yield piece[start : mark_offset + 2]
        start = mark_offset + 2
    yield piece[start:]
