"""The in-memory Merkle trees of the keys that this node owns, updated after every commit.

There is one tree per partition and replication factor, because both determine a key's owners.

`start` loads the stored trees (`stored_trees`) and adds the unflushed entries of the key index. If
the stored trees are unusable, `rebuild_step` rebuilds them from table `places`, and `save_rebuilt`
saves them. The key index must not be flushed meanwhile, so that no key is counted twice or missed.
"""

from array import array
from collections.abc import Callable, Iterable, Mapping, Set
from itertools import islice

from dynamo.errors import Corrupt
from dynamo.kernel.merkle import HASH_BYTES, TreeShape, update_leaf
from dynamo.kernel.storage.disk.engine import Engine, Transaction, View
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.old_formats.sentinel_rows import has_sentinel_rows, put_sentinel_rows
from dynamo.kernel.storage.records import key_index, stored_trees
from dynamo.kernel.storage.records.key_index import IndexChange, IndexEntry
from dynamo.kernel.storage.records.stored_trees import MerkleLeafSums, TreeId
from dynamo.runtime.worker_threads import Executor

REBUILD_ROWS = 500
"""Index rows read per rebuild step, which takes a few milliseconds."""

BUFFERED_MAX = 512
"""Changes buffered before they are applied to the trees."""


class MerkleIndex:
    """One node's Merkle trees. `copies_of` maps a bucket id to its replication factor."""

    def __init__(self, partitions: int, copies_of: Callable[[bytes], int]) -> None:
        self.shape = TreeShape.for_partitions(partitions)
        self.copies_of = copies_of
        self._empty_tree = self.shape.empty_leaves()
        self._trees: dict[tuple[int, int], array[int]] = {}
        """The leaves of each tree, by replication factor and partition."""
        self._roots: dict[tuple[int, int], bytes] = {}
        """Cached root hashes."""
        self._bucket_copies: dict[bytes, int] = {}
        """The replication factor under which each bucket's keys were added."""
        self._buffered_changes: list[IndexChange] = []
        self.is_started = False
        """True if the trees are being built or complete."""
        self._generation = 0
        """Incremented by each reset, to invalidate reads in flight."""
        self.cursor: bytes | None = b""
        """The rebuild's cursor in `places`, or None once the trees are complete."""
        self._skipped_keys: frozenset[bytes] = frozenset()
        """Rows of `places` that the rebuild skips, because `start` added newer entries."""
        self._rebuilt_sums: MerkleLeafSums | None = None
        """The leaves that a rebuild has computed from the flushed index rows, kept until
        `save_rebuilt` saves them."""
        self.is_stored = False
        """True once the trees were loaded from disk or saved there."""

    @property
    def is_complete(self) -> bool:
        """True if the trees cover all keys."""
        return self.cursor is None

    def is_partition_complete(self, partition: int) -> bool:
        """Return True if a partition's trees are complete and may be compared."""
        if self.cursor is None:
            return True
        stop = self.shape.bounds(partition, self.shape.leaves - 1)[1]
        return stop is not None and self.cursor >= stop

    def leaves(self, copies: int, partition: int) -> array[int]:
        """Return the leaves of a tree. The caller must not change them."""
        self._apply_buffered()
        return self._trees.get((copies, partition), self._empty_tree)

    def trees(self) -> Set[tuple[int, int]]:
        """Return the replication factor and partition of each tree. Some may be empty."""
        self._apply_buffered()
        return self._trees.keys()

    def root(self, copies: int, partition: int) -> bytes:
        """Return a tree's root hash, or b"" while the tree is incomplete."""
        if not self.is_partition_complete(partition):
            return b""
        leaves = self.leaves(copies, partition)
        root = self._roots.get((copies, partition))
        if root is None:
            root = self._roots[copies, partition] = self.shape.root(leaves)
        return root

    def apply(self, changes: Iterable[IndexChange]) -> None:
        """Add a committed job's changes. They are buffered until a read, to reduce cache misses."""
        if self.is_started:
            self._buffered_changes.extend(changes)
            if len(self._buffered_changes) >= BUFFERED_MAX:
                self._apply_buffered()

    def reset_if_copies_changed(self, bucket_ids: Iterable[bytes]) -> bool:
        """Reset the trees and return False if a bucket's replication factor has changed."""
        for bucket_id in bucket_ids:
            old_copies = self._bucket_copies.get(bucket_id)
            if old_copies is not None and old_copies != self.copies_of(bucket_id):
                self.reset()
                return False
        return True

    def reset(self) -> None:
        """Discard the trees, so that they are loaded or rebuilt."""
        self._trees.clear()
        self._roots.clear()
        self._bucket_copies.clear()
        self._buffered_changes.clear()
        self.is_started = False
        self.cursor = b""
        self._generation += 1
        self._rebuilt_sums = None
        self.is_stored = False

    async def start(
        self, engine: Engine, run: Executor, pending: Mapping[bytes, IndexEntry]
    ) -> None:
        """Load the stored trees, or start a rebuild. `pending` is the live `KeyIndex.pending`."""
        generation = self._generation
        pending_keys = sorted(pending)
        snapshot = await run(lambda: self._read_stored(engine.view(), pending_keys))
        if generation != self._generation:
            return
        old_fingerprints = {}
        if snapshot and all(
            self.copies_of(bucket_id) == copies for bucket_id, copies in snapshot[0].items()
        ):
            view = engine.view()
            old_fingerprints = {
                index_key: key_index.stored_fingerprint(view, index_key) for index_key in pending
            }
            self._bucket_copies, self._trees = snapshot
            self.cursor = None
            self.is_stored = True
        else:
            self._skipped_keys = frozenset(pending)
            self._rebuilt_sums = MerkleLeafSums(self.shape)
        self.is_started = True
        for index_key, entry in pending.items():
            self._add_delta(
                index_key,
                entry.bucket_id,
                (entry.fingerprint or 0) - (old_fingerprints.get(index_key) or 0),
            )

    def _read_stored(
        self, view: View, pending_keys: Iterable[bytes]
    ) -> tuple[dict[bytes, int], dict[TreeId, array[int]]] | None:
        """Return the buckets' replication factors and the stored trees, or None if unusable."""
        try:
            header = stored_trees.read_header(view)
            if not (header and header[0] == self.shape.partitions and has_sentinel_rows(view)):
                return None
            trees = {}
            for tree_id, leaves in stored_trees.read_trees(view, range(header[0])):
                tree = trees[tree_id] = self.shape.empty_leaves()
                for leaf, leaf_sum in leaves.items():
                    tree[leaf] = leaf_sum
            for index_key in pending_keys:
                key_index.stored_fingerprint(view, index_key)  # Warms the page cache for `start`.
            return stored_trees.read_copies_by_bucket(view), trees
        except Corrupt:
            return None

    async def save_rebuilt(self, committer: GroupCommitter) -> None:
        """Save the result of a completed rebuild, if any. Call this before flushing the index."""
        sums = self._rebuilt_sums
        default_copies = self.copies_of(b"")
        if sums is None:
            return

        @frees_space
        def job(txn: Transaction) -> None:
            stored_trees.replace_all(txn, sums, default_copies)
            put_sentinel_rows(txn)

        await committer.submit(job)
        if self._rebuilt_sums is sums:
            self._rebuilt_sums = None
            self.is_stored = True

    async def rebuild_step(self, engine: Engine, run: Executor) -> bool:
        """Run one rebuild step. Return True when the trees are complete. Not reentrant."""
        start = self.cursor
        generation = self._generation
        sums = self._rebuilt_sums
        if start is None or sums is None:
            return start is None
        rows = await run(
            lambda: list(islice(key_index.walk_rows(engine.view(), start), REBUILD_ROWS + 1))
        )
        if generation != self._generation:
            return False  # The trees were cleared while these rows were read.
        self.cursor = rows.pop()[0] if len(rows) > REBUILD_ROWS else None
        for index_key, entry in rows:
            if index_key not in self._skipped_keys:
                self._add_delta(index_key, entry.bucket_id, entry.fingerprint or 0)
            copies = self._bucket_copies.get(entry.bucket_id) or self.copies_of(entry.bucket_id)
            sums.add((index_key, entry.bucket_id, None, entry.fingerprint), copies)
        if self.cursor is None:
            self._skipped_keys = frozenset()
        return self.cursor is None

    def _apply_buffered(self) -> None:
        changes, self._buffered_changes = self._buffered_changes, []
        for index_key, entry, delta in changes:
            self._add_delta(index_key, entry.bucket_id, delta)

    def _add_delta(self, index_key: bytes, bucket_id: bytes, delta: int) -> None:
        copies = self._bucket_copies.get(bucket_id)
        if copies is None:
            copies = self._bucket_copies[bucket_id] = self.copies_of(bucket_id)
        shape = self.shape
        partition, leaf = shape.locate(index_key[:HASH_BYTES])
        tree = self._trees.get((copies, partition))
        if tree is None:
            tree = self._trees[copies, partition] = shape.empty_leaves()
        update_leaf(tree, leaf, delta)
        self._roots.pop((copies, partition), None)
