"""Splits a small file's last stripe into k equal chunks, to reduce padding.

Parity is as long as the stripe's longest chunk. With 4+2, the ninth MiB of a file would take 3 MiB,
but takes 1.5 MiB when split.

All holders must split identically, so the rule depends only on k and the content, and must never
change.
"""

from collections.abc import Sequence

from blake3 import blake3

from dynamo.kernel.model.chunk_spans import ChunkSpan
from dynamo.kernel.model.formats.fragments import Cut

STRIPES_MAX = 6
"""Files with more stripes are not split, because the saving would be small."""

PADDING_MAX = 1 / 8
"""The last stripe is split if its padding exceeds this fraction of the file."""


def can_split_tail(k: int, stripes: int) -> bool:
    """Return True if a file with this many stripes is eligible for a tail split."""
    return k > 1 and stripes <= STRIPES_MAX


def tail_parity_size(k: int, stripes: int, sizes: Sequence[int]) -> int:
    """Return the length of the parity of a last stripe whose chunks have these `sizes`."""
    longest_bytes = max(sizes)
    total_bytes = sum(sizes)
    file_bytes = (stripes - 1) * k * longest_bytes + total_bytes
    is_cut = (
        can_split_tail(k, stripes) and k * longest_bytes - total_bytes > PADDING_MAX * file_bytes
    )
    return -(-total_bytes // k) if is_cut else longest_bytes


def measure_tail(k: int, size: int, chunk_bytes: int) -> tuple[int, list[int]]:
    """Return the number of stripes of a file with equal chunks, and the lengths in its last one."""
    full_stripes, remainder = divmod(size - 1, k * chunk_bytes)
    sizes = [chunk_bytes] * (remainder // chunk_bytes) + [remainder % chunk_bytes + 1]
    return full_stripes + 1, sizes


def is_tail_split(k: int, size: int, chunk_bytes: int) -> bool:
    """Return True if the last stripe of a file with equal chunks is split."""
    stripes, sizes = measure_tail(k, size, chunk_bytes)
    return tail_parity_size(k, stripes, sizes) != max(sizes)


def split_tail_stripe(
    k: int, stripes: int, digests: Sequence[bytes], chunks: Sequence[bytes]
) -> tuple[Cut, list[bytes]] | None:
    """Split a last stripe. Return its description and new chunks, or None if not worthwhile."""
    sizes = tuple(map(len, chunks))
    length = tail_parity_size(k, stripes, sizes)
    if length == max(sizes):
        return None
    stripe = b"".join(chunks)
    pieces = [stripe[offset : offset + length] for offset in range(0, len(stripe), length)]
    piece_digests = tuple([blake3(piece).digest() for piece in pieces])
    return Cut(tuple(digests), sizes, piece_digests, length), pieces


def locate_pieces(
    cut: Cut, digest: bytes, start: int = 0, stop: int | None = None
) -> list[ChunkSpan]:
    """Map a byte range of an original chunk to spans of the tail chunks."""
    chunk_index = cut.chunks.index(digest)
    length = cut.piece_bytes
    spans = []
    chunk_offset = sum(cut.sizes[:chunk_index])
    start = chunk_offset + start
    stop = chunk_offset + (cut.sizes[chunk_index] if stop is None else stop)
    for number in range(start // length, -(-stop // length)):
        offset = number * length
        size = min(length, sum(cut.sizes) - offset)
        bounds = max(start - offset, 0), min(stop - offset, size)
        spans.append(ChunkSpan(number, cut.pieces[number], size, *bounds))
    return spans
