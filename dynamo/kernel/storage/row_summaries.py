"""Record summaries (`Outline`): a record without its chunk lists, plus an index into them.

A 20 GiB file has a 700 kB chunk list, which takes milliseconds to decode, although HEAD needs none
of it and a range read only a digest or two. Such rows end with a separately checksummed summary.
Its index holds the offset and checksum of each *page* of 128 digests.

The summary is an extra field of the encoded `Record`. Every update of the row replaces or drops
it, so it is never stale. If it is missing or corrupt, the whole row is decoded.
"""

import struct
from bisect import bisect_left, bisect_right
from itertools import pairwise
from typing import Any
from zlib import crc32

import msgspec

from dynamo.kernel.model.chunk_spans import ChunkList
from dynamo.kernel.model.record import Record, Version

PAGE_CHUNKS = 128
"""Digests per index page. Only records with more chunks get a summary."""

ROW_BYTES_MIN = 32 * PAGE_CHUNKS
"""Rows shorter than this never have a summary."""

_PLAIN_HEADER = 0x93
_SUMMARY_HEADER = 0x94
"""The msgpack array headers of a record without and with a summary."""

_PAGE = struct.Struct(">QIII")
"""An index entry: the page's file offset, the row offsets of its digests and sizes, and their
checksum. A final entry marks the end of the last page."""

_TRAILER = struct.Struct(">II")
"""The trailer with the summary's length and checksum."""


class PageIndex(msgspec.Struct, frozen=True, array_like=True):
    """The index into one version's chunk list."""

    chunks: int
    sizes: int
    """The lengths of `Version.chunks` and `Version.sizes`."""

    pages: bytes


class Outline(msgspec.Struct, frozen=True, array_like=True):
    """The summary stored at the end of a long row."""

    record: Record
    """The stored record without its chunk lists."""

    indexes: dict[str, PageIndex]
    """The chunk list indexes, by version id."""

    def chunks_of(
        self, payload: memoryview, version_id: str, start: int, stop: int
    ) -> ChunkList | None:
        """Decode the part of a version's chunk list that covers the bytes [start, stop).

        `payload` is the row's content. Return None if the version is missing or a page is corrupt.
        """
        index = self.indexes.get(version_id)
        if index is None:
            return None

        def page_entry(number: int) -> tuple[int, ...]:
            return _PAGE.unpack_from(index.pages, number * _PAGE.size)

        page_numbers = range(len(index.pages) // _PAGE.size - 1)
        first_page = max(
            bisect_right(page_numbers, start, key=lambda number: page_entry(number)[0]) - 1, 0
        )
        end_page = bisect_left(
            page_numbers, stop, first_page + 1, key=lambda number: page_entry(number)[0]
        )
        pages = [page_entry(number) for number in range(first_page, end_page + 1)]
        for (_, digests, sizes, checksum), (_, digests_end, sizes_end, _) in pairwise(pages):
            if crc32(payload[sizes:sizes_end], crc32(payload[digests:digests_end])) != checksum:
                return None
        (offset, digests, sizes, _) = pages[0]
        (_, digests_end, sizes_end, _) = pages[-1]
        chunk_slice = slice(first_page * PAGE_CHUNKS, end_page * PAGE_CHUNKS)
        return ChunkList(
            _decode_items(payload[digests:digests_end], len(range(index.chunks)[chunk_slice])),
            _decode_items(payload[sizes:sizes_end], len(range(index.sizes)[chunk_slice])),
            chunk_slice.start,
            offset,
        )


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Outline).decode


def needs_row_summary(record: Record) -> bool:
    """Return True if a record has a long list of chunks."""
    return any(len(version.chunks) > PAGE_CHUNKS for version in record.versions)


def add_row_summary(row: bytes, payload: bytes, record: Record) -> bytes:
    """Append a summary to `payload`, the encoding of `record` under the key `row`."""
    assert payload[0] == _PLAIN_HEADER, "the outline takes the place of a fourth field of `Record`"
    versions = tuple([v.strip() if v.chunks else v for v in record.versions])
    indexes = {v.id: _build_page_index(payload, v) for v in record.versions if v.chunks}
    summary = _encode(Outline(msgspec.structs.replace(record, versions=versions), indexes))
    trailer = _TRAILER.pack(len(summary), crc32(summary, crc32(row)))
    return b"".join([bytes([_SUMMARY_HEADER]), memoryview(payload)[1:], _encode(summary + trailer)])


def find_row_summary(row: bytes, payload: memoryview) -> Outline | None:
    """Return the summary in a row's content, or None if it is missing or corrupt."""
    if len(payload) < ROW_BYTES_MIN or payload[0] != _SUMMARY_HEADER:
        return None
    length, checksum = _TRAILER.unpack(payload[-_TRAILER.size :])
    summary = payload[-_TRAILER.size - length : -_TRAILER.size]
    return _decode(summary) if length and crc32(summary, crc32(row)) == checksum else None


def _build_page_index(payload: bytes, version: Version) -> PageIndex:
    chunks = version.chunks
    sizes = version.sizes
    pages = []
    # An earlier occurrence of the same bytes works equally well.
    offset = 0
    digests_offset = payload.index(_encode_items(chunks))
    sizes_offset = payload.index(_encode_items(sizes))
    for start in range(0, len(chunks), PAGE_CHUNKS):
        page_slice = slice(start, start + PAGE_CHUNKS)
        encoded_digests = _encode_items(chunks[page_slice])
        encoded_sizes = _encode_items(sizes[page_slice])
        pages.append(
            _PAGE.pack(
                offset, digests_offset, sizes_offset, crc32(encoded_sizes, crc32(encoded_digests))
            )
        )
        offset += sum(sizes[page_slice]) if sizes else PAGE_CHUNKS * version.chunk_size
        digests_offset = digests_offset + len(encoded_digests)
        sizes_offset = sizes_offset + len(encoded_sizes)
    pages.append(_PAGE.pack(offset, digests_offset, sizes_offset, 0))
    return PageIndex(len(chunks), len(sizes), b"".join(pages))


def _encode_items(values: tuple[Any, ...]) -> bytes:
    """Encode values as a msgpack array without its header."""
    return _encode(values)[1 if len(values) < 16 else 3 if len(values) < 1 << 16 else 5 :]


def _decode_items(items: memoryview, count: int) -> tuple[Any, ...]:
    return tuple(msgspec.msgpack.decode(b"\xdd" + count.to_bytes(4) + items))
