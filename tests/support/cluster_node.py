"""The nodes of `tests.support.cluster`: the real parts, with a disk in memory and direct links."""

from collections import deque
from collections.abc import Callable
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import attrs
import msgspec
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.api.model import Liveness
from dynamo.config import Config
from dynamo.config.first_start import Preparation
from dynamo.errors import PeerUnreachable
from dynamo.kernel.assembly.cluster import ClusterParts
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.gossip.swim.machine import SwimMachine
from dynamo.kernel.interfaces import MemberStatus, Replica
from dynamo.kernel.membership.directory_history import DirectoryHistory, read_history
from dynamo.kernel.metrics import CORRUPTION_KINDS
from dynamo.kernel.model.receipts import TransferReceipt
from dynamo.kernel.model.record import Record
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.storage.disk.chunk_notes import ChunkNotes
from dynamo.kernel.storage.disk.disk import Disk
from dynamo.kernel.storage.disk.health import DiskHealthTracker
from dynamo.kernel.storage.disk.preloader import Preloader
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.peer_messages import BucketList, BucketsReply
from dynamo.kernel.wire.protocol import SPEAKS, UNKNOWN
from dynamo.runtime.memory_budget import MemoryBudget
from sim.world.memory_engine import MemoryEngine
from sim.world.network import Machine
from sim.world.open_node import InspectableNode
from sim.world.reactor import Reactor
from tests.support.links import FarPeer
from tests.support.memory_chunks import MemoryChunks

if TYPE_CHECKING:
    from tests.support.cluster import TestCluster


@attrs.define(eq=False)
class Drive:
    """The data of a node, which it finds again after a restart, and the faults of its disk."""

    tables: Any = None
    chunks: dict[bytes, bytes] = attrs.field(factory=dict)
    notes: ChunkNotes | None = None
    """Set if the tables are on a disk of their own."""
    delay: float = 0.002
    """Seconds that each commit takes."""
    hangs: bool = False
    """True if commits do not end. They are kept in `waiting`."""
    fault: Exception | None = None
    """The error that every commit raises."""
    waiting: deque[Callable[[], None]] = attrs.field(factory=deque)

    def open(self, reactor: IReactorTime) -> Disk:
        """Return the disk for a process with this reactor."""
        return MemoryDisk(self, reactor)


class MemoryDisk:
    """An opened `Drive`. Its calls end with the reactor of their process."""

    def __init__(self, drive: Drive, reactor: IReactorTime) -> None:
        self._drive, self._reactor = drive, reactor
        self.engine = MemoryEngine(drive.tables)
        drive.tables = self.engine.tables
        self.chunks = MemoryChunks(self.run, stored=drive.chunks)
        self.chunks.notes = drive.notes
        self.preloader = Preloader(self.run, lambda: 0.0)
        self.health = DiskHealthTracker(reactor.seconds)

    def run[T](self, call: Callable[[], T]) -> Deferred[T]:
        done: Deferred[T] = Deferred()

        def now() -> None:
            if self._drive.hangs:
                self._drive.waiting.append(now)
                return
            try:
                if self._drive.fault is not None:
                    raise self._drive.fault
                result = call()
            except Exception:
                done.errback(Failure())
            else:
                done.callback(result)

        self._reactor.callLater(self._drive.delay, now)
        return done

    def check(self) -> Deferred[None]:
        return succeed(None)

    def stop_reading(self) -> Deferred[None]:
        return succeed(None)

    def stop(self) -> Deferred[None]:
        return succeed(None)


class ScriptedLayouts:
    """The layout service of a node without gossip. It knows the reports of all nodes at once."""

    def __init__(self, cluster: TestCluster, name: str) -> None:
        self._cluster, self._name = cluster, name
        self.stuck_at: int | None = None
        """The layout version that the node still uses, or None if it uses the newest."""
        self.said: list[int] = []
        """The layout versions that the node has reported as synced."""

    @property
    def acked_version(self) -> int:
        newest: int = self._cluster.nodes[self._name].view.layout.version
        return newest if self.stuck_at is None else self.stuck_at

    @property
    def min_layout(self) -> int:
        return min(self.acked_layout(name) for name in self._cluster.nodes)

    def acked_layout(self, name: str) -> int:
        version: int = self._cluster.nodes[name].view.layouts.acked_version
        return version

    def synced_layout(self, name: str) -> int:
        version: int = max(self._cluster.nodes[name].view.layouts.said, default=0)
        return version

    def is_awaited(self, name: str) -> bool:
        view = self._cluster.nodes[self._name].view
        return bool(view.is_healthy(name) or view.is_suspected(name))

    def report_synced(self, receipt: TransferReceipt) -> None:
        self.said.append(receipt.layout_version)

    def handlers(self) -> dict[Any, Any]:
        return {}


@attrs.define(eq=False)
class NoGossip:
    """The gossip of a node that has none, and the table of members that it would fill."""

    name: str = ""
    by_name: dict[str, Any] = attrs.field(factory=dict)
    revision: int = 0
    secrets: Any = None
    access: Any = None

    def update_description(self, **changes: Any) -> None: ...

    def handlers(self) -> dict[type, Any]:
        return {}

    def has_foreign_files(self, name: str) -> bool:
        return False

    def all_running(self, predicate: Any) -> bool:
        return True

    def hello_responses(self) -> list[Any]:
        return []

    def count_incoming_hints(self) -> dict[str, int]:
        return {}


@attrs.define(eq=False)
class ScriptedVersions:
    """The versions of the protocol without gossip. A member speaks the newest, unless a test puts
    an older one into `older`."""

    older: dict[str, int] = attrs.field(factory=dict)
    raised: int = 0
    met: tuple[int, ...] = ()

    def all_support(self, version: int) -> bool:
        return version <= self.raised or not self.members_before(version)

    def members_before(self, version: int) -> list[str]:
        return sorted(name for name, newest in self.older.items() if newest < version)

    def version_of(self, name: str) -> int:
        return self.older.get(name, SPEAKS[1])

    def is_refused(self, name: str) -> bool:
        return UNKNOWN < self.version_of(name) < max(SPEAKS[0], self.raised)

    async def raise_min_version(self, version: int) -> None:
        self.raised = max(self.raised, version)


class ScriptedView:
    """A `ClusterView` without gossip. Tests set the ring and the state of the other nodes."""

    def __init__(
        self, cluster: TestCluster, name: str, transfers: MemoryBudget, identity: Any
    ) -> None:
        self._cluster = cluster
        self._identity = identity
        self.name, self.transfers = name, transfers
        self.ring = cluster.ring
        self.second_ring: Ring | None = None
        self.layout = Layout()
        self.layouts = ScriptedLayouts(cluster, name)
        self.gossip = self.peers = self.merger = self.meetings = NoGossip()
        self.readiness = self
        self.protocol = ScriptedVersions()
        self.revision = 0
        self.joined = True
        self.layout_host = SimpleNamespace(left_ring=Deferred(), process_shortfall_reason=str)
        self.believed: dict[str, Liveness] = {}
        self.knows_hints = True
        self.reminded: list[str] = []
        self.has_slept = self.is_asked_early = False
        self.watchers: list[Callable[[str, Liveness], None]] = []
        self.far_peers: dict[str, Replica] = {}

    @property
    def history(self) -> DirectoryHistory:
        return read_history(self._identity, is_reset=False, was_evicted=False)

    def not_joined_reason(self) -> str:
        return "" if self.joined else "Waiting for the seeds."

    def is_healthy(self, name: str) -> bool:
        return self.believed.get(name, "alive") == "alive"

    def is_suspected(self, name: str) -> bool:
        return self.believed.get(name, "alive") == "suspect"

    may_respond = is_suspected

    def downtime_s(self, name: str) -> float:
        return 0.0

    async def refresh(self) -> None: ...

    def replica(self, name: str) -> Replica:
        here = self._cluster.nodes[self.name]
        if name == self.name:
            return here.local
        if name not in self.far_peers:
            self.far_peers[name] = FarPeer(here, name, self._cluster.address(name))
        return self.far_peers[name]

    def members(self) -> list[MemberStatus]:
        return [self._status(name) for name in self._cluster.names]

    def hint_holders(self) -> tuple[str, ...]:
        """Return the healthy nodes that hold hints for this one, as gossip would report them."""
        nodes = self._cluster.nodes
        return tuple(
            other
            for other in sorted(nodes)
            if self.knows_hints
            and other != self.name
            and self.is_healthy(other)
            and nodes[other].records.hints.counts.get(self.name)
        )

    def check_stale(self) -> bool:
        return self.has_slept

    check_missed_writes = check_missed_metadata = check_stale

    def silence_grace_s(self) -> float:
        return 0.0

    def may_be_read_early(self) -> bool:
        return self.is_asked_early

    async def catch_up(self) -> None:
        """Take over the buckets that the healthy nodes know."""
        for name in self._cluster.names:
            if name != self.name and self.is_healthy(name):
                try:
                    reply = await self.replica(name).call(BucketList(""))
                except PeerUnreachable:
                    continue
                assert isinstance(reply, BucketsReply)
                await self._cluster.nodes[self.name].buckets.merge(reply.buckets)

    async def require_metadata(self, *, needs_tcp: bool = False) -> None:
        await self.catch_up()

    def report_request(self, name: str, ok: bool, address: str = "") -> None: ...

    def blocker(self, name: str) -> str:
        return ""

    @property
    def min_layout(self) -> int:
        return self.layouts.min_layout

    def origin(self) -> MessageOrigin:
        return self._cluster.nodes[self.name].identity.origin(self.layouts.acked_version)

    def fence(self) -> MessageOrigin | None:
        identity = self._cluster.nodes[self.name].identity
        return self.origin() if identity.has_own_incarnation else None

    def record_origin(self, origin: MessageOrigin) -> None: ...

    def send_reminder(self, name: str) -> Deferred[None]:
        self.reminded.append(name)
        return succeed(None)

    def watch_members(self, changed: Callable[[str, Liveness], None]) -> None:
        self.watchers.append(changed)

    def watch_ring(self, changed: Callable[[], None]) -> None: ...

    def _status(self, name: str) -> MemberStatus:
        return MemberStatus(
            name=name,
            api="",
            cluster="",
            zone="",
            weight=1.0,
            liveness=self.believed.get(name, "alive"),
            role="active",
            incarnation=0,
            objects=0,
            bytes=0,
            hints=0,
        )


class LinkedCluster(ClusterParts):
    """The cluster of a `TestNode`. It has direct links to its peers, and gossip only if wanted."""

    def __init__(self, node: TestNode, *arguments: Any) -> None:
        self._node, self.speaks = node, node.speaks
        super().__init__(*arguments)

    def _build_view(self) -> Any:
        node = self._node
        if not node.cluster.gossips:
            return ScriptedView(node.cluster, node.name, self.memory.transfers, self.identity)
        view: Any = super()._build_view()
        view.dial = partial(FarPeer, node)
        view.dial_anonymously = partial(FarPeer, node, "")
        return view


class TestNode(InspectableNode):
    """A process of a `TestCluster`.

    Its background tasks only do something when a test calls their `step`, unless the whole service
    was started.
    """

    __test__ = False
    name: str
    engine: MemoryEngine
    chunks: MemoryChunks
    view: Any
    """A `Membership` if the cluster gossips, else a `ScriptedView`."""

    def __init__(
        self,
        cluster: TestCluster,
        name: str,
        machine: Machine,
        drive: Drive,
        config: Config,
        speaks: tuple[int, int] | None = None,
    ) -> None:
        self.cluster, self.name, self.machine, self.drive = cluster, name, machine, drive
        self.alive, self.mute = True, False
        """`mute` is true if the node does not answer requests of other nodes."""
        self.syncs = self.refills = True
        self.reactor = Reactor(machine)
        self._speaks, self.speaks = speaks, speaks or SPEAKS
        rng = Random(cluster.rng.random())
        env = Environment(
            reactor=self.reactor,
            rng=rng,
            random_bytes=rng.randbytes,
            wall_clock=cluster.wall,
            open_disk=partial(drive.open, self.reactor),
        )
        super().__init__(Preparation(config), env)
        self.pauses = env.pauses
        """Tests of pauses have to start it."""

    def build(self, make_cluster: Any = None) -> None:
        super().build(partial(LinkedCluster, self))
        if self.cluster.gossips and self._speaks is not None:
            self.view.handshakes.local_info = self.with_release(self.identity.info())
        tasks, parts = self.background, self.kernel.replica
        self.hinted_handoff, self.cleanup = tasks.hinted_handoff, tasks.cleanup
        self.disk_recovery, self.transfer = tasks.disk_recovery, tasks.transfer
        self.repair, self.census = tasks.anti_entropy, tasks.index_maintenance
        self.tombstone_collector = tasks.tombstone_collector
        self.read_dependencies, self.keeper = parts.read_dependencies, parts.tree_responder
        self.in_flight, self.refilling = self.records.in_flight, self.kernel.cluster.refilling
        if not self.cluster.gossips:
            # Gossip would give the node its actor and its incarnation.
            self.node_state.actor = self.node_state.actor or self.name
            self.node_state.incarnation += 1

    def report_transfers(self) -> None:
        """Report all transfers of data as complete, because there is no data.

        Tests set `syncs` or `refills` to False to let a ring change or a disk recovery wait.
        """
        if self.refills and self.node_state.is_refilling and self.view.joined:
            self.node_state.end_refill().addErrback(lambda f: None)
        if self.syncs:
            self.view.layouts.report_synced(TransferReceipt(self.view.layout.version))
        self.reactor.callLater(0.1, self.report_transfers)

    def with_release(self, info: NodeInfo) -> NodeInfo:
        """Return a description of this node with the release that it plays."""
        if self._speaks is None:
            return info
        version = f"0.{self._speaks[1]}"
        return msgspec.structs.replace(info, version=version)

    # The end of the process.

    def kill(self) -> None:
        """End the process without a message to the others."""
        self.alive = False
        self.reactor.end()
        self.machine.end_process()

    def stop(self) -> Deferred[None]:
        """Stop the process as SIGTERM does. It stays in the ring."""
        return self.view.gossip_host.announce_stop().addCallback(lambda _: self.kill())

    # The other members, as this node sees them.

    @property
    def swim(self) -> SwimMachine:
        return self.view.gossip.swim

    def liveness(self) -> dict[str, str]:
        """Return what this node believes of the others."""
        return {m.name: m.liveness for m in self.view.members() if m.name != self.name}

    def happened(self, event: str) -> list[str]:
        """Return the members for which this node has recorded such an event."""
        return [e.member for e in self.view.gossip_host.events if e.event == event]

    def ring(self) -> set[str]:
        return {member.name for member in self.view.ring.members}

    # The data on its disk.

    @property
    def actor(self) -> str:
        return self.node_state.actor

    @property
    def corrupt(self) -> list[str]:
        """The kinds of all corrupt data that this process has found, in alphabetical order."""
        count = self.metrics.count_corrupt
        return [kind for kind in sorted(CORRUPTION_KINDS) for _ in range(count(kind))]

    def held(self, key: str, bucket: str = "b") -> Record:
        """Return the record of a key on this node, with the hints it holds."""
        return self.records.read(self.buckets.get(bucket).bucket_id, key.encode())

    def owned(self, key: str, bucket: str = "b") -> Record:
        """Return the record of a key on this node, without the hints it holds."""
        return self.records.read_owned_and_fallback(
            self.buckets.get(bucket).bucket_id, key.encode()
        )[0]

    def damage(self, key: str, table: str = "records", at: int = -1, bucket: str = "b") -> None:
        """Flip a bit in the stored row of a key."""
        rows_of = self.engine.tables[table]
        row = row_keys.row_key(self.buckets.get(bucket).bucket_id, key.encode())
        rotten = bytearray(rows_of.values[row])
        rotten[at] ^= 4
        rows_of.set(row, bytes(rotten))

    def rot(self, digest: bytes, at: int = 0) -> None:
        """Flip a bit in a stored chunk."""
        rotten = bytearray(self.chunks.stored[digest])
        rotten[at] ^= 4
        self.chunks.stored[digest] = bytes(rotten)
