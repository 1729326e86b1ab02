"""Assembles and sequences all checks of a run.

oracle = Oracle(world, history, tally, clients)  # before any node starts
...  # the run, with checks at each commit and response
oracle.settle()  # the final checks, after all faults are healed
"""

from collections.abc import Callable, Sequence

from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.wire.context_token import ContextTokenCodec
from sim.clients.clients import WorkloadRunner
from sim.clients.workload import PARTITION_PREFIX
from sim.oracle.availability import AvailabilityChecker
from sim.oracle.buckets import BucketChangeChecker
from sim.oracle.conditional_writes import LinearizabilityChecker
from sim.oracle.disk_registry import DiskRegistry
from sim.oracle.erasure_coding import ErasureCodingChecker
from sim.oracle.feeds import ChangeFeedChecker
from sim.oracle.listings import ListingChecker
from sim.oracle.liveness import LivenessViewTracker
from sim.oracle.merkle import MerkleTreeChecker
from sim.oracle.operations import ClientOperationChecker
from sim.oracle.pending_hints import PendingHintChecker
from sim.oracle.quiescent import QuiescentStateChecker
from sim.oracle.read_repair import ReadRepairChecker
from sim.oracle.ring_changes import RingChangeChecker
from sim.oracle.versions import VersionListingChecker
from sim.world.history import History
from sim.world.schedule import EPOCH_S, START_S
from sim.world.tally import InvariantTally
from sim.world.world import World

SETTLE_TIMEOUT_S = 120.0
"""Timeout for convergence."""

SETTLE_POLL_S = 1.0
"""Polling interval for convergence."""

LIVENESS_POLL_S = 0.02
"""Short, so that checks can run after nodes are marked up but before hinted handoff."""

LIVENESS_TIMEOUT_S = 15.0
"""Timeout for liveness views to converge. If it expires, dependent checks are skipped."""

STAMP_TOLERANCE_S = 0.002
"""Writes closer together than this may have timestamps in either order."""

POLL_S = 0.25
"""Interval of the periodic checks."""


class Oracle:
    """All checks of one run. `hints_only` is True if anti-entropy never runs."""

    def __init__(
        self,
        world: World,
        history: History,
        tally: InvariantTally,
        clients: WorkloadRunner,
        *,
        hints_only: bool = False,
    ) -> None:
        self.world = world
        self._clients = clients
        self._nodes = LivenessViewTracker(world)
        drives = {name: host.drive for name, host in world.hosts.items()}
        self.registry = DiskRegistry(history, tally, world.elapsed, drives)
        self.live_checks = history.observer = ClientOperationChecker(
            history, self.registry, tally, self._nodes, len(world.process_counts)
        )
        self._availability = AvailabilityChecker(world, self.live_checks)
        self.live_checks.check_availability = self._availability.check_outcome
        self.rings = RingChangeChecker(world, self.live_checks)
        self._trees = MerkleTreeChecker(self.rings)
        self._idle_checks = QuiescentStateChecker(
            world, self.live_checks, clients, rings=self.rings, hints_only=hints_only
        )
        self._coding_checks = ErasureCodingChecker(self._idle_checks)
        self.registry.on_layout_adopted = self.rings.record_adoption
        self.registry.may_drop_record = self.rings.may_drop_record
        self.registry.owners = self.rings.owners
        self.registry.is_seen_down = self._nodes.is_seen_down
        self.live_checks.owners = self.rings.all_owners
        self.live_checks.check_ring_quorums = self.rings.check_ring_quorums
        self.live_checks.tokens = ContextTokenCodec([None], self)
        self.checks_read_repair = True
        """True if `settle` tests read repair. Otherwise it avoids reads that would mask failures of
        anti-entropy."""

        self._clock_errors = (0.0, 0.0)
        """The lowest and the highest error of any wall clock so far, in seconds."""

        self._diverged_rows: dict[bytes, None] = {}
        """Rows whose owners differed at the last comparison."""

        for name in world.present_nodes():
            self.track_node(name)
        world.schedule.callLater(POLL_S, self._poll)

    def record_data_loss(self, name: str, is_detectable: bool = False) -> None:
        """Record that a drive was corrupted, wiped or rolled back. Exempt data stored only there.

        Set `is_detectable` if checksums reveal the damage; stale reads then remain violations.
        """
        if name not in self.registry.mirrors:
            return  # The node has left the ring, so its data does not matter any more.
        self.live_checks.data_lost_at[name] = self.world.schedule.now
        if not is_detectable:
            self.live_checks.wiped_at[name] = self.world.schedule.now
        if self.registry.reload_drive(name, self.world.hosts[name].drive.view()):
            self.live_checks.damaged_starts[name] = self.world.hosts[name].start_count

    @property
    def layout(self) -> Layout:
        """The newest layout that any drive has adopted."""
        return self.rings.latest

    def track_node(self, name: str) -> None:
        """Start tracking a node that joins with an empty drive."""
        self.world.hosts[name].drive.watch(self.registry.watch_drive(name))

    def untrack_node(self, name: str) -> None:
        """Stop tracking a node that is out of the ring, and check that no data is lost with it."""
        self.rings.handle_departure(name)

    def report_removed_serving(self, message: str) -> None:
        """Report that a node serves requests although it is in no ring."""
        self.live_checks.record_violation("I16", message)

    def has_stale_replica(self, row: bytes) -> bool:
        """Return True if a row was written during a partition and its replicas still differ."""
        location = self.registry.locate(row)
        is_partition_key = location is not None and location.file[1].startswith(PARTITION_PREFIX)
        return is_partition_key and bool(self._idle_checks.diverged_rows([row]))

    def check_converged(self) -> bool:
        """Return True if the cluster has converged.

        Clients are idle, all nodes see each other, no hints or damage remain, and replicas match.
        """
        registry = self.registry
        if not self._clients.is_idle():
            return False
        if any(mirror.hints or mirror.corrupt_records for mirror in registry.mirrors.values()):
            return False
        if not self._nodes.is_recovered() or any(
            self._idle_checks.describe_missing_chunks(name)
            for name in self.live_checks.data_lost_at
            if name in registry.mirrors
        ):
            return False
        if self.rings.unsteady_reason() or self.world.running() != self.world.present_nodes():
            return False
        if self._update_diverged_rows() or self._has_orphaned_uploads() or self._is_purge_pending():
            return False
        return self._coding_checks.confirm_fragments_rebuilt()

    def _await(self, is_done: Callable[[], bool]) -> bool:
        return self.world.run_until(is_done, SETTLE_POLL_S, SETTLE_TIMEOUT_S)

    def _await_erasure_coding(self) -> None:
        """Advance time until erasure coding has finished, and check the result."""
        if self.registry.fragment_checks.min_parity and not self.rings.unsteady_reason():
            self._await(lambda: not any(self._coding_checks.describe_problems()))
            self._coding_checks.check()
            self.world.run_for(SETTLE_POLL_S)  # Freed chunks are deleted.
            self._await(self.check_converged)

    def _is_purge_pending(self) -> bool:
        """Return True if a deleted bucket is retained, and its grace period ends within the run."""
        return any(
            host.node.buckets.retained
            for host in self.world.hosts.values()
            if host.node is not None and host.config.limits.deleted_bucket_grace < SETTLE_TIMEOUT_S
        )

    def _has_orphaned_uploads(self) -> bool:
        """Return True if a node still pins chunks for an upload whose coordinator may have died."""
        hosts = self.world.hosts.values()
        return any(host.start_count > (host.node is not None) for host in hosts) and any(
            host.node.records.pins.is_retaining_for_uploads
            for host in hosts
            if host.node is not None
        )

    def _update_diverged_rows(self) -> list[bytes]:
        """Return the rows whose owners differ. Only rows that changed or differed since the last
        call are compared."""
        rows = list(dict.fromkeys((*self._diverged_rows, *self.registry.dirty_rows)))
        self.registry.dirty_rows.clear()
        self._diverged_rows = dict.fromkeys(self._idle_checks.diverged_rows(rows))
        return list(self._diverged_rows)

    def check_during_partition(self, isolated_nodes: Sequence[str]) -> None:
        """Check reads on the majority side while `isolated_nodes` are partitioned.

        No other fault may be active. Advances virtual time.
        """
        if not self.rings.unsteady_reason() and self.world.run_until(
            lambda: self._nodes.is_recovered(isolated_nodes), POLL_S, LIVENESS_TIMEOUT_S
        ):
            rows = dict.fromkeys(
                row for mirror in self.registry.mirrors.values() for row in mirror.records
            )
            PendingHintChecker(self._idle_checks).check_reachable(list(rows), isolated_nodes)
        else:
            self.live_checks.tally.record_skip("I1", "partition of an unsettled cluster")

    def settle(
        self,
        release_disks: Callable[[], None] = lambda: None,
        inject_bit_rot: Callable[[], None] = lambda: None,
    ) -> None:
        """Advance time until the cluster has converged, and run the final checks.

        `release_disks` is called after the checks that need pending hints, to unblock handoff.
        `inject_bit_rot` is called later, to corrupt unread data that the scrub must repair.
        """
        idle_checks = self._idle_checks
        repair_checks = ReadRepairChecker(self._idle_checks)
        if self.checks_read_repair:
            # Hints and anti-entropy would repair the keys before the reads could.
            repair_checks.pause()
        self.world.run_until(self._nodes.is_recovered, LIVENESS_POLL_S, LIVENESS_TIMEOUT_S)
        if self._nodes.is_recovered() and not self.rings.unsteady_reason():
            hint_checks = PendingHintChecker(idle_checks)
            rows = self._update_diverged_rows()
            # When testing anti-entropy, leave some keys untouched by read repair.
            hint_checks.check_readable(
                rows if self.checks_read_repair else hint_checks.hinted_rows(rows)
            )
        else:
            self.live_checks.tally.record_skip("I1", "pending hints in an unsettled cluster")
        release_disks()
        if self.checks_read_repair:
            if self._nodes.is_recovered() and not self.rings.unsteady_reason():
                repair_checks.check_repaired(self._update_diverged_rows())
            else:
                self.live_checks.tally.record_skip("I6", "read repair in an unsettled cluster")
            repair_checks.resume()
        self._await(self.check_converged)
        self._await_erasure_coding()
        self._await(lambda: not idle_checks.is_freeing_chunks())
        self._run_final_checks(inject_bit_rot)

    def _run_final_checks(self, inject_bit_rot: Callable[[], None]) -> None:
        """Check a cluster that has had time to converge."""
        idle_checks = self._idle_checks
        idle_checks.clock_skew_s = self._clock_errors[1] - self._clock_errors[0] + STAMP_TOLERANCE_S
        if not self._nodes.is_recovered():
            self.live_checks.record_violation(
                "I6", "Some nodes are down, or other nodes believe that they are."
            )
        reason = self.rings.unsteady_reason()
        if reason:
            self.live_checks.record_violation("I16", f"The ring change does not complete. {reason}")
        idle_checks.check_converged()
        ListingChecker(idle_checks).check_listings(idle_checks.read_and_check_all_keys())
        BucketChangeChecker(idle_checks).check_last_changes()
        if self.check_converged():
            inject_bit_rot()
            self._await(self.check_converged)
            idle_checks.check_repaired()
            self._await_erasure_coding()
        LinearizabilityChecker(idle_checks).check()
        VersionListingChecker(idle_checks).check()
        if self._clients.readers:
            self._await(self.check_converged)
            ChangeFeedChecker(idle_checks).check(self._clients.readers)
        LinearizabilityChecker(idle_checks).check_idempotency()
        if not self._await(lambda: not self._nodes.describe_stale_views()):
            # Garbage collection of tombstones and fragments would wait for that member forever.
            self.live_checks.record_violation(
                "I6", f"At rest, {self._nodes.describe_stale_views()[0]}"
            )

    def _poll(self) -> None:
        """Run the periodic checks, and reschedule."""
        self.rings.poll()
        self._trees.poll()
        self._nodes.poll()
        self._availability.poll()
        now = EPOCH_S + self.world.schedule.now - START_S
        errors = [host.wall_clock() - now for host in self.world.hosts.values()]
        self._clock_errors = min(*errors, *self._clock_errors), max(*errors, *self._clock_errors)
        self.world.schedule.callLater(POLL_S, self._poll)
