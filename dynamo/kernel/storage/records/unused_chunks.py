"""Deletes unreferenced chunks in small batches, since each unlink can delay commits by
milliseconds."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from dynamo.kernel.storage.disk.chunks import Chunks
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records import chunk_references
from dynamo.kernel.storage.records.chunk_pins import ChunkUses

DELETED_AT_ONCE = 8
"""Chunks that are deleted between two commits."""


def in_groups(digests: Sequence[bytes]) -> Iterator[Sequence[bytes]]:
    """Yield the chunks in groups that are small enough to be deleted between two commits."""
    for at in range(0, len(digests), DELETED_AT_ONCE):
        yield digests[at : at + DELETED_AT_ONCE]


def delete_unused(
    chunks: Chunks, uses: ChunkUses, digests: Sequence[bytes], txn: Transaction
) -> list[bytes]:
    """Delete the unreferenced chunks among `digests`, except pinned ones, which are returned."""
    unused = [digest for digest in digests if not chunk_references.references(txn, digest)]
    used = {digest: None for digest in unused if uses.is_used(digest)}
    for digest in unused:
        if digest not in used:
            chunks.delete(digest)
    return list(used)
