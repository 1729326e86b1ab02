"""The oracle, which judges a simulated run by docs/PROMISES.md (`dynamo.sim.oracle.invariants`).

It compares two records of the run. `dynamo.sim.world.history` has what clients sent and received,
and `DiskRegistry` has every commit on every disk. The oracle asks nodes only what a client may ask,
and looks at their rings and Merkle trees.

    oracle = Oracle(world, history, tally)
    for host in world.hosts.values():
        oracle.watch(host)  # before the first start
    oracle.clients = Clients(world, plan, history)
    ...  # the run
    oracle.settle()  # after all faults have ended

Some checks run at each commit, acknowledgement and read. `Oracle.settle` runs the others, when the
cluster has come to rest.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence

from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.wire.context_token import ContextTokens
from dynamo.sim.clients.clients import Clients
from dynamo.sim.clients.workload import APART_KEYS
from dynamo.sim.oracle.buckets import BucketChecks
from dynamo.sim.oracle.disk_registry import DiskRegistry
from dynamo.sim.oracle.exact import ExactChecks
from dynamo.sim.oracle.feeds import FeedChecks
from dynamo.sim.oracle.invariants import INVARIANTS, Description
from dynamo.sim.oracle.listings import ListingChecks
from dynamo.sim.oracle.merkle import TreeChecks
from dynamo.sim.oracle.operations import OperationChecks
from dynamo.sim.oracle.pending_hints import PendingHintChecks
from dynamo.sim.oracle.quiescent import QuiescentChecks
from dynamo.sim.oracle.read_repair import RepairChecks
from dynamo.sim.oracle.ring_changes import RingChecks
from dynamo.sim.oracle.versions import VersionChecks
from dynamo.sim.world.history import BucketChange, History
from dynamo.sim.world.schedule import EPOCH_S, START_S
from dynamo.sim.world.tally import Tally
from dynamo.sim.world.world import Host, World

SETTLE_S = 120.0
"""Time in which the cluster must come to rest."""

STEP_S, SOON_S = 1.0, 0.02
"""Steps in which virtual time passes until the cluster is at rest, and until all nodes see each
other. The second one is short, because hints are delivered soon afterwards."""

WHOLE_S = 15.0
"""Time that the nodes get to notice who is up. If it is not enough, the checks that depend on it
are skipped."""

STAMP_S = 0.002
"""Time by which two writes may differ and still have stamps in either order."""

LOOK_S = 0.25
"""Time between two looks at the rings and the Merkle trees."""


class Oracle:
    """All checks of one run. `clients` must be set before `settled` or `settle` is called.

    `hints_alone` is True if anti-entropy never runs.
    """

    def __init__(
        self, world: World, history: History, tally: Tally, *, hints_alone: bool = False
    ) -> None:
        self.world = world
        self.tally = tally
        self.registry = DiskRegistry(history, tally, self._now)
        self.live = OperationChecks(
            history, self.registry, tally, self._now, self._calm_since, len(world.counts)
        )
        self.rings = RingChecks(world, self.live)
        self._trees = TreeChecks(self.rings)
        self.registry.adopted, self.registry.cleared = self.rings.adopted, self.rings.cleared
        self.registry.owners, self.registry.away = self.rings.owners, self._away
        self.registry.stored.drive = lambda name: world.hosts[name].drive
        self.live.owners = self.rings.all_owners
        self.live.tokens = ContextTokens(lambda: [self.layout().shared_key])
        self.live.by_all_rings, self.live.serves = self.rings.by_all_rings, self._serves
        history.watcher = self.live
        self.live.whole, self.live.well = self._whole, self._well
        self.live.is_outdated = self._is_outdated
        self._rest: QuiescentChecks | None = None
        self._hints_alone = hints_alone
        self.reads_mend = True
        """True if `settle` tests read repair. If not, it reads some keys later, so that reads do
        not hide faults of anti-entropy."""

        self._clock_errors = (0.0, 0.0)
        """The lowest and the highest error of any wall clock so far, in seconds."""

        self._unequal: dict[bytes, None] = {}
        """Rows whose owners differed at the last comparison."""

        world.schedule.callLater(LOOK_S, self._look)

    @property
    def excused(self) -> Counter[str]:
        """Return how many violations were excused, by reason (docs/internals/simulator.md)."""
        return self.live.excused

    @property
    def clients(self) -> Clients:
        """Return the clients that send the requests of the final checks."""
        assert self._rest is not None, "the oracle has no clients yet"
        return self._rest.clients

    @clients.setter
    def clients(self, clients: Clients) -> None:
        self._rest = QuiescentChecks(
            self.world, self.live, clients, rings=self.rings, hints_alone=self._hints_alone
        )

    def watch(self, host: Host) -> None:
        """Follow the commits of a node's drive. Call this before the node's first start."""
        host.drive.on_commit = self.registry.watch(host.name)

    def spoiled(self, name: str, knowing: bool = False) -> None:
        """Record that a drive lost or damaged durable data, was wiped, or was put back to an old
        state.

        Data that only this drive had is excused from now on. `knowing` is True if the node finds
        the damage by a checksum. It must then ask other owners before it answers, so its reads are
        not excused.
        """
        if name not in self.registry.mirrors:
            return  # The node has left the ring, so its data does not matter any more.
        self.live.spoiled[name] = self.world.schedule.now
        if not knowing:
            self.live.emptied[name] = self.world.schedule.now
        self.live.damaged[name] = self.world.hosts[name].starts
        self.registry.reread(name, self.world.hosts[name].drive.durable())

    def layout(self) -> Layout:
        """Return the newest layout that any drive has adopted."""
        return self.rings.latest

    def joins(self, name: str) -> None:
        """Follow a machine that joins the cluster with an empty drive."""
        self.watch(self.world.hosts[name])

    def goes(self, name: str) -> None:
        """Stop following a node that is in no ring, and check that it takes nothing along."""
        self.rings.departed(name)

    def serves(self, text: str) -> None:
        """Report that a node serves requests although it is in no ring."""
        self.tally.broken("I16", self._now(), text)

    def _serves(self, name: str, since: float) -> bool:
        """Return True if the node belongs to the cluster and was first started before `since`."""
        at = self.world.since.get(name)
        return at is not None and at <= since and name not in self.world.absent

    def _away(self, name: str, other: str) -> bool:
        """Return True if the node `name` believes that the other one is down."""
        node = self.world.hosts[name].node
        return node is not None and not (
            node.view.is_healthy(other) or node.view.is_doubtful(other)
        )

    def lags(self, row: bytes) -> bool:
        """Return True if the row belongs to a key that was written during a partition, and its
        owners still differ.

        Faults prefer to damage such rows.
        """
        assert self._rest is not None
        found = self.registry.locate(row)
        known = found is not None and found.place[1].startswith(APART_KEYS)
        return known and bool(self._rest.unequal([row]))

    def settled(self) -> bool:
        """Return True if the cluster is at rest.

        No client is busy, and all nodes are up and see each other. No hints are left, all damage is
        repaired, and the owners of each key hold equal records.
        """
        registry = self.registry
        assert self._rest is not None
        if not self.clients.idle():
            return False
        if any(m.hints or m.rotten for m in registry.mirrors.values()):
            return False
        if not self._whole() or any(
            self._rest.lacking(name) for name in self.live.spoiled if name in registry.mirrors
        ):
            return False
        if self.rings.why_not_steady() or set(self.world.running()) != set(self.world.present()):
            return False
        return not self._unequal_now() and not self._keeps_for_dead_uploads()

    def _keeps_for_dead_uploads(self) -> bool:
        """Return True if a node has yet to notice that an upload has ended with its process."""
        hosts = self.world.hosts.values()
        return any(host.starts > (host.node is not None) for host in hosts) and any(
            host.node.records.uses.keeps_for_uploads for host in hosts if host.node is not None
        )

    def _unequal_now(self) -> list[bytes]:
        """Return the rows whose owners differ. Only rows that changed or differed since the last
        call are compared."""
        assert self._rest is not None
        rows = list(dict.fromkeys((*self._unequal, *self.registry.dirty)))
        self.registry.dirty.clear()
        self._unequal = dict.fromkeys(self._rest.unequal(rows))
        return list(self._unequal)

    def cut_off(self, away: Sequence[str]) -> None:
        """Check what the other nodes show while the nodes `away` are cut off.

        There must be no other fault. Virtual time passes.
        """
        rest, registry = self._rest, self.registry
        assert rest is not None
        if self.rings.why_not_steady():
            return
        self._wait(lambda: self._without(away), LOOK_S, WHOLE_S)
        if self._without(away):
            rows = dict.fromkeys(row for m in registry.mirrors.values() for row in m.records)
            PendingHintChecks(rest, ListingChecks(rest)).reachable(list(rows), away)

    def _without(self, away: Sequence[str]) -> bool:
        """Return True if all other nodes see each other and none of the nodes `away`."""
        names = self.world.present()
        others = [self.world.hosts[name].node for name in names if name not in away]
        return all(
            node is not None
            and node.view.joined
            and not node.node_state.refilling
            and all(node.view.is_healthy(name) == (name not in away) for name in names)
            for node in others
        )

    def settle(
        self,
        release: Callable[[], None] = lambda: None,
        rot: Callable[[], None] = lambda: None,
    ) -> None:
        """Wait until the cluster is at rest, and check it. Virtual time passes.

        At first, the disks of nodes that were cut off stand still, so that hints for them wait.
        `release` ends this after the checks that need waiting hints. `rot` is called last. It
        damages data that nobody reads, and the cluster must repair it.
        """
        assert self._rest is not None
        rest, repair = self._rest, RepairChecks(self._rest)
        if self.reads_mend:
            # Hints and anti-entropy would repair the keys before the reads could.
            repair.pause()
        self._wait(self._whole, SOON_S, WHOLE_S)
        if self._whole() and not self.rings.why_not_steady():
            returned, rows = PendingHintChecks(rest, ListingChecks(rest)), self._unequal_now()
            # A read repairs what it finds. If anti-entropy is to be tested, leave it some keys.
            returned.readable(rows if self.reads_mend else returned.hinted(rows))
        release()
        if self.reads_mend:
            if self._whole() and not self.rings.why_not_steady():
                repair.mended(self._unequal_now())
            repair.resume()
        self._wait(self.settled, STEP_S)
        rest.apart = self._clock_errors[1] - self._clock_errors[0] + STAMP_S
        if not self._whole():
            self.tally.broken(
                "I6", self._now(), "Some nodes are down, or other nodes believe that they are."
            )
        why = self.rings.why_not_steady()
        if why:
            self.tally.broken("I16", self._now(), f"The change of the ring does not end. {why}")
        rest.converged()
        ListingChecks(rest).listings(rest.read_all())
        BucketChecks(rest).last_changes()
        if self.settled():
            rot()
            self._wait(self.settled, STEP_S)
            rest.mended()
        ExactChecks(rest).check()
        VersionChecks(rest).check()
        if self.clients.readers:
            self._wait(self.settled, STEP_S)
            FeedChecks(rest).check(self.clients.readers)
        ExactChecks(rest).check_memo()

    def _wait(self, until: Callable[[], bool], step: float, most: float = SETTLE_S) -> None:
        end = self.world.schedule.now + most
        while not until() and self.world.schedule.now < end:
            self.world.run_for(step)

    def _whole(self) -> bool:
        """Return True if all nodes are up, see each other, and have recovered lost disks."""
        nodes = [self.world.hosts[name].node for name in self.world.present()]
        return self._well() and not any(n is not None and n.node_state.refilling for n in nodes)

    def _is_outdated(self, name: str, change: BucketChange) -> bool:
        """Return True if a node neither knows a change nor asks the others before it serves."""
        node = self.world.hosts[name].node
        if node is None or node.view.peers.unmet or node.view.gossip.is_mute:
            return False
        return node.buckets.get(change.bucket).is_there == change.deletes

    def _well(self, entry: str = "") -> bool:
        """Return True if all nodes are up and see each other.

        `entry` must see them too. It may have left the ring without having heard of that.
        """
        names = self.world.present()
        asked = dict.fromkeys([*names, entry] if entry else names)
        nodes = [self.world.hosts[name].node for name in asked]
        return all(
            node is not None
            and node.view.joined
            and all(node.view.is_healthy(name) for name in names)
            for node in nodes
        )

    def _now(self) -> float:
        return self.world.schedule.now - START_S

    def _calm_since(self) -> float | None:
        return getattr(self.world, "calm_since", None)

    def _look(self) -> None:
        """Update the data of checks that depend on time. This runs every `LOOK_S` seconds."""
        self.rings.look()
        self._trees.look()
        if self._rest is None or not self._whole():
            self.live.whole_since = None
        elif self.live.whole_since is None:
            self.live.whole_since = self.world.schedule.now
        if self._rest is None or not self._well():
            self.live.well_since = None
        elif self.live.well_since is None:
            self.live.well_since = self.world.schedule.now
        now = EPOCH_S + self.world.schedule.now - START_S
        wrong = [host.wall() - now for host in self.world.hosts.values()]
        self._clock_errors = (min(*wrong, *self._clock_errors), max(*wrong, *self._clock_errors))
        self.world.schedule.callLater(LOOK_S, self._look)


__all__ = ["INVARIANTS", "Description", "Oracle"]
