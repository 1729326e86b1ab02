"""Verifies the stored Merkle trees against the key index, as a part of the scrub.

Index rows have no checksum. Without this check, a flipped bit in one would distort a leaf forever.
"""

from functools import partial
from typing import NamedTuple

from dynamo.errors import Corrupt
from dynamo.kernel.merkle import TreeShape
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.records import key_index, record_rows, stored_trees
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.key_index import IndexEntry
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.log import make_logger

PAGE_ROWS = 512
"""A page ends at the first leaf boundary after this many index rows."""

log = make_logger()


class LeafCheckResult(NamedTuple):
    entries: list[IndexEntry]
    is_intact: bool
    next_leaf: int
    """The first leaf of the next page, counted across partitions, or 0 at the end."""


async def check_leaves(records: RecordStore, first_leaf: int) -> LeafCheckResult:
    """Verify a page of leaves. On a mismatch, reindex its keys and have the trees rebuilt."""
    trees = records.merkle_index
    if not trees.is_stored:
        return LeafCheckResult([], True, 0)
    page = await records.preloader.call(
        lambda: _compare_leaves(records.engine.view(), trees.shape, first_leaf)
    )
    if not page.is_intact:
        log.warn("The stored Merkle trees do not match the key index and will be rebuilt.")
        await records.submit(partial(_reindex, page.entries), frees_space=True)
        trees.reset()
    return page


def _compare_leaves(view: View, shape: TreeShape, first_leaf: int) -> LeafCheckResult:
    rows: list[tuple[bytes, IndexEntry]] = []
    end = shape.partitions * shape.leaves
    first_leaf = last_leaf = first_leaf % end
    stop = end
    for position, entry in key_index.walk_rows(view, shape.bounds(0, first_leaf)[0]):
        leaf = int.from_bytes(position[:8]) >> shape.shift
        if len(rows) >= PAGE_ROWS and leaf > last_leaf:
            stop = leaf
            break
        rows.append((position, entry))
        last_leaf = leaf
    try:
        is_intact = _has_equal_sums(view, shape, range(first_leaf, stop), rows)
    except Corrupt:
        is_intact = False
    return LeafCheckResult([entry for _, entry in rows], is_intact, stop % end)


def _has_equal_sums(
    view: View, shape: TreeShape, leaves: range, rows: list[tuple[bytes, IndexEntry]]
) -> bool:
    partitions = range(leaves[0] // shape.leaves, leaves[-1] // shape.leaves + 1)
    residue = stored_trees.MerkleLeafSums(shape, dict(stored_trees.read_trees(view, partitions)))
    for bucket_id in {entry.bucket_id for _, entry in rows}:
        residue.buckets[bucket_id] = stored_trees.read_bucket_copies_and_keys(view, bucket_id) or (
            0,
            0,
        )
    for position, entry in rows:
        residue.add((position, entry.bucket_id, entry.fingerprint, None), 0)
    return stored_trees.read_header(view) is not None and not any(
        partition * shape.leaves + leaf in leaves
        for (_, partition), tree in residue.leaves.items()
        for leaf in tree
    )


def _reindex(entries: list[IndexEntry], txn: Transaction, effects: CommitEffects) -> None:
    stored_trees.invalidate(txn)
    for entry in entries:
        row = record_rows.read_stored(txn, record_rows.RECORDS, entry.bucket_id, entry.key)
        if not row.is_corrupt:
            key_index.update_index(effects, entry.bucket_id, entry.key, None, row.record)
