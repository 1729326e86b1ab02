"""Maps a byte range of a file to ranges within its chunks."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from dynamo.errors import MissingChunks
from dynamo.kernel.model.record import Record, Version

PAST_END_OFFSET = 1 << 62
"""An offset beyond the end of any file. It maps to the last chunk."""


class ChunkList(msgspec.Struct, frozen=True, array_like=True):
    """A contiguous run of a version's chunks."""

    digests: tuple[bytes, ...]
    sizes: tuple[int, ...] = ()
    """Chunk lengths, if they vary (`Version.sizes`)."""

    first: int = 0
    """Index of the run's first chunk within the version."""

    offset: int = 0
    """File offset of the run's first chunk."""


def chunks_in(record: Record, version_id: str) -> ChunkList:
    """Return a version's chunk list. Raises `MissingChunks` if the record does not contain it."""
    for version in record.versions:
        if version.id == version_id and version.chunks:
            return ChunkList(version.chunks, version.sizes)
    raise MissingChunks(())


class ChunkSpan(NamedTuple):
    """A byte range within one chunk. `size` is the length of the whole chunk."""

    number: int
    """Zero-based index of the chunk within its version."""

    digest: bytes
    size: int
    start: int
    stop: int

    @classmethod
    def for_chunk(cls, number: int, digest: bytes, size: int) -> ChunkSpan:
        return cls(number, digest, size, 0, size)


class ChunkSpans:
    """A lazy sequence of the `ChunkSpan`s for bytes `start` to `stop`, which `chunks` must
    cover."""

    def __init__(self, version: Version, chunks: ChunkList, start: int, stop: int) -> None:
        size = version.size - chunks.offset
        offset = chunks.offset
        self._tail = msgspec.structs.replace(version, size=size, sizes=chunks.sizes)
        self._chunks = chunks
        self._spans = spans = self._tail.spans(start - offset, stop - offset)
        self.digests = chunks.digests[spans[0][0] : spans[-1][0] + 1] if spans else ()

    def __len__(self) -> int:
        return len(self._spans)

    def __getitem__(self, index: int) -> ChunkSpan:
        (position, start, stop) = self._spans[index]
        tail = self._tail
        remaining_bytes = tail.size - position * tail.chunk_size
        size = tail.sizes[position] if tail.sizes else min(tail.chunk_size, remaining_bytes)
        return ChunkSpan(
            self._chunks.first + position, self._chunks.digests[position], size, start, stop
        )
