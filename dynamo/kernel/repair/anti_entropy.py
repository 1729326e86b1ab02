"""Anti-entropy: each pair of owners periodically compares its shared partitions (Dynamo §4.7).

A round exchanges Merkle roots with one peer, so both nodes learn the result. The lower-named node
initiates for even partitions, the other for odd ones. `partition_sync` repairs differences.

Each peer gets one round per `interval`, two if the node is idle, and an immediate one when the peer
comes up or the ring changes. Pending hints delay a round by up to one interval, because handoff
would send the same records. A large backlog delays it for as long as it shrinks
(`dynamo.kernel.replica.incoming_backlog`).
"""

from collections import deque
from collections.abc import Iterator
from math import inf
from random import Random
from typing import Any

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import DynamoError
from dynamo.kernel.background.moved_state import StateCopyTracker
from dynamo.kernel.background.task import Task
from dynamo.kernel.repair.partition_sync import PartitionSync, RepairContext, RepairCounters
from dynamo.kernel.replica.new_owners import RereplicationTracker
from dynamo.kernel.ring.source_evidence import Pair
from dynamo.kernel.wire.tree_messages import TreeRoots
from dynamo.log import make_logger
from dynamo.runtime.outcomes import gather_results

BATCH = 256
"""Partitions in one request."""

DIVERGENCES_MAX = 512
"""Comparison pauses while this many partitions await repair."""

REPAIRS_AT_ONCE = 8
"""Partitions that are repaired in the same step."""

RETRY_S = 5.0
"""Seconds before a failed peer is retried."""

FULL_RETRY_S = 30.0
"""Seconds before a round is repeated in which a member lacked space."""

JITTER = 0.2
"""The maximum fraction by which the interval is randomly shortened."""

log = make_logger()

Batch = tuple[int, list[int]]
"""A replication factor and the partitions to compare for it."""


@attrs.define(eq=False, repr=False)
class PeerSchedule:
    """The anti-entropy schedule for one peer, in monotonic seconds."""

    due_at: float

    retry_at: float = 0.0
    """The end of the backoff after a failed request."""

    retry_round_at: float = inf
    """When to begin a round before it is due, because a member may have space again."""

    is_incomplete: bool = False
    """True if some partitions could not be compared, so the next round starts early."""

    batches: deque[Batch] = attrs.field(factory=deque)
    """The remaining batches of the current round."""

    def repeat_if_incomplete(self, now: float) -> None:
        if self.is_incomplete and not self.batches:
            self.due_at = now
            self.retry_at = now + RETRY_S


@attrs.define(eq=False, repr=False)
class AntiEntropy(Task):
    name = "antientropy"
    busy_s = 0.001
    wakes_on = ("member_up",)

    context: RepairContext
    interval: float
    """Seconds between two rounds with the same peer."""

    idle_s: float
    clock: IReactorTime
    rng: Random
    new_owners: RereplicationTracker
    sources: StateCopyTracker
    """Fetches feature state when a higher replication factor gives this node more keys."""

    _schedules: dict[str, PeerSchedule] = attrs.field(factory=dict)
    _pending_syncs: deque[PartitionSync] = attrs.field(factory=deque)
    """The partitions that await repair."""

    _ring: tuple[str, object] = ("", None)
    """The ring version and replication factors for which `_schedules` and `_shared` are valid."""

    _shared: dict[int, dict[str, list[int]]] = attrs.field(factory=dict)
    """The shared partitions, by replication factor and peer."""

    _last_commit_count: int = -1
    """The commit count at the last step, used to detect an idle node."""

    _failures: dict[tuple[str, int | None], str] = attrs.field(factory=dict)
    """The unresolved failures by peer and partition. That of a comparison has no partition."""

    def __attrs_post_init__(self) -> None:
        self.context.records.buckets.copies_watchers.append(self._on_replication_change)

    @property
    def next_rounds(self) -> dict[str, float]:
        """When the next comparison with each peer is due."""
        return {peer: schedule.due_at for peer, schedule in self._schedules.items()}

    @property
    def pending_sync_count(self) -> int:
        """The number of partitions that wait to be synchronized."""
        return len(self._pending_syncs)

    @property
    def counters(self) -> RepairCounters:
        return self.context.counters

    async def step(self) -> bool:
        buckets = self.context.records.buckets
        has_state = not buckets.previous_copies or await self._copy_partition_state()
        if await self._repair_or_compare():
            return True
        if buckets.previous_copies and has_state:
            await self.new_owners.settle()
        return False

    def failure_reason(self) -> str:
        return next(iter(self._failures.values()), "")

    async def _copy_partition_state(self) -> bool:
        """Copy the `PartitionState` of all members that are up. Return False if one has failed."""
        view = self.context.view
        peers = [m.name for m in view.ring.members if m.name != view.name]
        return not await self.sources.copy_state(filter(view.is_healthy, peers))

    async def _repair_or_compare(self) -> bool:
        now = self.clock.seconds()
        self._update_peers(now)
        if not self.context.records.merkle_index.is_complete:
            return False
        if self.context.trees.check_awaits_handoff() and not self.is_hurried():
            return False
        ready_syncs = [sync for sync in self._pending_syncs if sync.ready_at <= now][
            :REPAIRS_AT_ONCE
        ]
        if ready_syncs:
            repaired_before = self.counters.repaired
            await gather_results(self._repair_partition(sync, now) for sync in ready_syncs)
            if self.counters.repaired > repaired_before:
                self._failures.clear()
            return True
        peer = self._select_peer(now)
        if peer is None:
            return False
        await self._compare_batch(peer, now)
        return True

    def member_appeared(self, peer: str) -> None:
        """Schedule an immediate round with a peer that has come up."""
        schedule = self._schedules.get(peer)
        if schedule is not None:
            schedule.due_at = min(schedule.due_at, self.clock.seconds())
            schedule.retry_at = 0.0

    def hurry(self) -> None:
        for peer in self._schedules:
            self.member_appeared(peer)

    def request_repair(self, pair: Pair) -> bool:
        """Queue a partition for immediate repair. Return False if hints or a backlog prevent it."""
        partition, peer, copies = pair
        view = self.context.view
        if (
            any(map(view.is_healthy, view.hint_holders()))
            or len(self._pending_syncs) >= DIVERGENCES_MAX
        ):
            return False
        if all((sync.partition, sync.peer, sync.copies) != pair for sync in self._pending_syncs):
            self._pending_syncs.append(
                PartitionSync(self.context, peer, copies, partition, pace=self)
            )
            self.wake()
        return True

    def _on_replication_change(self, bucket_id: bytes) -> None:
        """Start re-replicating a bucket whose replication factor has changed."""
        self.new_owners.handle_copies_change(bucket_id)
        self.sources.restart_from_scratch()
        self.hurry()
        self.wake()

    def _update_peers(self, now: float) -> None:
        """Update the set of peers to compare with, if the ring or replication factors changed."""
        view = self.context.view
        copy_counts = self.context.copy_counts()
        if (view.ring.version, copy_counts) == self._ring:
            return
        if view.ring.version != self._ring[0]:
            self._shared.clear()
            self._schedules = {}
        self._ring = (view.ring.version, copy_counts)
        self._failures.clear()
        peers = {peer for copies in copy_counts for peer in self.shared_partitions(copies)}
        for name in sorted(peers - {*self._schedules}):
            self._schedules[name] = PeerSchedule(now)
        self._pending_syncs = deque(
            sync for sync in self._pending_syncs if sync.peer in self._schedules
        )

    def _select_peer(self, now: float) -> str | None:
        """Return the peer to compare with now, or None. Begin a round if one is due."""
        commits = self.context.records.committer.commits
        is_idle = commits == self._last_commit_count
        self._last_commit_count = commits
        if len(self._pending_syncs) >= DIVERGENCES_MAX:
            return None
        for peer, schedule in self._schedules.items():
            if schedule.retry_at > now or not self.context.view.is_healthy(peer):
                continue
            if schedule.batches:
                return peer
            lead_s = self.interval / 2 if is_idle else 0.0
            due_at = min(schedule.due_at - lead_s, schedule.retry_round_at)
            if now >= due_at and not self._awaits_hints(peer, schedule, now):
                self._begin_round(peer, schedule, now)
                if schedule.batches:
                    return peer
        return None

    def _awaits_hints(self, peer: str, schedule: PeerSchedule, now: float) -> bool:
        """Return True if the round with `peer` should wait for hinted handoff."""
        hint_count = self.context.records.hints.counts.get(peer)
        if not hint_count and peer not in self.context.view.hint_holders():
            return False
        return now < schedule.due_at + self.interval and not self.is_hurried()

    def _begin_round(self, peer: str, schedule: PeerSchedule, now: float) -> None:
        """Start a round by listing the partitions to compare with `peer`."""
        schedule.is_incomplete = False
        schedule.retry_round_at = inf
        schedule.due_at = now + self.interval * (1 - JITTER * self.rng.random())
        if not self.context.check_trees_current():
            schedule.due_at = now
            return
        is_recovering = self.context.trees.read_dependencies.is_pair_recovering
        queued_partitions = {
            (sync.copies, sync.partition) for sync in self._pending_syncs if sync.peer == peer
        }
        for copies in self.context.copy_counts():
            partitions = [
                partition
                for partition in self.shared_partitions(copies).get(peer, ())
                if self._initiates(peer, partition) and (copies, partition) not in queued_partitions
            ]
            ready = [p for p in partitions if not is_recovering((p, peer, copies))]
            # A re-replication ends only by a comparison, so it must not wait for a whole interval.
            if self.context.records.buckets.previous_copies and ready != partitions:
                schedule.is_incomplete = True
            batches = [ready[i : i + BATCH] for i in range(0, len(ready), BATCH)]
            schedule.batches.extend((copies, batch) for batch in batches)
        schedule.repeat_if_incomplete(now)

    def shared_partitions(self, copies: int) -> dict[str, list[int]]:
        """Return, for each peer, the partitions that this node owns together with it."""
        by_peer = self._shared.get(copies)
        if by_peer is None:
            by_peer = self._shared[copies] = {}
            for partition in range(self.context.view.ring.partitions):
                for _, peer, _ in self.context.co_owner_pairs(partition, [copies]):
                    by_peer.setdefault(peer, []).append(partition)
        return by_peer

    def _initiates(self, peer: str, partition: int) -> bool:
        """Return True if this node, rather than the peer, initiates the partition's comparison."""
        return (partition % 2 == 0) == (self.context.view.name < peer)

    async def _compare_batch(self, peer: str, now: float) -> None:
        """Compare the next batch of roots with those of a peer."""
        schedule = self._schedules[peer]
        copies, partitions = schedule.batches.popleft()
        try:
            matches = await self._compare_roots(peer, copies, partitions)
        except DynamoError as error:
            log.debug("Partitions could not be compared with {peer}: {why}", peer=peer, why=error)
            schedule.batches.appendleft((copies, partitions))
            schedule.retry_at = now + RETRY_S
            self._failures[peer, None] = f"Replicas cannot be compared with {peer}: {error}"
            return
        self._failures.pop((peer, None), None)
        for partition, is_equal in matches.items():
            if is_equal:
                self._failures.pop((peer, partition), None)
            if is_equal is None:
                schedule.is_incomplete = True
            elif not is_equal:
                self._pending_syncs.append(
                    PartitionSync(self.context, peer, copies, partition, pace=self)
                )
        schedule.repeat_if_incomplete(now)

    async def _compare_roots(
        self, peer: str, copies: int, partitions: list[int], unrepaired: int = 0
    ) -> dict[int, bool | None]:
        """Return whether each partition's Merkle roots match, or None if a tree is not ready.

        See `TreeRoots` for `unrepaired`.
        """
        view = self.context.view
        merkle_index = self.context.records.merkle_index
        basis = self.context.trees.basis()
        op = TreeRoots(
            view.name,
            view.ring.partitions,
            copies,
            tuple(partitions),
            tuple([merkle_index.root(copies, p) for p in partitions]),
            basis=basis,
            unrepaired=unrepaired,
        )
        roots = (await self.context.fetch_roots(peer, op)).roots
        matches: dict[int, bool | None] = {}
        for partition, peer_root in zip(partitions, roots, strict=True):
            # Writes may have changed the root while the request was in flight.
            local_root = merkle_index.root(copies, partition)
            if not peer_root or not local_root:
                matches[partition] = None
                continue
            matches[partition] = local_root == peer_root
            self.context.counters.compared += 1
            self.context.trees.note_comparison(
                (partition, peer, copies), local_root == peer_root, basis
            )
        return matches

    async def _repair_partition(self, sync: PartitionSync, now: float) -> None:
        """Run one step of a partition's repair, and compare it again after the last step."""
        try:
            if sync.peer not in self._schedules or not self.context.view.is_healthy(sync.peer):
                self._abort_repair(sync, now)
            elif await sync.step(now):
                self._dequeue_sync(sync)
                await self._verify_repair(sync)
                self._failures.pop((sync.peer, sync.partition), None)
        except DynamoError as error:
            log.debug(
                "A partition could not be repaired with {peer}: {why}", peer=sync.peer, why=error
            )
            self._fail_repair(sync, now, error)
        except Exception as error:
            self._fail_repair(sync, now, error)
            raise

    def _fail_repair(self, sync: PartitionSync, now: float, error: Exception) -> None:
        self._abort_repair(sync, now)
        if self._initiates(sync.peer, sync.partition):  # Otherwise the peer retries it.
            reason = f"A partition cannot be repaired with {sync.peer}: {error}"
            self._failures[sync.peer, sync.partition] = reason

    async def _verify_repair(self, sync: PartitionSync) -> None:
        """Compare a repaired partition again, and record the keys that could not be repaired."""
        if sync.full_members and (schedule := self._schedules.get(sync.peer)):
            schedule.retry_round_at = min(
                schedule.retry_round_at, self.clock.seconds() + FULL_RETRY_S
            )
        lost_count = 0 if sync.may_succeed else sync.failed
        matches = await self._compare_roots(sync.peer, sync.copies, [sync.partition], lost_count)
        if matches[sync.partition] is False and sync.failed:
            pair = (sync.partition, sync.peer, sync.copies)
            history = self.context.trees.exchanges
            history.record_unrepaired(pair, sync.failed, may_succeed=sync.may_succeed)

    def _abort_repair(self, sync: PartitionSync, now: float) -> None:
        """Abort a partition's repair and schedule an early round with its peer."""
        self._dequeue_sync(sync)
        schedule = self._schedules.get(sync.peer)
        if schedule is not None:
            schedule.due_at = min(schedule.due_at, now)
            schedule.retry_at = now + RETRY_S

    def _dequeue_sync(self, sync: PartitionSync) -> None:
        if sync in self._pending_syncs:
            self._pending_syncs.remove(sync)

    def iter_reports(self) -> Iterator[dict[str, Any]]:
        """Yield the entry of `GET /v1/repair` for each owned partition.

        `last_equal` is the oldest of the Unix times at which each other owner last matched, or None
        if one never has. `differing` counts the keys known to differ.
        """
        view = self.context.view
        exchanges = self.context.trees.exchanges
        ring = view.ring
        copy_counts = self.context.copy_counts()
        for partition in range(ring.partitions):
            owners = ring.owners(partition, ring.copies)
            if view.name not in owners:
                continue
            pairs = self.context.co_owner_pairs(partition, copy_counts)
            yield {
                "id": partition,
                "owners": list(owners),
                "last_equal": exchanges.oldest_in_sync_time(pairs),
                "differing": exchanges.differing(pairs),
            }
