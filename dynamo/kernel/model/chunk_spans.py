"""Maps a byte range of a file to ranges within its chunks."""

from collections.abc import Iterable
from itertools import chain
from typing import NamedTuple

import msgspec

from dynamo.errors import MissingChunks
from dynamo.kernel.model.record import Record, Version

PAST_END_OFFSET = 1 << 62
"""An offset beyond the end of any file. It maps to the last chunk."""

HUGE_FILE_CHUNKS = 8192
"""A file with more chunks is huge: decoding or sorting its chunk list delays other requests."""

COUNTING_S_PER_CHUNK = 0.00025
"""The time that a replica is given to find a chunk of a huge file, and to count its reference."""


def is_huge(version: Version) -> bool:
    """Return True for a version, even a stripped one, with more than `HUGE_FILE_CHUNKS`."""
    return 0 < HUGE_FILE_CHUNKS * version.chunk_size < version.size


def allow_for_counting_s(versions: Iterable[Version]) -> float:
    """Return the seconds by which the timeouts of storing these versions are extended."""
    seconds = 0.0
    for version in versions:
        if len(version.chunks) > HUGE_FILE_CHUNKS:
            seconds += len(version.chunks) * COUNTING_S_PER_CHUNK
    return seconds


def order_chunks(lists: Iterable[Iterable[bytes]]) -> list[bytes]:
    """Return the distinct digests of some chunk lists, in an order that is the same every time."""
    digests = list(dict.fromkeys(chain.from_iterable(lists)))
    return digests if len(digests) > HUGE_FILE_CHUNKS else sorted(digests)


class ChunkList(msgspec.Struct, frozen=True, array_like=True):
    """A contiguous run of a version's chunks."""

    digests: tuple[bytes, ...]
    sizes: tuple[int, ...] = ()
    """Chunk lengths, if they vary (`Version.sizes`)."""

    first: int = 0
    """Index of the run's first chunk within the version."""

    offset: int = 0
    """File offset of the run's first chunk."""

    def end_offset(self, chunk_size: int) -> int:
        """Return the file offset behind the run. For the last run, it may be too high."""
        return self.offset + (sum(self.sizes) or len(self.digests) * chunk_size)


def chunks_in(record: Record, version_id: str) -> ChunkList:
    """Return a version's chunk list. Raises `MissingChunks` if the record does not contain it."""
    for version in record.versions:
        if version.id == version_id and version.chunks:
            return ChunkList(version.chunks, version.sizes)
    raise MissingChunks(())


def slice_chunk_list(version: Version, start: int, count: int) -> ChunkList:
    """Return up to `count` chunks of a version, from the one that has the byte at `start`."""
    start = min(start, version.size - 1)
    ((first, skipped_bytes, _),) = version.spans(start, start + 1)
    run = slice(first, first + count)
    return ChunkList(version.chunks[run], version.sizes[run], first, start - skipped_bytes)


class ChunkSpan(NamedTuple):
    """A byte range within one chunk. `size` is the length of the whole chunk."""

    number: int
    """Zero-based index of the chunk within its version."""

    digest: bytes
    size: int
    start: int
    stop: int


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
