"""The identity of a node as it states it to others.

Gossip starts with a `MemberRecord`. Every request to a peer carries a `MessageOrigin`. A peer that
asks for more gets a `NodeInfo`.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import attrs
from twisted.internet.defer import Deferred

from dynamo import __version__
from dynamo.kernel.events import NoticeReport
from dynamo.kernel.gossip.swim.member import SPEAKS_TLS, MemberRecord, Role
from dynamo.kernel.membership.protocol_versions import ProtocolVersions
from dynamo.kernel.model.actors import random_epoch
from dynamo.kernel.ring.layout.data_requirements import TransferReport
from dynamo.kernel.ring.recovery import Progress, RecoveryProgress
from dynamo.kernel.settings import Settings
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.state.layout_store import LayoutStore
from dynamo.kernel.storage.state.node_state import BucketTable, NodeState
from dynamo.kernel.wire.commit_watermarks import CommitWatermarks, MessageOrigin
from dynamo.kernel.wire.node_info import DiskSpace, NodeInfo
from dynamo.kernel.wire.protocol import encode_version
from dynamo.kernel.wire.traffic import TrafficReport
from dynamo.log import make_logger

log = make_logger()


@attrs.define(eq=False)
class NodeIdentity:
    """The parts of a node that know something about it, and the messages made from them."""

    config: Settings
    node_state: NodeState
    layout_store: LayoutStore
    buckets: BucketTable
    records: RecordStore

    refilling: RecoveryProgress
    """The part of a lost disk that the node has recovered from the other owners."""

    sightings: CommitWatermarks
    """The latest commit that this node has seen of each member's disk."""

    directory: int
    """A random number that identifies this data directory."""

    boot: str
    """A random text that identifies this run of the process."""

    seconds: Callable[[], float]
    """A monotonic clock."""

    rng: Random

    wall_clock: Callable[[], float]
    """Return seconds since the epoch."""

    traffic: Callable[[], TrafficReport]
    """Return the recent requests of clients."""

    disk_space: Callable[[], DiskSpace | None]
    protocol: ProtocolVersions

    _acked_layout: Callable[[], int] = attrs.field(default=lambda: 0, init=False)
    _transfer_report: Callable[[], TransferReport] = attrs.field(default=TransferReport, init=False)
    _reports: Callable[[], tuple[NoticeReport, ...]] = attrs.field(default=tuple, init=False)
    _is_flooded: Callable[[], bool] = attrs.field(default=lambda: False, init=False)
    _describe: Callable[..., None] | None = attrs.field(default=None, init=False)
    _messages: int = 0

    _loaded: int = attrs.field(init=False)
    """The incarnation that was on disk when the process started."""

    _began: float = attrs.field(init=False)

    _started: float = attrs.field(init=False)
    """The time of the start by the wall clock. It stays the same if that clock is set later."""

    def __attrs_post_init__(self) -> None:
        self._loaded = self.node_state.incarnation
        self._began, self._started = self.seconds(), self.wall_clock()

    def connect(
        self,
        *,
        acked_layout: Callable[[], int],
        transfer_report: Callable[[], TransferReport],
        notices: Callable[[], tuple[NoticeReport, ...]],
        is_flooded: Callable[[], bool],
        describe: Callable[..., None],
    ) -> None:
        """Connect the parts that were built after this one, because they need it themselves.

        `acked_layout()` returns the newest layout version that every request in progress here uses.
        `transfer_report()` returns how far this node is with copying the data that it will own.
        `notices()` returns what happened here and others cannot know.
        `is_flooded()` returns True if more datagrams arrive than this node can read.
        `describe(**changes)` changes this node's `MemberRecord`, and spreads it by gossip.
        """
        self._acked_layout, self._transfer_report = acked_layout, transfer_report
        self._describe, self._reports = describe, notices
        self._is_flooded = is_flooded

    def member(self) -> MemberRecord:
        """Return the record with which this node begins to gossip."""
        config, layout = self.config, self.layout_store.layout
        serves = self.node_state.actor and layout.in_ring(config.node.name)
        return MemberRecord(
            name=config.node.name,
            identity=self.directory,
            address=str(config.advertise.cluster),
            incarnation=self.node_state.incarnation,
            role=Role.ACTIVE if serves else Role.JOINING,
            api=str(config.advertise.api),
            zone=config.node.zone,
            weight=config.node.weight,
            layout=layout.version,
            meta=self._meta(),
        )

    def origin(self) -> MessageOrigin:
        """Return the sender's part of the next message. Each call gives it a new number."""
        self._messages += 1
        return MessageOrigin(
            self.config.node.name,
            self.directory,
            self.boot,
            self.records.engine.number(),
            self.node_state.incarnation,
            self._messages,
            self._acked_layout(),
        )

    def fence(self) -> MessageOrigin | None:
        """Return the next message's origin as a fence: peers can refuse all earlier requests.

        Return None until this run has claimed an incarnation. Before that, its messages look like
        those of the last run (`dynamo.kernel.quorum.barriers`).
        """
        return self.origin() if self.node_state.incarnation > self._loaded else None

    def start_actor_epoch(self, sure: bool) -> Deferred[None]:
        """Start an actor epoch with a random number, so that no dot is used twice.

        If `sure`, the disk was certainly rolled back to an earlier state. Then the node also
        recovers the lost data from other owners. It records that it may have forgotten promises
        about the next layout. The Deferred fires when the epoch is on disk.
        """
        actor_epoch = random_epoch(self.rng)
        if sure:
            self.layout_store.forget().addErrback(
                lambda f: log.error(
                    "This node may have forgotten votes on the layout, and cannot store that: {f}",
                    f=f.value,
                )
            )
        # The incarnation was rolled back too, so peers would refuse requests that carry it as too
        # old. A change of the member record makes gossip claim a higher one.
        begun = self.node_state.start_actor_epoch(actor_epoch, refill=sure)
        describe = self._describe
        assert describe is not None, "the disk can only be known to be old after the first gossip"
        return begun.addCallback(lambda _: describe(meta=self._meta() + b"%d" % actor_epoch))

    def _meta(self) -> bytes:
        """Return the beginning of the metadata in this node's member record."""
        tls = SPEAKS_TLS if self.config.cluster.secrets else b""
        return tls + encode_version(self.protocol.release[1])

    def info(self, asker: str = "") -> NodeInfo:
        """Return the full description of this node.

        If a member asks, `asker` is its name. The description then leaves out what this node knows
        of other members. Every member asks every other, so the answers must stay small.
        """
        config, node_state = self.config, self.node_state
        actors, seen = node_state.actors, self.sightings.by_name
        about = [asker] if asker else sorted({*actors, *seen})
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
            actors={name: actors[name] for name in about if name in actors},
            hints=dict(self.records.hints.counts),
            buckets=self.buckets.digest(),
            objects=objects,
            bytes=size,
            seen={name: self.sightings.seen_of(name) for name in about if name in seen},
            refill=self._refill(),
            layout=self.layout_store.layout.version,
            birth=self.layout_store.layout.birth,
            moved=self._transfer_report(),
            happened=self._reports(),
            uptime=round(self.seconds() - self._began, 3),
            time=self.wall_clock(),
            copies=config.replication.n,
            version=__version__,
            started=self._started,
            disk=self.disk_space(),
            traffic=self.traffic(),
            s3=str(config.advertise.s3) if config.listen.s3 else "",
            speaks=self.protocol.speaks,
            met=self.protocol.met,
            flooded=self._is_flooded(),
            format=self.protocol.oldest,
        )

    def _refill(self) -> Progress | None:
        if not self.node_state.refilling:
            return None
        return self.refilling.progress(self.seconds())
