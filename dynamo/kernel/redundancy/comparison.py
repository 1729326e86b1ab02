"""Detects writes that this member has missed, by comparing Merkle trees with the other owners.

A missed write normally leaves a hint, but hints can be lost to a coordinator crash, a full disk or
a failed fallback. Each such event starts a new *epoch*, in which the trees are compared once. The
comparison is read-only, and runs only on demand, during a redundancy survey.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from dynamo.errors import Corrupt, DynamoError
from dynamo.kernel.model.record import Record, RecordId
from dynamo.kernel.quorum.scatter_gather import ScatterGather
from dynamo.kernel.repair.anti_entropy import BATCH, AntiEntropy
from dynamo.kernel.repair.partition_sync import PartitionSync
from dynamo.kernel.ring.source_evidence import Pair
from dynamo.kernel.storage.disk.health import DiskHealthTracker
from dynamo.kernel.wire.peer_messages import Inspect
from dynamo.kernel.wire.tree_messages import TreeRoots
from dynamo.runtime.locks import Lock
from dynamo.runtime.outcomes import gather_in_batches

SLICE_S = 1.0
"""Time budget per survey. The next survey resumes the comparison."""

RETRY_S = 0.2
CHECKS_AT_ONCE = 8

Partitions = dict[int, tuple[int, ...]]
"""Partitions by replication factor."""


@attrs.define(eq=False, repr=False)
class MissedWriteScan(PartitionSync):
    """Scans a partition for writes that only `peer` has, pausing at each until it is repaired."""

    missed_record: Record | None = None
    """The peer's record when the missed write was found. Newer writes may still be in flight."""

    is_repair_requested: bool = False

    async def step(self, now: float) -> bool:
        """Check the next key. Return True if this member has all writes of the partition."""
        if self._leaves is None:
            self._leaves = await self._find_differing_leaves()
        elif not self._keys:
            self._keys.extend(await self._list_differing_keys())
        else:
            self.missed_record = await self._find_missed(self._keys[0])
            if self.missed_record is None:
                self._keys.popleft()
        return not self._keys and not self._leaves

    async def _find_missed(self, record_id: RecordId) -> Record | None:
        records = self.context.records
        try:
            peer_record = (await self.context.send(self.peer, Inspect(*record_id))).owned
            await records.preload([record_id])
            local_record = records.read_owned_and_fallback(*record_id, with_body=False)[0]
        except Corrupt:
            return None  # The inventory reports corruption.
        bucket = records.buckets.by_id.get(record_id[0])
        if bucket is None or not (local_record.siblings() or peer_record.siblings()):
            return None  # Owners purge a tombstone at different moments.
        original_record = self.missed_record or peer_record
        latest = bucket.properties.conflicts == "latest"
        return (
            None
            if any(
                local_record.covers(record, latest=latest)
                for record in (original_record, peer_record)
            )
            else original_record
        )


@attrs.define(eq=False, repr=False)
class ReplicaComparisonTracker:
    """Tracks which of this member's partitions have been verified in the current epoch."""

    anti_entropy: AntiEntropy
    disk: DiskHealthTracker
    epoch: bytes = b""
    _generation: int = 0
    """Incremented on every epoch change. Epoch values can recur if surveys see different
    members."""

    _unverified: dict[Pair, MissedWriteScan | None] = attrs.field(factory=dict)
    """Unverified (partition, peer, replication factor) tuples, with a check if the roots differ."""

    _incomplete: set[Pair] = attrs.field(factory=set)
    """The pairs that their peer was still recovering, or catching up with, at the latest survey."""

    _lock: Lock = attrs.field(factory=Lock)
    _faults_at_start: dict[str, int] = attrs.field(factory=dict)
    """The local disk's error count at the start of the epoch, by peer."""

    _faults_verified: dict[str, int | None] = attrs.field(factory=dict)
    """By peer, the local disk's error count at the last comparison; None if a write was missing."""

    def may_have_missed_writes(self, peer: str) -> bool:
        """Return True if a write was missed or failed locally since the last comparison with
        `peer`."""
        return self._faults_verified.get(peer, 0) != sum(self.disk.faults.values())

    def check_postponed(self) -> bool:
        """Return True while this member receives a backlog of hints, whose end starts an epoch."""
        return self.anti_entropy.context.trees.backlog.check_shrinking()

    @property
    def finished_epoch(self) -> bytes:
        """The current epoch if all partitions are verified, otherwise b""."""
        return b"" if self._unverified else self.epoch

    @property
    def behind(self) -> Partitions:
        """The partitions in which this member lacks a write."""
        return _group_partitions(
            pair for pair, check in self._unverified.items() if check and check.missed_record
        )

    @property
    def uncompared(self) -> Partitions:
        """The partitions not yet compared, excluding pairs that one side is still recovering."""
        undecided_pairs = (
            pair for pair, check in self._unverified.items() if not (check and check.missed_record)
        )
        return _group_partitions(pair for pair in undecided_pairs if not self._is_recovering(pair))

    async def advance(self, epoch: bytes, peers: Mapping[str, Partitions]) -> None:
        """Continue the comparison for up to `SLICE_S`. `peers` has their incomplete partitions."""
        context = self.anti_entropy.context
        clock = self.anti_entropy.clock
        self._incomplete = {
            (partition, peer, copies)
            for peer, incomplete in peers.items()
            for copies, partitions in incomplete.items()
            for partition in partitions
        }
        if epoch != self.epoch:
            self._remember_results()
            self._faults_at_start = dict.fromkeys(peers, sum(self.disk.faults.values()))
            counts = context.copy_counts()
            partitions = range(context.view.ring.partitions)
            pairs = (
                pair
                for partition in partitions
                for pair in context.co_owner_pairs(partition, counts)
            )
            self._unverified = dict.fromkeys(pair for pair in pairs if pair[1] in peers)
            self.epoch = epoch
            self._lock = Lock()
            self._generation += 1
        if self.check_postponed():
            # Any of these peers may have a write that has not arrived yet.
            self._faults_verified.update(dict.fromkeys(pair[1] for pair in self._unverified))
            return
        poll = ScatterGather[str, None](clock)
        poll.track(
            "",
            Deferred.fromCoroutine(
                self._compare_until(self._generation, clock.seconds() + SLICE_S)
            ),
        )
        await poll.wait(SLICE_S)
        for error in poll.errors.values():
            raise error

    def _remember_results(self) -> None:
        """Save each peer's comparison result, in case the peer is down during the next
        comparison."""
        for peer in self._faults_at_start.keys() - {pair[1] for pair in self._unverified}:
            self._faults_verified[peer] = self._faults_at_start[peer]
        for check in filter(None, self._unverified.values()):
            if check.missed_record:
                self._faults_verified[check.peer] = None

    def _is_recovering(self, pair: Pair) -> bool:
        dependencies = self.anti_entropy.context.trees.read_dependencies
        return pair in self._incomplete or dependencies.is_pair_recovering(pair)

    def _may_work(self, generation: int, deadline: float) -> bool:
        return generation == self._generation and self.anti_entropy.clock.seconds() < deadline

    async def _compare_until(self, generation: int, deadline: float) -> None:
        async with self._lock:
            while self._may_work(generation, deadline):
                await gather_in_batches(
                    self._compare_roots(generation, batch) for batch in self._batches()
                )
                # Run checks that are waiting for a repair last, so they cannot starve the others.
                checks = sorted(
                    (
                        check
                        for pair, check in self._unverified.items()
                        if check and pair not in self._incomplete
                    ),
                    key=lambda check: bool(check.missed_record),
                )
                await gather_in_batches(
                    (self._run_check(check, generation, deadline) for check in checks),
                    CHECKS_AT_ONCE,
                )
                if not self.uncompared:
                    return
                await deferLater(self.anti_entropy.clock, RETRY_S)  # type: ignore[arg-type]

    def _batches(self) -> list[list[Pair]]:
        """Batch the unverified partitions by peer and replication factor."""
        groups: dict[tuple[str, int], list[Pair]] = {}
        for pair in self._unverified:
            if not self._is_recovering(pair):
                groups.setdefault(pair[1:], []).append(pair)
        return [
            group[start : start + BATCH]
            for group in groups.values()
            for start in range(0, len(group), BATCH)
        ]

    async def _compare_roots(self, generation: int, pairs: list[Pair]) -> None:
        context = self.anti_entropy.context
        (_, peer, copies) = pairs[0]
        view = context.view
        partitions = tuple(pair[0] for pair in pairs)
        # Without roots in the request, the peer does not record this as a round of anti-entropy.
        blank_roots = (b"",) * len(pairs)
        op = TreeRoots(
            view.name, view.ring.partitions, copies, partitions, blank_roots, refills=True
        )
        try:
            roots = (await context.fetch_roots(peer, op)).roots
        except DynamoError:
            return
        for pair, peer_root in zip(pairs, roots, strict=True):
            local_root = context.records.merkle_index.root(copies, pair[0])
            if (
                generation != self._generation
                or pair not in self._unverified
                or not (local_root and peer_root)
            ):
                continue
            if local_root == peer_root:
                del self._unverified[pair]
            elif self._unverified[pair] is None:
                pace = self.anti_entropy
                self._unverified[pair] = MissedWriteScan(context, peer, copies, pair[0], pace=pace)

    async def _run_check(self, check: MissedWriteScan, generation: int, deadline: float) -> None:
        pair = (check.partition, check.peer, check.copies)
        is_complete = False
        with suppress(DynamoError):
            while not is_complete and self._may_work(generation, deadline):
                is_complete = await check.step(self.anti_entropy.clock.seconds())
                if check.missed_record:
                    break
        if is_complete and self._unverified.get(pair) is check:
            del self._unverified[pair]
        elif check.missed_record and not check.is_repair_requested:
            check.is_repair_requested = self.anti_entropy.request_repair(pair)


def _group_partitions(pairs: Iterable[Pair]) -> Partitions:
    by_copies: dict[int, set[int]] = {}
    for partition, _, copies in pairs:
        by_copies.setdefault(copies, set()).add(partition)
    return {copies: tuple(sorted(partitions)) for copies, partitions in by_copies.items()}
