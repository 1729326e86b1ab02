"""Deletes chunks that no record refers to any more.

A disk may need some milliseconds to delete the file of a chunk, and a large object has thousands.
Nothing can be committed meanwhile. So only a few chunks are deleted at a time, and waiting writes
have their turn after them.
"""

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
    """Delete those chunks that no record refers to, inside a job.

    Return those that have to stay for now, because an upload or a download needs them.
    """
    unused = [digest for digest in digests if not chunk_references.references(txn, digest)]
    used = {digest: None for digest in unused if uses.is_used(digest)}
    for digest in unused:
        if digest not in used:
            chunks.delete(digest)
    return list(used)
