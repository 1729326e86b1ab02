"""Builds the kernel's background tasks and registers those of features."""

from collections.abc import Iterable
from random import Random

from dynamo.kernel.assembly.cluster import ClusterParts
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.assembly.replica import ReplicaParts
from dynamo.kernel.assembly.storage import StorageParts
from dynamo.kernel.background.moved_state import PartitionState, StateCopyTracker
from dynamo.kernel.background.runner import Runner
from dynamo.kernel.background.snapshot_hold import SnapshotHold
from dynamo.kernel.background.task import Task
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.quorum_options import Defaults
from dynamo.kernel.handover.gate import HandoverGate
from dynamo.kernel.rebalance.cleanup import Cleanup
from dynamo.kernel.rebalance.disk_recovery import DiskRecovery
from dynamo.kernel.rebalance.hint_transfer import HintTransfer
from dynamo.kernel.rebalance.journal_inheritance import JournalInheritance
from dynamo.kernel.rebalance.loss_recorder import LossRecorder
from dynamo.kernel.rebalance.owner_restarts import OwnerRestarts
from dynamo.kernel.rebalance.ownership_transfer import OwnershipTransfer
from dynamo.kernel.rebalance.partition_pull import PartitionPuller
from dynamo.kernel.redundancy.inventory import Inventory
from dynamo.kernel.redundancy.locator import ShardLocator
from dynamo.kernel.repair.anti_entropy import AntiEntropy
from dynamo.kernel.repair.bucket_cleanup import PurgedBucketCleaner
from dynamo.kernel.repair.bucket_expiry import RetainedBucketPurger
from dynamo.kernel.repair.chunk_sweep import OrphanChunkSweeper
from dynamo.kernel.repair.corruption_repair import CorruptionRepair
from dynamo.kernel.repair.hinted_handoff import HintedHandoff
from dynamo.kernel.repair.index_maintenance import IndexMaintenance
from dynamo.kernel.repair.index_retention import IndexCacheWarmer
from dynamo.kernel.repair.isolated_files import IsolatedFiles
from dynamo.kernel.repair.packing import PagePacker
from dynamo.kernel.repair.partition_sync import RepairContext
from dynamo.kernel.repair.purge_rounds import PurgeRounds
from dynamo.kernel.repair.scrub import Scrubber
from dynamo.kernel.repair.scrub_schedule import ScrubSchedule
from dynamo.kernel.repair.stale_purges import StalePurgeGuard
from dynamo.kernel.repair.tombstone_collector import TombstoneCollector, TombstoneKeeper
from dynamo.kernel.ring.layout.data_requirements import TASK_PAUSED_MESSAGE, TransferReport
from dynamo.kernel.ring.recovery import PartitionPullTracker
from dynamo.kernel.settings import Settings
from dynamo.kernel.wire.control_messages import TombstoneCandidates
from dynamo.kernel.wire.peer_messages import PullAgain

RESUME = "`dynamo doctor` shows how to resume it."


class BackgroundTasks:
    """A node's background tasks and their scheduler."""

    def __init__(
        self,
        settings: Settings,
        env: Environment,
        storage: StorageParts,
        cluster: ClusterParts,
        replica: ReplicaParts,
        coordinator: Coordinator,
    ) -> None:
        self._clock = env.reactor
        self._storage = storage
        self._cluster = cluster
        self._feature_tasks: list[Task] = []
        self._tombstone_keepers: list[TombstoneKeeper] = []
        self._moved_state: list[PartitionState] = []
        self.admission = replica.admission
        self.runner = Runner(env.reactor, replica.admission, self)
        self.snapshot_hold = hold = SnapshotHold(storage.buckets, cluster.agreed_clock.wall_ms)
        view = cluster.view
        records = storage.records
        node_state = storage.node_state
        clock = env.reactor
        rng = env.fork_rng()
        interval = settings.repair.interval
        buckets = coordinator.buckets
        self.gate = HandoverGate(view, records, hold, coordinator.extensions.coded)
        context = RepairContext(view, records, replica.tree_responder)
        poll_s = min(1.0, interval / 4)  # Often enough to meet the anti-entropy interval.

        # Replica convergence and tombstone garbage collection.
        guard = StalePurgeGuard(view, records, cluster.agreed_clock)
        isolated = IsolatedFiles(view, records, cluster.agreed_clock, buckets, self.gate, guard)
        self.hinted_handoff = HintedHandoff(
            view, records, isolated, node_state, clock, env.journal.publish, self.gate
        )
        new_owners = replica.read_dependencies.new_owners
        self.anti_entropy = AntiEntropy(
            context, interval, poll_s, clock, rng, new_owners, self._make_state_sources()
        )
        self.index_maintenance = IndexMaintenance(records, poll_s)
        expiry = RetainedBucketPurger(buckets, records, storage.disk.health)
        self.bucket_cleanup = PurgedBucketCleaner(records, isolated, expiry, guard)
        self.purge_rounds = PurgeRounds(view, clock, Random(rng.randbytes(16)), hold, view.peers)
        self.tombstone_collector = TombstoneCollector(
            view, records, self.purge_rounds, cluster.agreed_clock, self._tombstone_keepers
        )
        replica.local.handlers[TombstoneCandidates] = self.tombstone_collector.offer_candidates

        self._build_rebalancing(context, replica, isolated, buckets, poll_s)
        self._build_disk_repair(settings, env, buckets.defaults)

    def _build_rebalancing(
        self,
        context: RepairContext,
        replica: ReplicaParts,
        isolated_files: IsolatedFiles,
        buckets: BucketCoordinator,
        poll_s: float,
    ) -> None:
        """Build the tasks of disk recovery and rebalancing."""
        clock = self._clock
        cluster = self._cluster
        view = cluster.view
        node_state = self._storage.node_state
        view.layouts.hold = self.snapshot_hold
        self.headroom = replica.headroom
        recovery_puller = PartitionPuller(
            context, cluster.refilling, clock, self._make_state_sources()
        )
        standing = self._storage.standing
        journal = JournalInheritance(view, context.records, standing, clock)
        losses = LossRecorder(buckets, cluster.refilling.evidence)
        self.disk_recovery = DiskRecovery(
            recovery_puller, node_state, standing, journal, losses, poll_s
        )
        transfer_puller = PartitionPuller(
            context, PartitionPullTracker(view.name), clock, self._make_state_sources(), True
        )
        self.transfer = OwnershipTransfer(
            transfer_puller,
            HintTransfer(context, self.gate, clock),
            view.layouts,
            replica.read_dependencies,
            isolated_files,
            self.gate,
            OwnerRestarts(cluster.identity.sightings, view.peers, view.layouts),
        )
        replica.local.handlers[PullAgain] = self.transfer.handle_pull_again
        self.cleanup = Cleanup(context, node_state, clock, self.gate, view.readiness)

    def add(
        self,
        *tasks: Task,
        tombstone_keepers: Iterable[TombstoneKeeper] = (),
        moved_state: Iterable[PartitionState] = (),
    ) -> None:
        """Register the background tasks and hooks of a feature. Call before `start`."""
        self._feature_tasks += tasks
        self._tombstone_keepers += tombstone_keepers
        self._moved_state += moved_state

    def start(self) -> None:
        """Start all tasks. Operators see them in this order."""
        for task in (
            self.hinted_handoff,
            self.index_maintenance,
            self.sweep,
            PagePacker(self._storage.records),
            IndexCacheWarmer(self._storage.records),
            self.anti_entropy,
            self.disk_recovery,
            self.transfer,
            self.bucket_cleanup,
            self.tombstone_collector,
            self.cleanup,
            *self._feature_tasks,
            self.corruption_repair,
            self.scrub,
            self.inventory,
        ):
            self.runner.add(task)
        self._cluster.view.watch_members(self.runner.member_changed)
        self._cluster.view.watch_ring(self.runner.ring_changed)

    def is_member(self) -> bool:
        return self._cluster.view.joined

    def is_crowded(self) -> bool:
        """Return True if this node has more work queued than it can send or commit in one batch.

        Queues to unhealthy members do not count, because they are long for another reason.
        """
        view = self._cluster.view
        queues = self._cluster.client.nonempty_queues
        return self._storage.committer.is_overflowing or any(
            queue.is_overflowing and view.is_healthy(queue.peer) for queue in queues
        )

    def counts_as_full(self) -> bool:
        return self.transfer.counts_as_full()

    def transfer_report(self) -> TransferReport:
        """Return this node's progress in receiving or handing over data in a ring change."""
        transfer = self.transfer
        now = self._clock.seconds()
        progress = transfer.copy_progress(now)
        reasons = [
            reason
            for reason in (self.disk_recovery.wait_reason(), transfer.wait_reason())
            if reason
        ]
        if self._cluster.view.layout.stage == "coming" and (paused_tasks := self.runner.paused):
            if transfer.name in paused_tasks:  # Its last reason may be out of date.
                reasons = [f"{TASK_PAUSED_MESSAGE} {RESUME}"]
            elif reasons:
                reasons.append(
                    f"It may need a task that is paused: {', '.join(paused_tasks)}. {RESUME}"
                )
        message = f"{self._cluster.view.name}: {' '.join(reasons)}" if reasons else ""
        return TransferReport(
            tuple(transfer.transfers(now)),
            progress,
            message,
            drain=transfer.drain_progress(),
            work_done=transfer.work_done(),
            is_paused=self.headroom.is_paused,
        )

    def _build_disk_repair(self, settings: Settings, env: Environment, defaults: Defaults) -> None:
        records = self._storage.records
        clock = self._clock
        view = self._cluster.view
        repair_task = CorruptionRepair(
            view, records, clock, defaults, env.metrics, env.journal.publish
        )
        rate = settings.repair.scrub_bytes_per_second
        interval = settings.repair.scrub_interval
        self.corruption_repair = repair_task
        self.sweep = OrphanChunkSweeper(records, repair_task)
        if records.chunks.notes is not None:
            records.keeps_chunks = self._must_keep_chunks
        schedule = ScrubSchedule(clock, env.wall_clock, interval, rate)
        self.scrub = Scrubber(records, repair_task, clock, env.metrics, schedule)
        node_state = self._storage.node_state
        locator = ShardLocator(view, repair_task, self._cluster.identity.boot, node_state)
        self.inventory = Inventory(locator, node_state, self.sweep)

    def _must_keep_chunks(self) -> bool:
        """Return True if chunks must outlast their records, which are on another disk.

        A store that is lost or outdated does not count all references, and a snapshot of the store
        precedes that of the chunks. Only a full disk cannot wait for its audit.
        """
        disk = self._storage.disk
        is_full = disk.health.is_full and not disk.health.is_metadata_full
        return (disk.chunks.needs_audit and not is_full) or self.snapshot_hold.is_active()

    def _make_state_sources(self) -> StateCopyTracker:
        return StateCopyTracker(self._cluster.view, self._moved_state)
