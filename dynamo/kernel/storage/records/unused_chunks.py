"""The rule by which every chunk file is removed."""

from collections.abc import Mapping, Sequence

from dynamo.kernel.storage.disk.chunks import Chunks
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records import chunk_references, set_aside
from dynamo.kernel.storage.records.chunk_pins import ChunkPinTracker

DELETE_BATCH_CHUNKS = 8
"""Chunks that are deleted between two commits, which each unlink can delay by milliseconds."""


def delete_unused(
    chunks: Chunks,
    pins: ChunkPinTracker,
    digests: Sequence[bytes],
    stale_references: Mapping[bytes, int],
    txn: Transaction,
) -> list[bytes]:
    """Remove the chunks that have neither references nor pins. Return those that await a release.

    `stale_references` has the chunks that a lost record may need, each with its number of
    references that no row accounts for. They move to `unclaimed/` instead of being deleted. The
    chunks of set-aside files stay.
    """
    unused_digests = [
        d
        for d in digests
        if chunk_references.count_references(txn, d) <= stale_references.get(d, 0)
    ]
    unused_digests = [digest for digest in unused_digests if not set_aside.has_chunk(txn, digest)]
    pinned_digests = dict.fromkeys(filter(pins.is_pinned, unused_digests))
    for digest in unused_digests:
        if digest not in pinned_digests:
            (chunks.set_aside if digest in stale_references else chunks.delete)(digest)
    return [digest for digest in pinned_digests if digest not in stale_references]
