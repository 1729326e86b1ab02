"""The information that a node advertises about itself.

It gossips a `MemberRecord`, attaches a `MessageOrigin` to every peer request, and returns a
`NodeInfo` in handshakes.
"""

from collections.abc import Callable

import attrs

from dynamo import __version__
from dynamo.kernel.gossip.swim.member import SPEAKS_TLS, MemberRecord, Role
from dynamo.kernel.hosts import is_first
from dynamo.kernel.journal import EventJournal
from dynamo.kernel.membership.protocol_versions import ProtocolVersionTracker
from dynamo.kernel.metrics import Metrics
from dynamo.kernel.ring.layout.host_disks import HostDiskList
from dynamo.kernel.ring.recovery import PartitionPullTracker
from dynamo.kernel.settings import Settings
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.disk.health import DiskHealthTracker
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.state.layout_store import LayoutStore
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.storage.state.standing_store import PurgeStandingStore
from dynamo.kernel.wire.commit_watermarks import CommitWatermarkTracker, MessageOrigin
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.protocol import encode_version
from dynamo.kernel.wire.speed import SpeedReport
from dynamo.kernel.wire.traffic import TrafficReport
from dynamo.runtime.node_reactor import INodeReactor


@attrs.define(eq=False, repr=False)
class NodeIdentity:
    """Builds this node's gossip record, message headers and `NodeInfo` from its components."""

    config: Settings
    node_state: NodeState
    layout_store: LayoutStore
    standing: PurgeStandingStore
    buckets: BucketTable
    records: RecordStore

    refilling: PartitionPullTracker
    """Progress of rebuilding a lost disk from the other replicas."""

    sightings: CommitWatermarkTracker
    """The latest commit that this node has seen of each member's disk."""

    directory: int
    """A random number that identifies this data directory."""

    boot: str
    """A random id that changes on every process start."""

    clock: INodeReactor
    wall_clock: Callable[[], float]

    metrics: Metrics
    journal: EventJournal
    disk_health: DiskHealthTracker
    disks: HostDiskList
    protocol: ProtocolVersionTracker

    speed: SpeedReport = attrs.field(factory=SpeedReport, init=False)
    """Process and disk latency, updated by `dynamo.ops.speed`."""

    opened: tuple[str, int] = attrs.field(init=False)
    """See `NodeInfo.opened`."""

    lost: tuple[str, int] | None = attrs.field(default=None, init=False)
    """See `NodeInfo.lost`. The rollback detector sets it."""

    _message_count: int = 0

    _stored_incarnation: int = attrs.field(init=False)
    """The incarnation that was on disk when the process started."""

    _started_at: float = attrs.field(init=False)

    _wall_started_at: float = attrs.field(init=False)
    """Wall clock time at startup, unaffected by later clock adjustments."""

    def __attrs_post_init__(self) -> None:
        self._stored_incarnation = self.node_state.incarnation
        self.opened = (self.node_state.previous_boot, self.records.engine.commit_number())
        self.node_state.boot = self.boot
        self.node_state.store_epoch = self.node_state.store_epoch or self.boot
        self._started_at = self.clock.seconds()
        self._wall_started_at = self.wall_clock()

    def member(self) -> MemberRecord:
        """Return the record with which this node begins to gossip."""
        config = self.config
        layout = self.layout_store.layout
        is_serving = self.node_state.actor and layout.in_ring(config.node.name)
        return MemberRecord(
            name=config.node.name,
            identity=self.directory,
            address=str(config.advertise.cluster),
            incarnation=self.node_state.incarnation,
            role=Role.ACTIVE if is_serving else Role.JOINING,
            api=str(config.advertise.api),
            zone=config.node.zone,
            weight=config.node.weight,
            layout=layout.version,
            meta=self.meta(),
            lineage=layout.lineage,
        )

    def origin(self, acked_layout: int) -> MessageOrigin:
        """Return the sender header for the next message, with a new sequence number."""
        self._message_count += 1
        return MessageOrigin(
            self.config.node.name,
            self.directory,
            self.boot,
            self.records.engine.commit_number(),
            self.node_state.incarnation,
            self._message_count,
            acked_layout,
            self.standing.current,
            self.records.has_sole_tombstones,
        )

    @property
    def has_own_incarnation(self) -> bool:
        """True once this process has claimed an incarnation, which distinguishes its messages from
        the previous process's (`dynamo.kernel.replica.fences`)."""
        return self.node_state.incarnation > self._stored_incarnation

    def traffic(self) -> TrafficReport:
        return self.metrics.traffic(self.clock.seconds())

    def meta(self) -> bytes:
        """Return the TLS and protocol version flags for this node's gossip record."""
        tls = SPEAKS_TLS if self.config.cluster.secrets else b""
        return tls + encode_version(self.protocol.release[1])

    def info(self, requester: str = "") -> NodeInfo:
        """Return this node's `NodeInfo`. `Membership.handle_hello` completes it for peers.

        With a `requester`, per-member fields cover only that member, to keep the response small.
        """
        config = self.config
        node_state = self.node_state
        actors = node_state.actors
        watermarks = self.sightings.by_name
        names = [requester] if requester else sorted({*actors, *watermarks})
        objects, size = self.records.totals()
        return NodeInfo(
            name=config.node.name,
            cluster_name=config.cluster.name,
            partitions=config.cluster.partitions,
            zone=config.node.zone,
            weight=config.node.weight,
            api=str(config.advertise.api),
            cluster=str(config.advertise.cluster),
            actor=node_state.actor,
            boot=self.boot,
            joined=bool(node_state.actor),
            actors={name: actors[name] for name in names if name in actors},
            hints=dict(self.records.hints.counts),
            buckets=self.buckets.digest(),
            objects=objects,
            bytes=size,
            seen={name: self.sightings.watermarks_of(name) for name in names if name in watermarks},
            refill=self.refilling.progress(self.clock.seconds())
            if node_state.is_refilling
            else None,
            layout=self.layout_store.layout.version,
            birth=self.layout_store.layout.birth,
            happened=self.journal.reports(),
            uptime=round(self.clock.seconds() - self._started_at, 3),
            time=self.wall_clock(),
            copies=config.replication.n,
            version=__version__,
            started=self._wall_started_at,
            disk=self.disk_health.space_with_growth_rate(),
            traffic=self.traffic(),
            speed=self.speed,
            s3=str(config.advertise.s3) if config.listen.s3 else "",
            speaks=self.protocol.speaks,
            met=self.protocol.met,
            format=self.protocol.cluster_minimum,
            disks=self.disks.entries if is_first(config.node.name) else (),
            standing=self.standing.current,
            is_join_only=config.cluster.join_only and config.earlier_store is None,
            is_compacting=self.disk_health.compaction == "active",
            opened=self.opened,
            lost=self.lost,
        )
