"""The background tasks of a node: how they are built, connected and run.

The runner steps each task in turn, and gives way to clients (`dynamo.kernel.background.runner`).
"""

from __future__ import annotations

import random
from collections.abc import Callable, Coroutine, Iterable, Iterator
from functools import partial
from typing import Any

from dynamo.features.conditions.old_proposals import OldProposals
from dynamo.features.conditions.take_over import ProposalTakeOver
from dynamo.features.conditions.writer import ConditionalWriter
from dynamo.features.feed.trimming import LogTrimming
from dynamo.features.lifecycle.expiry import FileExpiry
from dynamo.features.lifecycle.task import LOOKS_A_DAY, Lifecycle
from dynamo.kernel.assembly.parts import NodeParts
from dynamo.kernel.background.runner import Runner, Task
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.interfaces import Liveness
from dynamo.kernel.model.actors import random_epoch
from dynamo.kernel.peers.batch_queue import BatchQueue
from dynamo.kernel.rebalance.cleanup import Cleanup
from dynamo.kernel.rebalance.disk_recovery import DiskRecovery
from dynamo.kernel.rebalance.hint_transfer import HintTransfer
from dynamo.kernel.rebalance.ownership_transfer import OwnershipTransfer
from dynamo.kernel.rebalance.partition_pull import PartitionPuller
from dynamo.kernel.repair.anti_entropy import AntiEntropy
from dynamo.kernel.repair.bucket_cleanup import BucketCleanup
from dynamo.kernel.repair.chunk_sweep import ChunkSweep
from dynamo.kernel.repair.hinted_handoff import HintedHandoff
from dynamo.kernel.repair.index_maintenance import IndexMaintenance
from dynamo.kernel.repair.index_retention import IndexRetention
from dynamo.kernel.repair.isolated_files import IsolatedFiles
from dynamo.kernel.repair.packing import Packing
from dynamo.kernel.repair.partition_sync import RepairContext
from dynamo.kernel.repair.tombstone_collector import TombstoneCollector
from dynamo.kernel.ring.layout.data_requirements import TransferReport
from dynamo.kernel.ring.recovery import RecoveryProgress
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.ops.metrics.gauges import crowded

LOOK_S = 1.0
"""Seconds until an idle task checks again if there are partitions to compare."""

CLEAR_S = 5.0
"""Seconds until the idle cleanup checks again if this node holds partitions that others own."""

EXPIRE_S = 60.0
"""Longest time in seconds until the idle lifecycle task checks again if a bucket is due."""

SWEEP_S = 3600.0
"""Seconds until the sweep of chunks, which has ended for good, is asked again."""

PACK_S = 60.0
"""Seconds until the idle packing checks again if the table of records has grown."""

REAP_S = 2.0
"""Seconds until the tombstone collector tries again."""

PROPOSALS_S = 10.0
"""Seconds between two looks for proposals of conditional writes that nobody has completed."""

TRIM_S = 60.0
"""Longest time in seconds between two looks for entries of logs that are too old."""

LOCAL = frozenset(("census", "sweep", "packing", "retention"))
"""The tasks that only need this node's own disk."""


class BackgroundTasks:
    """All background tasks of a node, and the runner that runs them after `start`."""

    def __init__(
        self,
        parts: NodeParts,
        rng: random.Random,
        filled: Iterable[BatchQueue],
        coordinator: Coordinator,
    ) -> None:
        """`filled` has the batch queues in which operations for a peer are waiting."""
        view, records, reactor = parts.view, parts.records, parts.reactor
        buckets, merkle_index, actor = parts.buckets, parts.merkle_index, parts.actor
        self.admission, self.upkeep = parts.admission, parts.upkeep
        self.runner = Runner(
            reactor, self.admission, lambda: crowded(records.committer, view, filled)
        )
        context = RepairContext(view, parts.tree_responder, parts.in_flight)
        self._build_moves(parts, context)
        interval = parts.config.repair.interval
        self.anti_entropy = AntiEntropy(context, interval, reactor.seconds, rng)
        self._look_s = min(LOOK_S, interval / 4)
        isolated = IsolatedFiles(view, records, buckets, parts.wall_ms, coordinator.buckets.restore)
        self._view, self._buckets = view, buckets
        self._new_owners = parts.read_dependencies.new_owners
        self._bucket_cleanup = BucketCleanup(records, buckets, isolated, parts.in_flight)
        records.expects_files = self._bucket_cleanup.expects_files
        self._disk_tasks = _disk_tasks(records)
        self._seconds: Callable[[], float] = reactor.seconds
        self._census = IndexMaintenance(merkle_index=merkle_index, records=records, buckets=buckets)
        self.hinted_handoff = HintedHandoff(
            view=view,
            records=records,
            buckets=buckets,
            isolated=isolated,
            actor=actor,
            in_flight=parts.in_flight,
            seconds=reactor.seconds,
            tell=parts.tell,
        )
        dice = random.Random(rng.randbytes(16))
        self.tombstone_collector = _build_collector(parts, dice)
        self.trimming = LogTrimming(records, buckets, parts.keep_ms, parts.wall_ms)
        assert isinstance(coordinator.seams.conditional, ConditionalWriter)
        self.old_proposals = OldProposals(
            parts.acceptor,
            coordinator.seams.conditional.close,
            lambda: parts.node_state.start_actor_epoch(random_epoch(dice), refill=True),
        )
        self._lifecycle = _build_lifecycle(parts, coordinator)

    def _build_moves(self, parts: NodeParts, context: RepairContext) -> None:
        """Build the tasks that bring partitions to their owners, and take them from others."""
        view, reactor, copies_of = parts.view, parts.reactor, parts.merkle_index.copies_of
        take_over = partial(
            ProposalTakeOver, view, parts.acceptor, copies_of, reactor, parts.wall_ms
        )
        self._spreading_votes = take_over()
        puller = PartitionPuller(context, parts.refilling, reactor, take_over())
        self.disk_recovery = DiskRecovery(puller, parts.node_state)
        puller = PartitionPuller(context, RecoveryProgress(view.name), reactor, take_over(), True)
        self.transfer = OwnershipTransfer(
            puller,
            HintTransfer(context, reactor),
            parts.ring_changes,
            parts.read_dependencies.missing_from_leavers,
        )
        self.cleanup = Cleanup(context, parts.actor, reactor)

    def start(self) -> None:
        """Add all tasks to the runner, and wake them when members or the layout change."""
        for task in (*self._repairs(), *self._pulls(), *self._removals()):
            if task.name not in LOCAL:
                task.step = partial(self._step_as_member, task.step)
            self.runner.add(task)
        self.upkeep.start(self.runner)
        self._view.watch_members(self._member_changed)
        self._view.watch_ring(self.ring_changed)
        self._buckets.on_copies_changed = self._copies_changed

    async def _step_as_member(self, step: Callable[[], Coroutine[Any, Any, bool]]) -> bool:
        """Do a step of a task if this node serves. Return True if there is more to do now.

        Another node may have taken this one's name while it was away. The others may have forgotten
        deletes since, so the old files here must not reach them.
        """
        return self._view.joined and await step()

    def _repairs(self) -> Iterator[Task]:
        handoff, look_s = self.hinted_handoff, self._look_s
        yield Task(
            "handoff",
            handoff.step,
            idle_s=1.0,
            weight=4.0,
            progress=handoff.progress,
            due=handoff.deliverable,
            is_restoring=lambda: handoff.deliverable() > 0,
        )
        yield Task("census", self._census.step, idle_s=look_s, busy_s=0.005)
        yield from self._disk_tasks
        yield Task("antientropy", self._compare, idle_s=look_s, busy_s=0.01)

    async def _compare(self) -> bool:
        """Do a step of anti-entropy. Return True if there is more to do now."""
        has_votes = not self._buckets.spreading or await self._take_votes()
        if await self.anti_entropy.step():
            return True
        if self._buckets.spreading and has_votes:
            await self._new_owners.settle()
        return False

    async def _take_votes(self) -> bool:
        """Copy the votes of all members that are up, because this node may own more files now.

        Return False if one of them has failed.
        """
        view = self._view
        others = [m.name for m in view.ring.members if m.name != view.name]
        return not await self._spreading_votes.take(filter(view.is_healthy, others))

    def _copies_changed(self, bucket_id: bytes) -> None:
        """Bring the files of a bucket to its new owners, without waiting for the next round."""
        self._new_owners.copies_changed(bucket_id)
        self._spreading_votes.begin_anew()
        self.anti_entropy.compare_soon()
        self.runner.wake("antientropy")

    def _pulls(self) -> Iterator[Task]:
        """Yield the tasks that copy partitions from other nodes."""
        pulls: tuple[tuple[str, DiskRecovery | OwnershipTransfer, float], ...] = (
            ("refill", self.disk_recovery, self._look_s),
            ("transfer", self.transfer, LOOK_S),
        )
        for name, pull, idle_s in pulls:
            pull.puller.state.seconds_left = partial(self.runner.seconds_left, name)
            yield Task(
                name,
                pull.step,
                idle_s=idle_s,
                busy_s=0.01,
                progress=pull.partitions,
                granted=pull.puller.granted_share,
                is_restoring=pull.is_restoring,
            )

    def _removals(self) -> Iterator[Task]:
        """Yield the tasks that delete what is not needed any more."""
        expire_s = min(EXPIRE_S, self._lifecycle.day_ms / 1000 / LOOKS_A_DAY)
        for name, work, idle_s in (
            ("reaper", self._bucket_cleanup, 2.0),
            ("tombstones", self.tombstone_collector, REAP_S),
            ("clearing", self.cleanup, CLEAR_S),
            ("lifecycle", self._lifecycle, expire_s),
        ):
            yield Task(name, work.step, idle_s=idle_s, busy_s=0.01, progress=work.progress)
        trim_s = min(TRIM_S, self.trimming.keep_ms / 4000)
        yield Task("feeds", self.trimming.step, idle_s=trim_s, busy_s=0.01)
        yield Task("proposals", self.old_proposals.step, idle_s=PROPOSALS_S, busy_s=0.01)

    def moving(self) -> TransferReport:
        """Return how far this node is with copying the data that it will own."""
        transfer, now = self.transfer, self._seconds()
        progress = transfer.progress(now)
        whys = [why for why in (self.disk_recovery.why_waiting(), transfer.why_waiting()) if why]
        told = f"{self._view.name}: {' '.join(whys)}" if whys else ""
        return TransferReport(tuple(transfer.transfers(now)), progress, told)

    def _member_changed(self, name: str, liveness: Liveness) -> None:
        self.runner.wake("handoff")
        if liveness == "alive":
            self.hinted_handoff.member_appeared(name)
            self.anti_entropy.member_appeared(name)
            self.runner.wake("antientropy")
            self.disk_recovery.member_appeared(name)
            self.runner.wake("refill")
            self.transfer.member_appeared(name)
            self.cleanup.member_appeared()
            self.runner.wake("mending")
        self.runner.wake("transfer")
        self.runner.wake("clearing")

    def ring_changed(self) -> None:
        """Wake the tasks that move data, because the layout changed or a member acknowledged it."""
        for name in ("handoff", "refill", "transfer", "clearing", "tombstones"):
            self.runner.wake(name)


def _disk_tasks(records: RecordStore) -> tuple[Task, ...]:
    """Return the tasks that care for this node's disk."""
    return (
        Task("sweep", ChunkSweep(records).step, idle_s=SWEEP_S, busy_s=0.01),
        Task("packing", Packing(records).step, idle_s=PACK_S, busy_s=0.01),
        Task("retention", IndexRetention(records).step, idle_s=1.0),
    )


def _build_collector(parts: NodeParts, dice: random.Random) -> TombstoneCollector:
    return TombstoneCollector(
        parts.view,
        parts.records,
        parts.buckets,
        parts.merkle_index.copies_of,
        parts.reactor,
        dice,
        parts.agreed_clock,
        lambda bucket_id: parts.keep_ms if parts.is_listened(bucket_id) else 0,
    )


def _build_lifecycle(parts: NodeParts, coordinator: Coordinator) -> Lifecycle:
    day_ms = max(1, round(parts.config.lifecycle.day_seconds * 1000))

    return Lifecycle(
        view=parts.view,
        records=parts.records,
        buckets=parts.buckets,
        expiry=FileExpiry(coordinator, day_ms, parts.wall_ms),
        copies=parts.defaults.n,
        wall_ms=parts.wall_ms,
        day_ms=day_ms,
    )
