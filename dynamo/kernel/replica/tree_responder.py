"""Serves Merkle tree comparisons for other owners (Dynamo §4.7).

There is one tree per partition and replication factor (`copies`), because the set of owners depends
on both.
"""

from collections.abc import Callable, Sequence
from functools import partial

import attrs
from twisted.internet.defer import Deferred

from dynamo.api.partitions import position
from dynamo.errors import BadRequest, NotReady
from dynamo.kernel.replica.headroom import HeadroomGuard
from dynamo.kernel.replica.incoming_backlog import IncomingBacklog
from dynamo.kernel.replica.read_dependencies import ReadDependencies
from dynamo.kernel.replica.write_barrier import LayoutWriteBarrier
from dynamo.kernel.ring.recovery import MerkleComparisonHistory
from dynamo.kernel.ring.source_evidence import Pair
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.records.key_index import IndexEntry
from dynamo.kernel.storage.records.merkle_index import MerkleIndex
from dynamo.kernel.storage.records.record_reader import CORRUPT_ROW
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire import tree_messages
from dynamo.kernel.wire.message import AnyRequest, PeerReply

PARTITIONS_MAX = 1024
NODES_MAX = 256
KEYS_MAX = 1000
"""The limit on keys scanned for one response, including filtered ones."""

OUTAGE_PARTITIONS = 32
"""More differing partitions than this in one request suggest that a backlog of hints exists."""

PULL_KEYS_MAX = 256
PULL_BYTES = 512 * 1024
"""The size at which a pull response is cut off."""


@attrs.define(eq=False, repr=False)
class MerkleTreeResponder:
    """The handlers of requests about this node's Merkle trees."""

    records: RecordStore
    merkle_index: MerkleIndex
    buckets: BucketTable
    wall_clock: Callable[[], float]
    """Return seconds since the epoch."""

    read_dependencies: ReadDependencies
    """Identifies partitions under recovery. Their roots are withheld to avoid duplicate repairs."""

    share: Callable[[], float]
    """Return the share of time that background work may use on this node, from 0 to 1."""

    exchanges: MerkleComparisonHistory
    earlier_writes: LayoutWriteBarrier
    backlog: IncomingBacklog
    headroom: HeadroomGuard

    def handlers(self) -> dict[type[AnyRequest], Callable[..., PeerReply | Deferred[PeerReply]]]:
        return {
            tree_messages.TreeRoots: self._handle_roots,
            tree_messages.TreeLevel: self._handle_level,
            tree_messages.TreeKeys: self._handle_keys,
            tree_messages.Pull: self._handle_pull,
        }

    def basis(self) -> str:
        """Return a fingerprint of the bucket states, which decide what the trees cover."""
        return f"{self.buckets.digest()}/{self.buckets.default_copies}"

    def check_awaits_handoff(self) -> bool:
        """Return True if anti-entropy should wait. A re-replication depends on it, and may not."""
        return self.backlog.check_shrinking() and not self.buckets.previous_copies

    def _may_duplicate_handoff(self, op: tree_messages.TreeRoots) -> bool:
        """Return True if hints will probably repair the differences, unknown to the sender."""
        if self.check_awaits_handoff():
            return True
        if self.buckets.previous_copies or not self.backlog.is_unknown():
            return False
        roots = [self.merkle_index.root(op.copies, p) for p in op.partitions[:PARTITIONS_MAX]]
        root_pairs = zip(roots, op.roots, strict=False)
        return sum(local != remote for local, remote in root_pairs) > OUTAGE_PARTITIONS

    def note_comparison(self, pair: Pair, is_equal: bool, basis: str) -> None:
        """Record the result of a root comparison. `basis` is the peer's bucket fingerprint."""
        # Equal trees prove nothing if one of them does not have all keys yet.
        if not self.buckets.previous_copies or basis == self.basis():
            self.exchanges.record_comparison(pair, self.wall_clock(), is_equal)

    def last_compared(self, bucket_id: bytes, key: bytes) -> float | None:
        """Return when the key's partition was last compared with another owner's, in seconds since
        the epoch, or None."""
        return self.exchanges.last_compared_at(
            self.merkle_index.shape.locate(position(bucket_id, key))[0]
        )

    def list_entries(
        self, copies: int, partition: int, leaves: Sequence[int], after: bytes
    ) -> tuple[dict[bytes, IndexEntry], bytes]:
        """Return a page of key index entries for some leaves, and the next cursor or b"".

        `after` is the previous cursor. Deleted buckets and other replication factors are omitted.
        """
        page: dict[bytes, IndexEntry] = {}
        view = self.records.engine.view()
        entries = self.records.key_index.entries(
            view, self.merkle_index.shape, partition, leaves, after
        )
        for count, (index_key, entry) in enumerate(entries, start=1):
            if self._is_in_tree(entry.bucket_id, copies):
                page[index_key] = entry
            if count >= KEYS_MAX:
                return page, index_key
        return page, b""

    def _is_in_tree(self, bucket_id: bytes, copies: int) -> bool:
        return bucket_id in self.buckets.by_id and self.merkle_index.copies_of(bucket_id) == copies

    def _handle_roots(self, op: tree_messages.TreeRoots) -> PeerReply | Deferred[PeerReply]:
        """Return the Merkle roots. A new owner compares only once, so it waits for older writes."""
        barrier = self.earlier_writes
        is_new_owner = not (op.refills or op.basis)
        if not (is_new_owner and barrier.is_pending):
            return self._roots_reply(op)
        barrier_end = Deferred.fromCoroutine(barrier.wait_for_end())
        return barrier_end.addCallback(
            lambda _: _empty_roots_reply(op) if barrier.is_pending else self._roots_reply(op)
        )

    def _roots_reply(self, op: tree_messages.TreeRoots) -> PeerReply:
        shape = self.merkle_index.shape
        if op.of != shape.partitions or len(op.roots) != len(op.partitions):
            raise BadRequest("bad_tree", f"This node has {shape.partitions} partitions.")
        roots = []
        incomplete_partitions = []
        if op.basis and op.basis != self.basis():
            return _empty_roots_reply(op)
        partitions = op.partitions[:PARTITIONS_MAX]
        for partition in partitions:
            self._check_partition(partition)
        if op.basis and self._may_duplicate_handoff(op):  # Only anti-entropy sends a basis.
            return _empty_roots_reply(op)
        emptied = self.read_dependencies.select_emptied(partitions, op.copies) if op.refills else ()
        # This comes first, because equal roots end a re-replication.
        awaited = self.read_dependencies.new_owners.list_awaited(op.sender) if op.refills else ()
        for partition, peer_root in zip(partitions, op.roots, strict=False):
            pair = (partition, op.sender, op.copies)
            # During disk recovery, the root would only reveal what is known to be missing.
            is_recovering = self.read_dependencies.is_pair_recovering(pair)
            is_comparable = op.refills or not is_recovering
            if not is_comparable and op.takes_incomplete:
                is_comparable = self.read_dependencies.is_recovery_stalled(
                    pair, is_paused=self.headroom.is_paused
                )
            if is_recovering and is_comparable:
                incomplete_partitions.append(partition)
            local_root = self.merkle_index.root(op.copies, partition) if is_comparable else b""
            roots.append(local_root)
            if local_root and peer_root:
                self.note_comparison(pair, local_root == peer_root, op.basis)
                if op.unrepaired and local_root != peer_root:
                    self.exchanges.record_unrepaired(pair, op.unrepaired)
        return tree_messages.TreeRootsReply(
            tuple(roots), tuple(incomplete_partitions), emptied, awaited
        )

    def _handle_level(self, op: tree_messages.TreeLevel) -> PeerReply:
        shape = self.merkle_index.shape
        self._check_partition(op.partition)
        if not self.merkle_index.is_partition_complete(op.partition):
            raise NotReady("This node has just started and is still loading its Merkle trees.")
        if not 0 <= op.level < shape.depth or len(op.nodes) > NODES_MAX:
            raise BadRequest("bad_tree", f"A tree has levels 0 to {shape.depth}.")
        children = shape.children(op.level, op.nodes)
        leaves = self.merkle_index.leaves(op.copies, op.partition)
        return tree_messages.TreeLevelReply(shape.hashes(leaves, op.level + 1, children))

    def _handle_keys(self, op: tree_messages.TreeKeys) -> PeerReply:
        self._check_partition(op.partition)
        leaves = sorted({leaf for leaf in op.leaves if 0 <= leaf < self.merkle_index.shape.leaves})
        entries, cursor = self.list_entries(op.copies, op.partition, leaves, op.after)
        keys = tuple((e.bucket_id, e.key, e.fingerprint or 0) for e in entries.values())
        return tree_messages.TreeKeysReply(keys, cursor)

    def _handle_pull(self, op: tree_messages.Pull) -> Deferred[PeerReply]:
        keys = op.keys[:PULL_KEYS_MAX]

        def make_reply(rows: list[bytes]) -> PeerReply:
            for record_id, row in zip(keys, rows, strict=False):
                if row == CORRUPT_ROW:
                    self.records.request_repair(*record_id)
            return tree_messages.PullReply(tuple(rows), self.share())

        # These records are rarely cached, so read them in a worker thread.
        read_rows = partial(self.records.encode_pulled_records, keys, PULL_BYTES)
        return self.records.preloader.call(read_rows).addCallback(make_reply)

    def _check_partition(self, partition: int) -> None:
        if not 0 <= partition < self.merkle_index.shape.partitions:
            raise BadRequest("bad_tree", f"There is no partition {partition}.")


def _empty_roots_reply(op: tree_messages.TreeRoots) -> PeerReply:
    """Return empty roots, which tell the sender to retry later."""
    return tree_messages.TreeRootsReply((b"",) * len(op.partitions[:PARTITIONS_MAX]))
