"""Assembles the erasure coding feature and registers it with the kernel."""

from collections.abc import Sequence

from dynamo.features.erasure_coding import evidence, messages
from dynamo.features.erasure_coding.capacity import ConversionSpaceChecker
from dynamo.features.erasure_coding.checkpoint import CodingCheckpointer
from dynamo.features.erasure_coding.chunk_lookup import ChunkLookup
from dynamo.features.erasure_coding.conversion import EncodingTask
from dynamo.features.erasure_coding.downloads import DownloadSourceSelector
from dynamo.features.erasure_coding.forecasts import CodeForecaster
from dynamo.features.erasure_coding.fragment_builder import FragmentBuilder
from dynamo.features.erasure_coding.garbage_collection import FragmentCollector
from dynamo.features.erasure_coding.holder import FragmentHolder
from dynamo.features.erasure_coding.kept_chunks import KeptChunks
from dynamo.features.erasure_coding.plans import CodePlanRegistry
from dynamo.features.erasure_coding.reader import ReaderContext, RecentChunkCache
from dynamo.features.erasure_coding.rebalance import FragmentRebalance
from dynamo.features.erasure_coding.repair import FragmentRepairTask
from dynamo.features.erasure_coding.status import CodingStatusCollector
from dynamo.features.erasure_coding.store_epochs import StoreEpochTracker
from dynamo.features.erasure_coding.stripes import StripeCoder
from dynamo.features.erasure_coding.usage import UsageMeter
from dynamo.kernel.assembly.background import BackgroundTasks
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.replica.local import Handler
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records.hooks import RecordChange
from dynamo.kernel.wire.message import AnyRequest


def build_read_path(replicas: Replicas, env: Environment) -> DownloadSourceSelector:
    """Build the read path, which the coordinator needs before the rest of the feature exists."""
    plans = CodePlanRegistry(replicas.view, replicas.replication.records)
    timeout = replicas.buckets.defaults.timeout
    readers = ReaderContext(plans, env.reactor, env.in_thread, timeout)
    return DownloadSourceSelector(readers)


class ErasureCodingService:
    """A member's erasure coding components. As a `CommitHook`, it passes changes to the tasks."""

    def __init__(self, kernel: Kernel) -> None:
        downloads = kernel.coordinator.extensions.coded
        background = kernel.background
        assert isinstance(downloads, DownloadSourceSelector)
        readers = downloads.readers
        replica = kernel.replica
        self.plans = plans = readers.plans
        clock = readers.clock
        records = kernel.storage.records
        kept = None if records.chunks.notes is None else KeptChunks(records, records.chunks.notes)
        self.builder = FragmentBuilder(readers, StripeCoder(readers, kept), records, replica.local)
        meter = UsageMeter(plans, clock)
        capacity = ConversionSpaceChecker(plans, self.builder, kernel.coordinator.bodies)
        epochs = StoreEpochTracker(kernel.redundancy.locator)
        gate = background.gate
        self.coding = EncodingTask(plans, clock, epochs, gate, kernel.cluster.agreed_clock)
        self.rebuilding = FragmentRepairTask(plans, clock, epochs, gate)
        self.rebalance = FragmentRebalance(
            plans, clock, epochs, gate, self.builder, meter, kernel.redundancy
        )
        self.freeing = FragmentCollector(
            plans,
            background.purge_rounds,
            replica.tombstone_responder,
            self.rebalance.reminders,
        )
        self.holder = FragmentHolder(
            plans, self.builder, capacity, self.rebalance, replica.admission
        )
        self.tasks = (self.coding, self.rebuilding, self.rebalance, self.freeing)
        self.status = CodingStatusCollector(
            plans, self.coding, self.rebuilding, self.rebalance, self.freeing
        )
        self.forecasts = CodeForecaster(self.status, kernel.env.in_thread, kernel.redundancy)
        self._inventory = background.inventory

        replica.local.handlers.update(self._handlers())
        records.hooks.append(self)
        downloads.recent = RecentChunkCache(clock, kernel.coordinator.bodies.budget)
        downloads.is_in_place = self.rebalance.is_finished
        kernel.redundancy.locator.coded = plans
        kernel.redundancy.orphans = self.freeing.orphans
        self._extend_background(background, readers)
        kernel.env.metrics.add_gauges(self.status.readings)
        epochs.watchers += self.rebuilding.store_changed, self.rebalance.store_changed
        self.checkpoint = CodingCheckpointer(kernel, *self.tasks)
        self.checkpoint.restore()
        kernel.shutdown_hooks.append(self.checkpoint.save)

    def _extend_background(self, background: BackgroundTasks, readers: ReaderContext) -> None:
        """Add this feature's tasks, and let those of the kernel handle fragments."""
        background.add(*self.tasks)
        if (kept := self.builder.stripes.kept) is not None:
            background.add(kept)
            # This saves moving the chunks of lost fragments to `unclaimed` and back.
            background.sweep.awaits_rows = lambda: any(
                map(self.rebuilding.is_checking, self.plans.list_watched())
            )
        background.corruption_repair.rebuilders.append(self.rebalance)
        background.bucket_cleanup.isolated.fragments = readers
        background.gate.drained_data.append(self.rebalance)

    def _handlers(self) -> dict[type[AnyRequest], Handler]:
        lookup = ChunkLookup(self.plans.view, self.plans.records, self.rebalance)
        return {
            messages.BuildInTurn: self.holder.build_in_turn,
            messages.KeepFragments: self.holder.keep_fragments,
            messages.ComputeChunk: self.builder.stripes.compute_for_peer,
            messages.FragmentsLost: self._fragments_lost,
            messages.FindChunks: lookup.find_chunks,
            messages.NameFragments: self.freeing.receive_report,
            messages.FragmentCheck: self.freeing.handle_check,
            messages.FragmentPurge: self.freeing.handle_purge,
            messages.BucketsFreed: self.freeing.handle_buckets_freed,
            messages.ReadContentStates: self.freeing.survey.handle_read,
            messages.ListOrphans: self.freeing.orphans.handle_list,
            messages.DiscardOrphans: self.freeing.handle_discard,
            messages.ReadCoding: self.status.report_progress,
            messages.ListFragments: lookup.list_fragments,
        }

    def _fragments_lost(self, op: messages.FragmentsLost) -> messages.YesReply:
        """Check all encoded versions of a bucket again, for a holder that lacks something."""
        self._inventory.invalidate()
        self.rebuilding.rescan(op.bucket_id)
        return messages.YesReply()

    def before_commit(self, txn: Transaction, changes: Sequence[tuple[RecordChange, bool]]) -> None:
        self.checkpoint.invalidate(txn)
        for (bucket_id, key, old, new), _ in changes if self.plans.watched_buckets else ():
            if old is not None and bucket_id in self.plans.watched_buckets:
                evidence.record_change(txn, bucket_id, key, old, new)

    def after_commit(self, changes: Sequence[RecordChange]) -> None:
        for bucket_id, key, old, new in changes if self.plans.watched_buckets else ():
            if bucket_id not in self.plans.watched_buckets:
                continue
            old = old or EMPTY
            if any(v.chunks for v in old.versions + new.versions) and (
                plan := self.plans.plan_for(bucket_id)
            ):
                for task in (self.coding, self.rebuilding, self.freeing):
                    task.record_changed(plan, key, old, new)
