"""Clusters in one process: the real nodes, on simulated links, disks and clocks.

    cluster = TestCluster(3)
    cluster.cut("n3")
    cluster.put("n1", "key", b"body")
    assert cluster.bodies("n2", "key") == [b"body"]

The nodes of a `TestCluster` know each other from the start. Tests say which of them are up
(`believe`), and run their background tasks step by step. The nodes of a `GossipCluster` find that
out themselves. `tests.support.s3.S3Cluster` also opens their ports and runs everything.

Time only passes in calls such as `run` and `pass_time`, and jumps from one scheduled call to the
next.
"""

from collections.abc import Callable, Coroutine, Iterable
from functools import cache
from random import Random
from typing import Any
from unittest.mock import patch

from blake3 import blake3
from msgspec.structs import replace
from prometheus_client import disable_created_metrics
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from dynamo.api.model import Liveness
from dynamo.config import Config, build
from dynamo.errors import BadRequest
from dynamo.kernel.coordinator.quorum_options import Defaults
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload
from dynamo.kernel.gossip.swim.member import Liveness as SwimLiveness
from dynamo.kernel.hosts import host_of, member_name, process_index_of
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.repair.tombstone_collector import TombstoneCollector
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from sim.world.network import Link as Path
from sim.world.network import Network
from sim.world.reactor import Reactor
from sim.world.schedule import VirtualTimeScheduler, WallClock
from sim.world.trace import TraceRecorder
from tests.support.cluster_node import Drive, TestNode
from tests.support.links import Link

# These series hold the real time. Their varying length would shift the virtual time of a response.
disable_created_metrics()

API_PORT, S3_PORT, CLUSTER_PORT = 8001, 9001, 7000
SCRUB_BYTES_PER_S = 1024 * 1024
SCRUB_INTERVAL_S = 3600.0
CALLS_MAX = 10_000
"""Most calls that may run at one moment. If there are more, time would never go on."""
LOOK_S = 0.001
"""Shortest time between two looks of `TestCluster.until`, in seconds."""
ASLEEP_S = 60.0
"""How long a node sleeps after `TestCluster.put_to_sleep`, in seconds."""


@cache
def ring_of(names: tuple[str, ...], partitions: int, copies: int) -> Ring:
    """Return a ring of these members."""
    return Ring([RingMember(name) for name in names], partitions, copies)


SECRET: dict[str, Any] = {"cluster": {"secret": "known to all members of the cluster"}}
"""Settings of nodes that trust each other. Without a secret, nodes check hearsay more often."""


class Body:
    """A request body. If `breaks_at` is given, the client disconnects after so many bytes."""

    def __init__(
        self, data: bytes, *, breaks_at: int | None = None, announced: bool = True
    ) -> None:
        self._data = data
        self._at = 0
        self._breaks_at = breaks_at
        self.length = len(data) if announced else None

    async def read(self, size: int) -> bytes:
        end = self._at + size
        if self._breaks_at is not None and end > self._breaks_at:
            raise BadRequest("incomplete_body", "The client went away.")
        piece = self._data[self._at : end]
        self._at += len(piece)
        return piece


def body_of(size: int) -> bytes:
    """Return bytes whose chunks all differ."""
    return blake3(b"body").digest(length=size)


class TestCluster:
    """Nodes named n1, n2, ... and the bucket "b", which all of them know.

    `n` is the number of copies, and `properties` are those of the bucket. With `processes`, each
    host has so many members: n1, n1/2 and so on.
    """

    __test__ = False
    gossips = False
    """True if the nodes find each other by gossip."""
    processes = 1
    """The setting `node.processes` of nodes that start."""

    def __init__(
        self,
        size: int = 3,
        *,
        n: int = 3,
        seed: int = 0,
        partitions: int = 64,
        processes: int = 1,
        **properties: Any,
    ) -> None:
        names = [member_name(f"n{i}", k) for i in range(1, size + 1) for k in range(processes)]
        self.processes = processes
        self._set_up(seed, partitions, n, names)
        self.ring = ring_of(tuple(names), partitions, n)
        for name in self.names:
            self.start(name)
        made = Bucket("b").create(1, 1, BucketProperties(**properties))
        for node in self.nodes.values():
            self.wait(node.buckets.merge([made]))

    def _set_up(self, seed: int, partitions: int, n: int, names: Iterable[str] = ()) -> None:
        self.partitions, self.defaults = partitions, Defaults(n=n)
        self.schedule = VirtualTimeScheduler()
        self.rng = Random(seed)
        trace = TraceRecorder(self.schedule.seconds, None, on=False)
        self.network = Network(self.schedule, Random(seed), trace)
        self.clock = Reactor(self.network.add_machine("tests", "10.0.1.1"))
        """A clock that goes on when nodes are killed."""
        self.wall = WallClock(self.schedule)
        self.names = list(names)
        """The names of the nodes that know each other without gossip."""
        self.nodes: dict[str, TestNode] = {}
        self.hosts: dict[str, TestNode] = {}
        """The nodes by address, also those that were killed."""
        self.sent: list[tuple[str, str, object]] = []
        """All requests between nodes in order, as (sender, receiver, request)."""
        self._links: dict[tuple[str, str], Link] = {}
        self._cut: list[Path] = []
        self._link_delay_s = 0.0002 if self.gossips else 0.001
        """The delay of new links, and the longest random delay that is added."""

    # Nodes.

    def start(
        self,
        name: str,
        *seeds: str,
        address: str = "",
        drive: Drive | None = None,
        wipe: bool = False,
        speaks: tuple[int, int] | None = None,
        **settings: Any,
    ) -> TestNode:
        """Start the node `name`, such as "n7", with these nodes as seeds.

        If it runs already, it is killed first. It gets the disk it had before, unless `drive` or
        `wipe` is given. `speaks` are the versions of the protocol that its release knows.
        `settings` are added to its configuration, by section.
        """
        before = self.nodes.get(name)
        if before is not None and before.alive and not address:
            before.kill()
        if drive is None:
            drive = before.drive if before is not None and not wipe else Drive()
        address = address or self.address(name)
        ip = address.partition(":")[0]
        machine = self.network.machines.get(ip) or self.network.add_machine(name, ip)
        config = self._config(name, address, seeds, settings)
        node = TestNode(self, name, machine, drive, config, speaks)
        self.nodes[name] = self.hosts[address] = node
        self._launch(node)
        return node

    def _launch(self, node: TestNode) -> None:
        node.build()

    def address(self, name: str) -> str:
        return f"10.{process_index_of(name)}.0.{int(host_of(name)[1:])}:{CLUSTER_PORT}"

    def _config(
        self, name: str, address: str, seeds: tuple[str, ...], settings: dict[str, Any]
    ) -> Config:
        ip = address.partition(":")[0]
        sections: dict[str, Any] = {
            "node": {"name": host_of(name), "data_dir": "/disk", "processes": self.processes},
            "listen": {
                "api": f"{ip}:{API_PORT}",
                "s3": f"{ip}:{S3_PORT}",
                "cluster": address,
            },
            "cluster": {
                "name": "test",
                "partitions": self.partitions,
                "seeds": [self.address(seed) for seed in seeds],
            },
            "replication": {"n": self.defaults.n},
            "repair": {
                "scrub_bytes_per_second": SCRUB_BYTES_PER_S,
                "scrub_interval": SCRUB_INTERVAL_S,
            },
        }
        for section, given in settings.items():
            is_section = isinstance(given, dict)
            sections[section] = {**sections.get(section, {}), **given} if is_section else given
        config = build({"access": "open", **sections})
        return (
            replace(config, node=replace(config.node, name=name))
            if process_index_of(name)
            else config
        )

    def restart(self, name: str) -> TestNode:
        """Kill a process and start a new one on its disk. Uncommitted writes are lost."""
        before = self.nodes[name].view
        view = self.start(name).view
        view.believed = dict(before.believed)
        view.layout, view.second_ring = before.layout, before.second_ring
        return self.nodes[name]

    def wipe(self, name: str) -> TestNode:
        """Restart a node with an empty disk. It knows that it lost its data, and all buckets."""
        old = self.nodes[name]
        node = self.start(name, wipe=True)
        node.view.believed = dict(old.view.believed)
        self.wait(node.node_state.save(f"{old.actor}~2", f"test/{self.partitions}", refill=True))
        self.wait(node.buckets.merge(old.buckets.scan(old.buckets.engine.view())))
        return node

    # Time.

    def wall_ms(self) -> int:
        return int(self.wall() * 1000)

    def run[T](self, work: Coroutine[Any, Any, T], seconds: float = 60.0) -> T:
        """Run a coroutine to its end in virtual time, and return its result."""
        return self.wait(Deferred.fromCoroutine(work), seconds)

    def wait[T](self, done: Deferred[T], seconds: float = 60.0) -> T:
        """Let time pass until a Deferred fires, and return its result."""
        outcome: list[Any] = []
        done.addBoth(outcome.append)
        assert self._run_while(lambda: not outcome, seconds), f"not done within {seconds:g} s"
        if isinstance(outcome[0], Failure):
            outcome[0].raiseException()
        return outcome[0]

    def begin[T](self, work: Coroutine[Any, Any, T]) -> Deferred[T]:
        """Start a coroutine. No time passes."""
        return Deferred.fromCoroutine(work)

    def pass_time(self, seconds: float) -> None:
        self.schedule.run_until(self.schedule.now + seconds)

    def until(self, done: Callable[[], bool], what: str, seconds: float = 60.0) -> float:
        """Let time pass until `done()` is true, and return the seconds that took.

        `what` names the expected event in the error text if it does not happen in time.
        """
        began = look_at = self.schedule.now

        def is_waiting() -> bool:
            nonlocal look_at
            if self.schedule.now < look_at:
                return True
            look_at = self.schedule.now + LOOK_S
            return not done()

        happened = self._run_while(is_waiting, seconds) or done()
        assert happened, f"{what}: not within {seconds:g} s; {self._describe()}"
        return self.schedule.now - began

    def _run_while(self, wanted: Callable[[], bool], seconds: float) -> bool:
        """Let time pass while `wanted()` is true, and return False after so many seconds."""
        schedule = self.schedule
        moment, turn = schedule.now, schedule.turn

        def is_wanted() -> bool:
            nonlocal moment, turn
            if schedule.now > moment:
                moment, turn = schedule.now, schedule.turn
            assert schedule.turn - turn < CALLS_MAX, "time stands still: each call makes new ones"
            return wanted()

        return schedule.run_while(is_wanted, schedule.now + seconds)

    def _describe(self) -> str:
        return f"running: {[node.name for node in self.up]}"

    @property
    def up(self) -> list[TestNode]:
        """The running nodes."""
        return [node for node in self.nodes.values() if node.alive]

    # The ring.

    def found(self, *names: str) -> None:
        """Found the ring with these members. The other nodes are not in it."""
        self.adopt_layout(Layout().bootstrap([RingMember(name) for name in names], 1))

    def change(self, *names: str, removed: str = "") -> None:
        """Begin a change to a ring of these members. All nodes learn the new layout at once.

        `removed` is a member that is gone for good.
        """
        changed = self.find_layout().change([RingMember(name) for name in names], removed)
        assert changed is not None
        self.adopt_layout(changed)

    def switch(self) -> None:
        """Let reads use the pending ring."""
        self.adopt_layout(self.find_layout().switch_reads())

    def end(self) -> None:
        """End the ring change, and drop the old ring."""
        self.adopt_layout(self.find_layout().finish())

    def find_layout(self) -> Layout:
        return next(iter(self.nodes.values())).view.layout

    def adopt_layout(self, layout: Layout) -> None:
        partitions, copies = self.ring.partitions, self.ring.copies
        self.ring = Ring(layout.members, partitions, copies)
        second_ring = (
            Ring(layout.second_members, partitions, copies) if layout.second_members else None
        )
        for node in self.nodes.values():
            view = node.view
            view.layout, view.ring, view.second_ring = layout, self.ring, second_ring
            view.revision += 1

    # Faults.

    def link(self, here: str, there: str) -> Link:
        """Return the link for the requests of one node to another."""
        found = self._links.get((here, there))
        if found is None:
            found = self._links[here, there] = Link(self._link_delay_s)
        return found

    def draw_delay(self, link: Link) -> float:
        """Draw the seconds that a message takes."""
        return link.delay + self.rng.random() * link.jitter

    def around(self, name: str) -> list[Link]:
        """Return every link from and to a node."""
        others = [other for other in self.names if other != name]
        return [self.link(name, o) for o in others] + [self.link(o, name) for o in others]

    def cut(self, name: str, *, known: bool = True) -> None:
        """Cut all links from and to a node. If `known` is true, the others hold it dead."""
        for link in self.around(name):
            link.down = True
        if known:
            self.believe(name, "dead")

    def apart(self, *group: str) -> None:
        """Cut all links between this group and the other nodes, also those for gossip."""
        self.heal()
        inside = [node.machine.ip for node in self.hosts.values() if node.name in group]
        others = [node.machine.ip for node in self.hosts.values() if node.name not in group]
        self._cut = self.network.paths(inside, others) + self.network.paths(others, inside)
        for path in self._cut:
            path.cut = True

    def are_apart(self, here: TestNode, there: TestNode) -> bool:
        """Return True if no message gets from one node to another."""
        return self.network.path(here.machine.ip, there.machine.ip).cut

    def heal(self, *names: str) -> None:
        """Repair the links of these nodes, or all links. The others then hold the nodes alive."""
        for path in self._cut:
            path.cut = False
        for name in names or self.names:
            for link in self.around(name):
                link.down = link.hang = link.deaf = False
            self.believe(name, "alive")

    def believe(self, name: str, liveness: Liveness) -> None:
        """Set what all other nodes believe of this one."""
        for other in self.names:
            if other != name:
                self.told(other, name, liveness)

    def told(self, who: str, name: str, liveness: Liveness) -> None:
        """Set what one node believes of another."""
        view = self.nodes[who].view
        view.believed[name] = liveness
        view.revision += 1

    # Work.

    def ranking(self, key: str, bucket: str = "b") -> tuple[str, ...]:
        bucket_id = next(iter(self.nodes.values())).buckets.get(bucket).bucket_id
        return self.ring.ranking(self.ring.partition(bucket_id, key.encode()))

    def put(self, at: str, key: str, body: bytes = b"x", **more: Any) -> Any:
        return self.run(self.put_later(at, key, body, **more))

    def put_later(self, at: str, key: str, body: bytes = b"x", **more: Any) -> Any:
        options = RequestOptions(**more.pop("options", {}))
        upload = Upload(**{"body": Body(body), **more.pop("upload", {})})
        return self.nodes[at].coordinator.put(PutRequest("b", key, upload, options=options, **more))

    def put_without(
        self, missing: str | tuple[str, ...], at: str, key: str, body: bytes = b"x", **more: Any
    ) -> None:
        """Cut off one or more nodes, write a key, and wait until hints for them are stored."""
        for name in (missing,) if isinstance(missing, str) else missing:
            self.cut(name)
        self.put(at, key, body, **more)
        self.pass_time(2)

    def delete(self, at: str, key: str, **more: Any) -> Any:
        options = RequestOptions(**more.pop("options", {}))
        return self.run(self.nodes[at].coordinator.delete("b", key, options=options, **more))

    def get(self, at: str, key: str, **options: Any) -> Any:
        return self.run(self.nodes[at].coordinator.get("b", key, options=RequestOptions(**options)))

    def bodies(self, at: str, key: str, **options: Any) -> list[bytes]:
        """Read a key through the node `at`. Return the bodies of its siblings, newest first."""
        found = self.get(at, key, **options)
        return [self._body(at, found, shown) for shown in found.record.siblings()]

    def live(self, at: str, key: str, **options: Any) -> Any:
        return self.get(at, key, **options).record.siblings()

    def stream(self, at: str, key: str, version: int = 0, **options: Any) -> bytes:
        found = self.get(at, key, **options)
        return self._body(at, found, found.record.siblings()[version])

    def _body(self, at: str, found: Any, shown: Any) -> bytes:
        async def read() -> bytes:
            pieces = self.nodes[at].coordinator.stream(found, shown, 0, shown.size)
            return b"".join([piece async for piece in pieces])

        return self.run(read())

    def hand_off(self) -> None:
        """Run the hinted handoff of all nodes until none makes progress."""
        for _ in range(1000):
            steps = [
                self.run(node.hinted_handoff.step()) for node in self.nodes.values() if node.alive
            ]
            if not any(steps):
                return
        raise AssertionError("handoff does not come to an end")

    def mend(self, *names: str) -> None:
        """Run the corruption repair of these nodes, or of all, until none makes progress."""
        for _ in range(1000):
            steps = [
                self.run(self.nodes[name].background.corruption_repair.step())
                for name in names or self.names
                if self.nodes[name].alive
            ]
            if not any(steps):
                return
        raise AssertionError("mending does not come to an end")

    def scrub(self, name: str, passes: int = 1) -> None:
        """Scrub a node's disk this many times, and repair what is found."""
        scrub = self.nodes[name].background.scrub
        goal = scrub.passes + passes
        for _ in range(100_000):
            if scrub.passes >= goal:
                return
            more = self.run(scrub.step())
            self.mend(name)
            self.pass_time(0.1 if more else 60.0)
        raise AssertionError("no pass comes to an end")

    def compare_all(self) -> None:
        """Run anti-entropy until all owners that reach each other hold the same."""
        up = [node for node in self.nodes.values() if node.alive]
        for node in up:
            while self.run(node.census.step()):
                pass
            for peer in self.names:
                node.repair.member_appeared(peer)
        for _ in range(1000):
            busy = [self.run(node.repair.step()) for node in up]
            if not any(busy):
                if not any(node.repair.pending_sync_count for node in up):
                    return
                self.pass_time(1.0)
        raise AssertionError("anti-entropy does not come to an end")

    def spread(self) -> None:
        """Bring the files of a bucket to the owners that it got by a change of its copies."""
        self.compare_all()
        for node in self.nodes.values():
            self.run(node.read_dependencies.new_owners.settle())

    def put_to_sleep(self, name: str) -> None:
        """Delay everything that the others send to a node by a minute, as if the node were paused.

        Gossip suspects the node after a while.
        """
        for other in self.names:
            if other != name:
                self.link(other, name).delay = ASLEEP_S
                self.schedule.callLater(1.7, self.told, other, name, "suspect")

    def wake(self, name: str) -> None:
        """Let a node carry out everything that was sent to it while it slept."""
        for other in self.names:
            self.link(other, name).delay = 0.001
        self.believe(name, "alive")
        self.pass_time(ASLEEP_S + 5)

    def purge_once(self, node) -> bool:
        """Run one step of a node's tombstone collector, without its batching delay."""
        with patch.object(TombstoneCollector, "is_hurried", lambda _: True):
            return self.run(node.tombstone_collector.step())

    def reap(self) -> int:
        """Purge tombstones on all nodes until no more can go. Return how many are left."""
        up = [node for node in self.nodes.values() if node.alive]
        for _ in range(100):
            busy = [self.purge_once(node) for node in up]
            if not any(busy):
                return sum(node.tombstone_collector.pending() for node in up)
        raise AssertionError("reaping does not come to an end")

    def hints(self) -> dict[str, dict[str, int]]:
        """Return the number of hints by holder and target. Nodes without hints are left out."""
        counts = {name: node.records.hints.counts for name, node in self.nodes.items()}
        return {name: dict(kept) for name, kept in counts.items() if kept}


class GossipCluster(TestCluster):
    """A cluster whose nodes find each other by gossip and agree on the ring.

    It begins without nodes. If `serves` is true, the nodes run as in production: they open their
    ports and run their background tasks. Otherwise they have no data, and all transfers of data end
    at once.
    """

    gossips = True

    def __init__(self, seed: int = 0, *, partitions: int = 8, serves: bool = False) -> None:
        self._set_up(seed, partitions, n=3)
        self._serves = serves

    def form(self, *names: str, **more: Any) -> list[TestNode]:
        """Start these nodes, and wait until they have formed a cluster."""
        nodes = [self.start(name, *names[:1], **more) for name in names]
        self.until(self.whole, "the cluster has formed")
        self.pass_time(0.1)
        return nodes

    def _launch(self, node: TestNode) -> None:
        if self._serves:
            node.startService()
        else:
            node.build()
            node.kernel.join()
            node.report_transfers()

    def _describe(self) -> str:
        return f"{[(n.name, n.liveness(), n.view.not_joined_reason()) for n in self.up]}"

    def whole(self) -> bool:
        """Return True if all running nodes serve, use one ring, and know which nodes are up."""
        names = {node.name for node in self.up}
        return all(
            node.view.joined
            and node.swim.joined
            and {n for n in self.nodes if node.view.is_healthy(n)} == names
            and {n for n, word in node.liveness().items() if word == "alive"} | {node.name} == names
            and node.view.ring.version == self.up[0].view.ring.version
            and names <= node.ring()
            for node in self.up
        )

    def records(self) -> list[list[tuple[str, int, SwimLiveness, str]]]:
        """Return the member records of each running node."""
        return [
            sorted((m.name, m.incarnation, m.liveness, m.address) for m in node.swim.members())
            for node in self.up
        ]
