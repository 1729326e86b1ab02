"""The on-disk copy of the Merkle trees, in table `trees`.

Invariant: while the header row exists, each stored leaf is the sum of its fingerprints in table
`places`. `key_index.put_rows` changes both tables in one transaction, so the invariant survives
crashes and snapshots. Deleting the header invalidates the copy. The guard rows of `key_index`
detect writers that do not know this table.
"""

import struct
from collections.abc import Iterable, Mapping, Sequence

import attrs

from dynamo.errors import Corrupt
from dynamo.kernel.merkle import HASH_BYTES, MASK, TreeShape
from dynamo.kernel.storage.disk.engine import Transaction, View, scan_prefix
from dynamo.kernel.storage.row_codec import RowCodec

TREES = "trees"

HEADER = b"h"
"""The row with the number of partitions and the default replication factor."""

_BUCKET = b"b"
"""Prefix of the rows with the replication factor and the key count of each non-empty bucket."""

_TREE = b"t"
"""Prefix of the rows with a tree's non-zero leaves. Partition and replication factor follow."""

_TREE_ID = struct.Struct(">II")
_PAIR_CODEC = RowCodec(tuple[int, int], TREES)
_LEAVES_CODEC = RowCodec(dict[int, int], TREES)

TreeId = tuple[int, int]
"""A replication factor and a partition."""

RowChange = tuple[bytes, bytes, int | None, int | None]
"""An index key, its bucket id, and its old and new fingerprint (None if there is no row)."""


@attrs.define
class MerkleLeafSums:
    """Sparse sums over rows of the key index, or over changes of such rows."""

    shape: TreeShape
    leaves: dict[TreeId, dict[int, int]] = attrs.field(factory=dict)
    buckets: dict[bytes, tuple[int, int]] = attrs.field(factory=dict)
    """The replication factor and the number of keys, by bucket id."""

    def add(self, change: RowChange, copies: int) -> None:
        """Add one changed index row to its leaf. `copies` is the replication factor to use if the
        bucket is new."""
        index_key, bucket_id, old_fingerprint, new_fingerprint = change
        copies, key_count = self.buckets.get(bucket_id, (copies, 0))
        key_count += (new_fingerprint is not None) - (old_fingerprint is not None)
        self.buckets[bucket_id] = copies, key_count
        partition, leaf = self.shape.locate(index_key[:HASH_BYTES])
        _add_to_leaf(
            self.leaves.setdefault((copies, partition), {}),
            leaf,
            (new_fingerprint or 0) - (old_fingerprint or 0),
        )


def read_header(view: View) -> tuple[int, int] | None:
    """Return the partition count and default replication factor, or None. Raises `Corrupt`."""
    return _PAIR_CODEC.read(view, HEADER)


def read_bucket_copies_and_keys(view: View, bucket_id: bytes) -> tuple[int, int] | None:
    """Return a bucket's stored replication factor and key count, or None. Raises `Corrupt`."""
    return _PAIR_CODEC.read(view, _BUCKET + bucket_id)


def read_copies_by_bucket(view: View) -> dict[bytes, int]:
    """Return the replication factor under which each bucket is stored. Raises `Corrupt`."""
    rows = scan_prefix(view, TREES, _BUCKET)
    return {row[1:]: _PAIR_CODEC.decode(row, data)[0] for row, data in rows}


def read_trees(view: View, partitions: range) -> Iterable[tuple[TreeId, dict[int, int]]]:
    """Yield the non-zero leaves of the trees of these partitions. Raises `Corrupt`."""
    for row, data in view.scan(
        TREES, _tree_row_key((0, partitions.start)), _tree_row_key((0, partitions.stop))
    ):
        leaves = _LEAVES_CODEC.decode(row, data)
        partition, copies = _TREE_ID.unpack(row[1:])
        yield (copies, partition), leaves


def apply_changes(
    txn: Transaction, changes: Sequence[RowChange], copies: Mapping[bytes, int]
) -> None:
    """Update the stored trees, if there are any, for changed rows of the key index.

    `copies` has the replication factors of new buckets. Others get the default of the header.
    """
    try:
        if (header := read_header(txn)) is None:
            return
        sums = MerkleLeafSums(TreeShape.for_partitions(header[0]))
        for change in changes:
            bucket_id = change[1]
            if bucket_id not in sums.buckets and (
                stored_bucket := read_bucket_copies_and_keys(txn, bucket_id)
            ):
                sums.buckets[bucket_id] = stored_bucket
            sums.add(change, copies.get(bucket_id, header[1]))
        _add_sums(txn, sums)
    except Corrupt:
        invalidate(txn)


def replace_all(txn: Transaction, sums: MerkleLeafSums, default_copies: int) -> None:
    """Replace the stored trees by `sums`, which must cover exactly the rows of `places`."""
    for row in list(txn.keys(TREES, b"")):
        txn.delete(TREES, row)
    _add_sums(txn, sums)
    _PAIR_CODEC.write(txn, HEADER, (sums.shape.partitions, default_copies))


def invalidate(txn: Transaction) -> None:
    txn.delete(TREES, HEADER)


def _add_sums(txn: Transaction, sums: MerkleLeafSums) -> None:
    for bucket_id, (copies, key_count) in sums.buckets.items():
        row = _BUCKET + bucket_id
        if key_count:
            _PAIR_CODEC.write(txn, row, (copies, key_count))
        else:
            txn.delete(TREES, row)
    for tree_id, deltas in sums.leaves.items():
        row = _tree_row_key(tree_id)
        leaves = deltas
        if (data := txn.get(TREES, row)) is not None:
            leaves = _LEAVES_CODEC.decode(row, data)
            for leaf, delta in deltas.items():
                _add_to_leaf(leaves, leaf, delta)
        if leaves:
            _LEAVES_CODEC.write(txn, row, leaves)
        else:
            txn.delete(TREES, row)


def _add_to_leaf(leaves: dict[int, int], leaf: int, delta: int) -> None:
    if leaf_sum := (leaves.pop(leaf, 0) + delta) & MASK:
        leaves[leaf] = leaf_sum


def _tree_row_key(tree_id: TreeId) -> bytes:
    return _TREE + _TREE_ID.pack(tree_id[1], tree_id[0])
