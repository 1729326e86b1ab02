"""The parts of chunks in which a range of a file lies."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from dynamo.errors import MissingChunks
from dynamo.kernel.model.record import Record, Version

BEHIND_ALL = 1 << 62
"""A byte behind the end of any file. It counts as lying in the last chunk."""


class ChunkList(msgspec.Struct, frozen=True, array_like=True):
    """The chunks of a version, or some neighbouring ones."""

    digests: tuple[bytes, ...]
    sizes: tuple[int, ...] = ()
    """Their lengths, if the version has `Version.sizes`."""

    first: int = 0
    """The number of the first of them among all chunks of the version."""

    offset: int = 0
    """The byte of the content with which the first of them begins."""


def chunks_in(record: Record, version_id: str) -> ChunkList:
    """Return all chunks of a version. Raises `MissingChunks` if the record does not name them."""
    for version in record.versions:
        if version.id == version_id and version.chunks:
            return ChunkList(version.chunks, version.sizes)
    raise MissingChunks(())


class ChunkSpan(NamedTuple):
    """The bytes from `start` up to `stop` of a chunk that has `size` bytes."""

    number: int
    """The number of the chunk in its version, from 0."""

    digest: bytes
    size: int
    start: int
    stop: int

    @classmethod
    def whole(cls, number: int, digest: bytes, size: int) -> ChunkSpan:
        """Return the span with all bytes of a chunk."""
        return cls(number, digest, size, 0, size)


class ChunkSpans:
    """The spans with the bytes from `start` up to `stop` of a version, in order.

    `chunks` has at least the chunks with these bytes. There may be hundreds of thousands, so each
    span is made only when it is needed.
    """

    def __init__(self, version: Version, chunks: ChunkList, start: int, stop: int) -> None:
        size, offset = version.size - chunks.offset, chunks.offset
        self._rest = msgspec.structs.replace(version, size=size, sizes=chunks.sizes)
        self._chunks = chunks
        self._spans = spans = self._rest.spans(start - offset, stop - offset)
        self.digests = chunks.digests[spans[0][0] : spans[-1][0] + 1] if spans else ()

    def __len__(self) -> int:
        return len(self._spans)

    def __getitem__(self, index: int) -> ChunkSpan:
        (at, start, stop), rest = self._spans[index], self._rest
        left = rest.size - at * rest.chunk_size
        size = rest.sizes[at] if rest.sizes else min(rest.chunk_size, left)
        return ChunkSpan(self._chunks.first + at, self._chunks.digests[at], size, start, stop)
