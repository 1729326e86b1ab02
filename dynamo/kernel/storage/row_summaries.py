"""The outline of a long row: its record without the lists of chunks, and an index of these.

A file of 20 GiB has a list of 700 kB. To verify and decode it takes milliseconds, but a HEAD needs
none of it, and a range only a name or two. So such a row ends with an outline, which has a checksum
of its own. Its index says where each *page* of 128 names lies in the row, and has their checksum.

The outline is one more field of the encoded `Record`. So earlier releases read the row as before,
and drop the outline when they change the record. It cannot be out of date.

An outline only spares work. If it is missing or damaged, the whole row is read.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right
from itertools import pairwise
from typing import Any
from zlib import crc32

import msgspec

from dynamo.kernel.model.chunk_spans import ChunkList
from dynamo.kernel.model.record import Record, Version

PAGE_CHUNKS = 128
"""A record with a longer list than this gets an outline."""

ROW_BYTES_MIN = 32 * PAGE_CHUNKS
"""No shorter row has an outline."""

_PLAIN, _OUTLINED = 0x93, 0x94
"""The first byte of a record in msgpack, which is an array of three fields, or of four."""

_PAGE = struct.Struct(">QIII")
"""The byte of the content with which a page begins, where its digests and its sizes begin in the
row, and their checksum. One more entry says where the last page ends."""

_END = struct.Struct(">II")
"""The length and the checksum of the outline, behind it."""


class PageIndex(msgspec.Struct, frozen=True, array_like=True):
    """The pages of one version."""

    chunks: int
    sizes: int
    """The lengths of `Version.chunks` and `Version.sizes`."""

    pages: bytes


class Outline(msgspec.Struct, frozen=True, array_like=True):
    """The end of a long row."""

    record: Record
    """The record as it is stored, but versions with chunks are stripped."""

    indexes: dict[str, PageIndex]
    """The indexes of these versions, by their ids."""

    def chunks_of(
        self, said: memoryview, version_id: str, start: int, stop: int
    ) -> ChunkList | None:
        """Return the pages of a version with its bytes from `start` up to `stop`.

        `said` is the content of the row. Return None if the version or an intact page is missing.
        """
        index = self.indexes.get(version_id)
        if index is None:
            return None

        def page(number: int) -> tuple[int, ...]:
            return _PAGE.unpack_from(index.pages, number * _PAGE.size)

        numbers = range(len(index.pages) // _PAGE.size - 1)
        first = max(bisect_right(numbers, start, key=lambda number: page(number)[0]) - 1, 0)
        behind = bisect_left(numbers, stop, first + 1, key=lambda number: page(number)[0])
        pages = [page(number) for number in range(first, behind + 1)]
        for (_, digests, sizes, checksum), (_, digests_end, sizes_end, _) in pairwise(pages):
            if crc32(said[sizes:sizes_end], crc32(said[digests:digests_end])) != checksum:
                return None
        (offset, digests, sizes, _), (_, digests_end, sizes_end, _) = pages[0], pages[-1]
        wanted = slice(first * PAGE_CHUNKS, behind * PAGE_CHUNKS)
        return ChunkList(
            _decode_items(said[digests:digests_end], len(range(index.chunks)[wanted])),
            _decode_items(said[sizes:sizes_end], len(range(index.sizes)[wanted])),
            wanted.start,
            offset,
        )


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Outline).decode


def needs_outline(record: Record) -> bool:
    """Return True if a record has a long list of chunks."""
    return any(len(version.chunks) > PAGE_CHUNKS for version in record.versions)


def add_outline(row: bytes, said: bytes, record: Record) -> bytes:
    """Return `said`, which is the encoded `record`, with its outline. `row` is its row key."""
    assert said[0] == _PLAIN, "the outline takes the place of a fourth field of `Record`"
    versions = tuple([v.strip() if v.chunks else v for v in record.versions])
    indexes = {v.id: _index(said, v) for v in record.versions if v.chunks}
    outline = _encode(Outline(msgspec.structs.replace(record, versions=versions), indexes))
    end = _END.pack(len(outline), crc32(outline, crc32(row)))
    return b"".join([bytes([_OUTLINED]), memoryview(said)[1:], _encode(outline + end)])


def find_outline(row: bytes, said: memoryview) -> Outline | None:
    """Return the outline in the content of a row, or None if there is no intact one."""
    if len(said) < ROW_BYTES_MIN or said[0] != _OUTLINED:
        return None
    length, checksum = _END.unpack(said[-_END.size :])
    outline = said[-_END.size - length : -_END.size]
    return _decode(outline) if length and crc32(outline, crc32(row)) == checksum else None


def _index(said: bytes, version: Version) -> PageIndex:
    chunks, sizes, pages = version.chunks, version.sizes, []
    # If the same bytes lie at an earlier place, that will do as well.
    offset, digests_at, sizes_at = 0, said.index(_items(chunks)), said.index(_items(sizes))
    for at in range(0, len(chunks), PAGE_CHUNKS):
        some = slice(at, at + PAGE_CHUNKS)
        digests, lengths = _items(chunks[some]), _items(sizes[some])
        pages.append(_PAGE.pack(offset, digests_at, sizes_at, crc32(lengths, crc32(digests))))
        offset += sum(sizes[some]) if sizes else PAGE_CHUNKS * version.chunk_size
        digests_at, sizes_at = digests_at + len(digests), sizes_at + len(lengths)
    pages.append(_PAGE.pack(offset, digests_at, sizes_at, 0))
    return PageIndex(len(chunks), len(sizes), b"".join(pages))


def _items(values: tuple[Any, ...]) -> bytes:
    """Return values as they lie in an array of msgpack, behind its head."""
    return _encode(values)[1 if len(values) < 16 else 3 if len(values) < 1 << 16 else 5 :]


def _decode_items(items: memoryview, count: int) -> tuple[Any, ...]:
    return tuple(msgspec.msgpack.decode(b"\xdd" + count.to_bytes(4) + items))
