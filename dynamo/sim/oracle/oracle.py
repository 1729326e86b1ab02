"""Assembles and sequences all checks of a run.

oracle = Oracle(world, history, tally, clients)  # before any node starts
...  # the run, with checks at each commit and response
oracle.settle()  # the final checks, after all faults are healed
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.wire.context_token import ContextTokens
from dynamo.sim.clients.clients import Clients
from dynamo.sim.clients.workload import APART_KEYS
from dynamo.sim.oracle.availability import AvailabilityChecks
from dynamo.sim.oracle.buckets import BucketChecks
from dynamo.sim.oracle.conditional_writes import LinearizabilityChecks
from dynamo.sim.oracle.disk_registry import DiskRegistry
from dynamo.sim.oracle.erasure_coding import ErasureCodingChecks
from dynamo.sim.oracle.feeds import FeedChecks
from dynamo.sim.oracle.listings import ListingChecks
from dynamo.sim.oracle.liveness import NodeViews
from dynamo.sim.oracle.merkle import TreeChecks
from dynamo.sim.oracle.operations import OperationChecks
from dynamo.sim.oracle.pending_hints import PendingHintChecks
from dynamo.sim.oracle.quiescent import QuiescentChecks
from dynamo.sim.oracle.read_repair import RepairChecks
from dynamo.sim.oracle.ring_changes import RingChecks
from dynamo.sim.oracle.versions import VersionChecks
from dynamo.sim.world.history import History
from dynamo.sim.world.schedule import EPOCH_S, START_S
from dynamo.sim.world.tally import Tally
from dynamo.sim.world.world import World

SETTLE_S = 120.0
"""Timeout for convergence."""

STEP_S = 1.0
"""Polling interval for convergence."""

SOON_S = 0.02
"""Short, so that checks can run after nodes are marked up but before hinted handoff."""

LIVENESS_TIMEOUT_S = 15.0
"""Timeout for liveness views to converge. If it expires, dependent checks are skipped."""

STAMP_S = 0.002
"""Writes closer together than this may have timestamps in either order."""

POLL_S = 0.25
"""Interval of the periodic checks."""


class Oracle:
    """All checks of one run. `hints_only` is True if anti-entropy never runs."""

    def __init__(
        self,
        world: World,
        history: History,
        tally: Tally,
        clients: Clients,
        *,
        hints_only: bool = False,
    ) -> None:
        self.world = world
        self._clients = clients
        self._nodes = NodeViews(world)
        drives = {name: host.drive for name, host in world.hosts.items()}
        self.registry = DiskRegistry(history, tally, world.elapsed, drives)
        self.live = history.watcher = OperationChecks(
            history, self.registry, tally, self._nodes, len(world.counts)
        )
        self._availability = AvailabilityChecks(world, self.live)
        self.live.check_availability = self._availability.ended
        self.rings = RingChecks(world, self.live)
        self._trees = TreeChecks(self.rings)
        self._rest = QuiescentChecks(
            world, self.live, clients, rings=self.rings, hints_only=hints_only
        )
        self._codes = ErasureCodingChecks(self._rest)
        self.registry.adopted = self.rings.adopted
        self.registry.cleared = self.rings.cleared
        self.registry.owners = self.rings.owners
        self.registry.away = self._nodes.is_away
        self.live.owners = self.rings.all_owners
        self.live.by_all_rings = self.rings.by_all_rings
        self.live.tokens = ContextTokens([None], self)
        self.checks_read_repair = True
        """True if `settle` tests read repair. Otherwise it avoids reads that would mask failures of
        anti-entropy."""

        self._clock_errors = (0.0, 0.0)
        """The lowest and the highest error of any wall clock so far, in seconds."""

        self._unequal: dict[bytes, None] = {}
        """Rows whose owners differed at the last comparison."""

        for name in world.present():
            self.joins(name)
        world.schedule.callLater(POLL_S, self._poll)

    def spoiled(self, name: str, knowing: bool = False) -> None:
        """Record that a drive was corrupted, wiped or rolled back. Exempt data stored only there.

        Set `knowing` if checksums reveal the damage; stale reads then remain violations.
        """
        if name not in self.registry.mirrors:
            return  # The node has left the ring, so its data does not matter any more.
        self.live.spoiled[name] = self.world.schedule.now
        if not knowing:
            self.live.emptied[name] = self.world.schedule.now
        if self.registry.reread(name, self.world.hosts[name].drive.view()):
            self.live.damaged[name] = self.world.hosts[name].starts

    @property
    def layout(self) -> Layout:
        """The newest layout that any drive has adopted."""
        return self.rings.latest

    def joins(self, name: str) -> None:
        """Start tracking a node that joins with an empty drive."""
        self.world.hosts[name].drive.watch(self.registry.watch(name))

    def goes(self, name: str) -> None:
        """Stop tracking a node that is out of the ring, and check that no data is lost with it."""
        self.rings.departed(name)

    def serves(self, message: str) -> None:
        """Report that a node serves requests although it is in no ring."""
        self.live.broken("I16", message)

    def lags(self, row: bytes) -> bool:
        """Return True if a row was written during a partition and its replicas still differ."""
        location = self.registry.locate(row)
        is_partition_key = location is not None and location.file[1].startswith(APART_KEYS)
        return is_partition_key and bool(self._rest.unequal([row]))

    def settled(self) -> bool:
        """Return True if the cluster has converged.

        Clients are idle, all nodes see each other, no hints or damage remain, and replicas match.
        """
        registry = self.registry
        if not self._clients.idle():
            return False
        if any(mirror.hints or mirror.rotten for mirror in registry.mirrors.values()):
            return False
        if not self._nodes.is_whole() or any(
            self._rest.lacking(name) for name in self.live.spoiled if name in registry.mirrors
        ):
            return False
        if self.rings.why_not_steady() or set(self.world.running()) != set(self.world.present()):
            return False
        if self._unequal_now() or self._keeps_for_dead_uploads() or self._awaits_purge():
            return False
        return self._codes.has_recovered()

    def _finish_coding(self) -> None:
        """Advance time until erasure coding has finished, and check the result."""
        if self.registry.coded.spare and not self.rings.why_not_steady():
            self.world.run_until(lambda: not any(self._codes.faults()), STEP_S, SETTLE_S)
            self._codes.check()
            self.world.run_for(STEP_S)  # Freed chunks are deleted.
            self.world.run_until(self.settled, STEP_S, SETTLE_S)

    def _awaits_purge(self) -> bool:
        """Return True if a deleted bucket is retained, and its grace period ends within the run."""
        return any(
            host.node.buckets.retained
            for host in self.world.hosts.values()
            if host.node is not None and host.config.limits.deleted_bucket_grace < SETTLE_S
        )

    def _keeps_for_dead_uploads(self) -> bool:
        """Return True if a node still pins chunks for an upload whose coordinator may have died."""
        hosts = self.world.hosts.values()
        return any(host.starts > (host.node is not None) for host in hosts) and any(
            host.node.records.uses.keeps_for_uploads for host in hosts if host.node is not None
        )

    def _unequal_now(self) -> list[bytes]:
        """Return the rows whose owners differ. Only rows that changed or differed since the last
        call are compared."""
        rows = list(dict.fromkeys((*self._unequal, *self.registry.dirty)))
        self.registry.dirty.clear()
        self._unequal = dict.fromkeys(self._rest.unequal(rows))
        return list(self._unequal)

    def cut_off(self, isolated_nodes: Sequence[str]) -> None:
        """Check reads on the majority side while `isolated_nodes` are partitioned.

        No other fault may be active. Advances virtual time.
        """
        if self.rings.why_not_steady():
            return
        if self.world.run_until(
            lambda: self._nodes.is_whole(isolated_nodes), POLL_S, LIVENESS_TIMEOUT_S
        ):
            rows = dict.fromkeys(
                row for mirror in self.registry.mirrors.values() for row in mirror.records
            )
            PendingHintChecks(self._rest).reachable(list(rows), isolated_nodes)

    def settle(
        self,
        release_disks: Callable[[], None] = lambda: None,
        rot: Callable[[], None] = lambda: None,
    ) -> None:
        """Advance time until the cluster has converged, and run the final checks.

        `release_disks` is called after the checks that need pending hints, to unblock handoff.
        `rot` is called later, to corrupt unread data that the scrub must repair.
        """
        idle_checks = self._rest
        repair_checks = RepairChecks(self._rest)
        if self.checks_read_repair:
            # Hints and anti-entropy would repair the keys before the reads could.
            repair_checks.pause()
        self.world.run_until(self._nodes.is_whole, SOON_S, LIVENESS_TIMEOUT_S)
        if self._nodes.is_whole() and not self.rings.why_not_steady():
            hint_checks = PendingHintChecks(idle_checks)
            rows = self._unequal_now()
            # When testing anti-entropy, leave some keys untouched by read repair.
            hint_checks.readable(rows if self.checks_read_repair else hint_checks.hinted(rows))
        release_disks()
        if self.checks_read_repair:
            if self._nodes.is_whole() and not self.rings.why_not_steady():
                repair_checks.mended(self._unequal_now())
            repair_checks.resume()
        self.world.run_until(self.settled, STEP_S, SETTLE_S)
        self._finish_coding()
        self.world.run_until(lambda: not idle_checks.is_freeing(), STEP_S, SETTLE_S)
        idle_checks.apart = self._clock_errors[1] - self._clock_errors[0] + STAMP_S
        if not self._nodes.is_whole():
            self.live.broken("I6", "Some nodes are down, or other nodes believe that they are.")
        reason = self.rings.why_not_steady()
        if reason:
            self.live.broken("I16", f"The ring change does not complete. {reason}")
        idle_checks.converged()
        ListingChecks(idle_checks).listings(idle_checks.read_all())
        BucketChecks(idle_checks).last_changes()
        if self.settled():
            rot()
            self.world.run_until(self.settled, STEP_S, SETTLE_S)
            idle_checks.mended()
            self._finish_coding()
        LinearizabilityChecks(idle_checks).check()
        VersionChecks(idle_checks).check()
        if self._clients.readers:
            self.world.run_until(self.settled, STEP_S, SETTLE_S)
            FeedChecks(idle_checks).check(self._clients.readers)
        LinearizabilityChecks(idle_checks).check_idempotency()
        if not self.world.run_until(lambda: not self._nodes.mistaken(), STEP_S, SETTLE_S):
            # Garbage collection of tombstones and fragments would wait for that member forever.
            self.live.broken("I6", f"At rest, {self._nodes.mistaken()[0]}")

    def _poll(self) -> None:
        """Run the periodic checks, and reschedule."""
        self.rings.look()
        self._trees.look()
        self._nodes.look()
        self._availability.look()
        now = EPOCH_S + self.world.schedule.now - START_S
        clock_errors = [host.wall() - now for host in self.world.hosts.values()]
        self._clock_errors = (
            min(*clock_errors, *self._clock_errors),
            max(*clock_errors, *self._clock_errors),
        )
        self.world.schedule.callLater(POLL_S, self._poll)
