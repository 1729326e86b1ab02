"""Finds and repairs the keys of one partition that differ between this node and another owner.

The Merkle trees identify the differing leaves, whose keys both nodes list. After a delay for
in-flight writes, each differing key is compared again and merged in both directions, chunks first.
Keys that fail are left to the next round.
"""

from collections import deque
from collections.abc import Iterable

import attrs

from dynamo.errors import (
    DynamoError,
    MissingChunks,
    PeerFault,
    PeerProtocolError,
    PeerRefused,
    StorageFull,
)
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.replica.transfer import TransferThrottle, deliver_record
from dynamo.kernel.replica.tree_responder import MerkleTreeResponder
from dynamo.kernel.ring.source_evidence import Pair
from dynamo.kernel.storage.records import key_index
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.message import PeerReply, PeerRequest
from dynamo.kernel.wire.peer_messages import Inspect, Merge, Read
from dynamo.kernel.wire.tree_messages import TreeKeys, TreeLevel, TreeRoots, TreeRootsReply
from dynamo.log import make_logger
from dynamo.runtime.locks import Semaphore
from dynamo.runtime.outcomes import gather_outcomes

LEAVES_AT_ONCE = 16
KEYS_AT_ONCE = 64
REPAIRS_MAX = 8
"""Concurrent key repairs. Each may hold a few chunks in memory."""

SETTLE_S = 1.0
"""Seconds to let in-flight writes arrive before differing keys are compared again."""

log = make_logger()


@attrs.define(eq=False, repr=False)
class RepairCounters:
    """The work that anti-entropy has done since the node started."""

    compared: int = 0
    """Pairs of tree roots that were compared."""

    listed: int = 0
    """Keys whose fingerprints were compared."""

    read: int = 0
    """Keys whose records were compared."""

    repaired: int = 0
    """Keys that were repaired, on either node."""


@attrs.define(eq=False, repr=False)
class RepairContext:
    """The node components shared by anti-entropy and rebalancing."""

    view: ClusterView
    records: RecordStore
    trees: MerkleTreeResponder
    counters: RepairCounters = attrs.field(factory=RepairCounters)
    slots: Semaphore = attrs.field(factory=lambda: Semaphore(REPAIRS_MAX))

    def copy_counts(self) -> tuple[int, ...]:
        """Return all replication factors in use, including the default."""
        return tuple(sorted(self.records.buckets.copy_counts(self.view.ring.copies)))

    def check_trees_current(self) -> bool:
        """Return False, and reset the Merkle trees, if a bucket's replication factor changed."""
        return self.records.merkle_index.reset_if_copies_changed(sorted(self.records.buckets.by_id))

    def co_owner_pairs(self, partition: int, copy_counts: Iterable[int]) -> list[Pair]:
        """Return (partition, peer, replication factor) for each co-owner of an owned partition."""
        ring = self.view.ring
        local_name = self.view.name
        return [
            (partition, peer, copies)
            for copies in copy_counts
            if local_name in (owners := ring.owners(partition, copies))
            for peer in owners
            if peer != local_name
        ]

    async def send[Reply: PeerReply](self, peer: str, op: PeerRequest[Reply]) -> Reply:
        return await self.view.replica(peer).call(op)

    async def fetch_roots(self, peer: str, op: TreeRoots) -> TreeRootsReply:
        """Return a peer's Merkle root for each requested partition."""
        reply = await self.view.replica(peer).call(op)
        if len(reply.roots) != len(op.partitions):
            raise PeerProtocolError(peer, "did not answer with one root for each partition")
        return reply


@attrs.define(eq=False, repr=False)
class PartitionSync:
    """The repair of one partition that differs between this node and `peer`."""

    context: RepairContext
    peer: str
    copies: int
    """The replication factor of the buckets to compare."""

    partition: int
    ready_at: float = 0.0
    """The earliest time of the next step."""

    pace: TransferThrottle = attrs.field(kw_only=True)
    leaves_at_once: int = LEAVES_AT_ONCE
    failed: int = 0
    """Keys that could not be repaired."""

    may_succeed: bool = False
    """True if a failure was transient, such as a full disk."""

    full_members: set[str] = attrs.field(factory=set)
    """Those that have refused a file for lack of space. They are offered no further new files."""

    _absent_keys: set[RecordId] = attrs.field(factory=set)
    """The keys of the last listing that only the peer has."""

    _leaves: list[int] | None = None
    """The differing leaves whose keys are not listed yet. None before the first step."""

    _cursor: bytes = b""
    """The index key at which the listing of the current leaves continues."""

    _keys: deque[RecordId] = attrs.field(factory=deque)
    """Keys that differed and have to be compared again."""

    async def step(self, now: float) -> bool:
        """Run one repair step and return True when finished. Raises `PeerFault`.

        Failures of individual keys are only counted.
        """
        if self._leaves is None:
            self._leaves = await self._find_differing_leaves()
        elif self._keys:
            batch = [self._keys.popleft() for _ in range(min(KEYS_AT_ONCE, len(self._keys)))]
            await self._repair_keys(batch)
        if self._keys:
            return False
        if not self._leaves:
            return True
        self._keys.extend(await self._list_differing_keys())
        if self._keys:
            self.ready_at = now + SETTLE_S
        return not self._keys and not self._leaves

    async def _find_differing_leaves(self) -> list[int]:
        """Follow the trees down from the root, and return the leaves that differ."""
        merkle_index = self.context.records.merkle_index
        shape = merkle_index.shape
        nodes = [0]
        for level in range(shape.depth):
            op = TreeLevel(self.copies, self.partition, level, tuple(nodes))
            reply = await self.context.send(self.peer, op)
            children = shape.children(level, nodes)
            leaves = merkle_index.leaves(self.copies, self.partition)
            try:
                nodes = shape.differing_nodes(leaves, level + 1, children, reply.hashes)
            except ValueError as error:
                raise PeerProtocolError(self.peer, str(error)) from error
        return nodes

    async def _list_differing_keys(self) -> list[RecordId]:
        """Return the next keys that differ, from up to `leaves_at_once` leaves."""
        assert self._leaves is not None
        leaves = self._leaves[: self.leaves_at_once]
        op = TreeKeys(self.copies, self.partition, tuple(leaves), self._cursor)
        reply = await self.context.send(self.peer, op)
        records = self.context.records
        local_entries, local_last_row = self.context.trees.list_entries(
            self.copies, self.partition, leaves, self._cursor
        )
        peer_entries = {
            key_index.index_row(bucket_id, key): (bucket_id, key, fingerprint)
            for bucket_id, key, fingerprint in reply.keys
        }
        self.context.counters.listed += len(local_entries) + len(peer_entries)
        # Listings are paginated, so compare only the range that both cover.
        horizon = min(filter(None, (local_last_row, reply.last)), default=b"")
        if horizon and horizon <= self._cursor:
            raise PeerProtocolError(self.peer, "sent the same keys twice")
        if not horizon:
            del self._leaves[: self.leaves_at_once]
        self._cursor = horizon
        differing_keys = []
        self._absent_keys.clear()
        for row in sorted({*local_entries, *peer_entries}):
            if horizon and row > horizon:
                break
            local_entry = local_entries.get(row)
            peer_entry = peer_entries.get(row)
            # Only the peer has this key. If its bucket is deleted here, there is nothing to repair.
            if local_entry is None and peer_entry is not None:
                if peer_entry[0] in records.buckets.by_id:
                    differing_keys.append(peer_entry[:2])
                    self._absent_keys.add(peer_entry[:2])
            elif local_entry is not None and (
                peer_entry is None or peer_entry[2] != local_entry.fingerprint
            ):
                differing_keys.append((local_entry.bucket_id, local_entry.key))
        return differing_keys

    async def _repair_keys(self, keys: list[RecordId]) -> None:
        """Repair keys concurrently. Raises `PeerFault` if the peer fails."""
        slots = self.context.slots
        calls = [slots.run(self._repair_in_flight, key) for key in keys]
        outcomes = await gather_outcomes(calls)
        peer_fault: PeerFault | None = None
        for (ok, result), (_, key) in zip(outcomes, keys, strict=True):
            if ok:
                continue
            error = result.value
            self.failed += 1
            self.may_succeed |= not isinstance(error, MissingChunks | PeerRefused)
            if isinstance(error, PeerFault) and not isinstance(error, PeerRefused):
                peer_fault = error
            elif isinstance(error, StorageFull):
                continue  # The member reports that as a problem.
            elif isinstance(error, DynamoError):
                log.warn(
                    "{key} could not be repaired and is tried again in the next round: {why}",
                    key=repr(key[:80]),
                    why=error,
                )
            else:
                log.failure(
                    "{key} could not be repaired and is tried again in the next round",
                    failure=result,
                    key=repr(key[:80]),
                )
        if peer_fault is not None:
            raise peer_fault

    async def _repair_in_flight(self, key: RecordId) -> None:
        with self.context.records.in_flight.track():
            await self._repair_key(*key)

    async def _repair_key(self, bucket_id: bytes, key: bytes) -> None:
        """Merge a key's local and remote records on both nodes, if they still differ."""
        records = self.context.records
        view = self.context.view
        bucket = self.context.records.buckets.by_id.get(bucket_id)
        if bucket is None:
            return
        latest = bucket.properties.conflicts == "latest"
        self.context.counters.read += 1
        reply = await self.context.send(self.peer, Inspect(bucket_id, key))
        local_record = records.read_owned_and_fallback(bucket_id, key, with_body=False)[0]
        peer_record = reply.owned
        if local_record.has_same_versions(peer_record):
            return
        copies = ((view.name, local_record, peer_record), (self.peer, peer_record, local_record))
        for name, own, other in copies:
            if name in self.full_members and not (own.has_history() or other.is_tombstone()):
                raise StorageFull
        # Metadata suffices to tell whether the peer has anything new.
        if not local_record.merge(peer_record, latest=latest).has_same_versions(local_record):
            full_reply = await self.context.send(
                self.peer, Read(bucket_id, key, True, is_background=True)
            )
            if any(version.stripped for version in full_reply.record.versions):
                raise PeerProtocolError(self.peer, "did not answer with a whole record")
            pull = Merge(bucket_id, key, full_reply.record, latest)
            await self._deliver(view.name, pull)
            local_record = records.read_owned_and_fallback(bucket_id, key, with_body=False)[0]
        if not local_record.has_same_versions(peer_record):
            await records.preload([(bucket_id, key)])
            local_record = records.read_owned_and_fallback(bucket_id, key)[0]
            push = Merge(bucket_id, key, local_record, latest)
            await self._deliver(self.peer, push)
        self.context.counters.repaired += 1

    async def _deliver(self, name: str, merge: Merge) -> None:
        view = self.context.view
        try:
            await deliver_record(view, view.replica(name), merge, self.pace)
        except StorageFull:
            self.full_members.add(name)
            raise
