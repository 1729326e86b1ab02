"""`NodeInfo`: the state that a node reports to its peers in a `hello` response."""

import msgspec

from dynamo.api.model import DiskSpace, Progress
from dynamo.errors import PeerProtocolError
from dynamo.kernel.events import NoticeReport
from dynamo.kernel.ring.layout.data_requirements import TransferReport
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.speed import SpeedReport
from dynamo.kernel.wire.standing import Standing, Testimony
from dynamo.kernel.wire.traffic import TrafficReport


class SilentSeed(msgspec.Struct, frozen=True):
    """A seed that has not answered a node without a store."""

    seed: str
    """As it is configured."""

    addresses: tuple[str, ...]
    """Those at which nobody has answered. A name that does not resolve is its own address."""


class NodeInfo(msgspec.Struct, frozen=True):
    """The JSON body of `GET /peer/hello`.

    Members must agree on `cluster_name` and `partitions`, and share a protocol version (`speaks`).
    """

    name: str
    cluster_name: str
    partitions: int
    zone: str
    weight: float
    api: str
    """Client API address."""

    cluster: str
    """Inter-node address."""

    actor: str
    """The node's vector clock actor id. Empty until it first joins a cluster."""

    boot: str
    """Random id of the process."""

    joined: bool
    """True if the node has ever joined a cluster."""

    actors: dict[str, str]
    """Last known actor of each member."""

    hints: dict[str, int]
    """Number of hints that the node keeps for each member."""

    buckets: str
    """Digest of all bucket states."""

    objects: int

    bytes: int

    format: int = 1
    """The minimum protocol version of the cluster, which the other members adopt."""

    seen: dict[str, tuple[MessageOrigin, ...]] = {}
    """The highest commits that the node saw from other members
    (`dynamo.kernel.wire.commit_watermarks`)."""

    refill: Progress | None = None
    """Progress of recovering lost data, None if nothing was lost."""

    layout: int = 0
    """Version of the layout that the node uses."""

    birth: int = 0
    """The lineage id chosen at bootstrap, which distinguishes separately created clusters."""

    moved: TransferReport = TransferReport()
    """Progress of copying data that the node will own after a ring change."""

    happened: tuple[NoticeReport, ...] = ()
    """Recent events that only this node could observe, oldest first."""

    uptime: float = 0.0
    """Age of the process in seconds."""

    time: float = 0.0
    """Wall clock of the node, in seconds since the epoch. 0 if unknown."""

    copies: int = 0
    """The node's setting `replication.n`, 0 if unknown."""

    version: str = ""
    """The release that the node runs, "" if unknown."""

    started: float = 0.0
    """Start of the process by the node's wall clock, in seconds since the epoch. 0 if unknown."""

    disk: DiskSpace | None = None
    traffic: TrafficReport | None = None
    s3: str = ""
    """S3 API address, or "" if S3 is disabled."""

    speaks: tuple[int, int] = (1, 1)
    """The oldest and newest protocol version that the node supports."""

    flooded: bool = False
    """True if more datagrams arrive at the node than it can read."""

    met: tuple[int, ...] = ()
    """The versions up to `UNVERSIONED` that this cluster has ever run."""

    disks: tuple[HostDisk, ...] = ()
    """The host's disks. Set only on its primary member."""

    speed: SpeedReport = SpeedReport()

    standing: Standing | None = None

    testimony: Testimony = Testimony()
    """What this process has heard from the requesting member."""

    outdated: str = ""
    """Why the node does not serve, and what to do, if its data directory is outdated."""

    opened: tuple[str, int] = ("", 0)
    """The process that used the data directory before this one, and the commit that it left."""

    lost: tuple[str, int] | None = None
    """The same of a later state that peers have seen, if the directory was rolled back."""

    is_held: bool = False
    """True while a relocated directory waits (`dynamo.kernel.membership.relocation`)."""

    is_merge_unverified: bool = False
    """True while the owners may lack files that the node has brought from another cluster."""

    refused: tuple[str, ...] = ()
    """The addresses of the nodes that it has met, and whose stores collide with its own."""

    is_join_only: bool = False
    """The node's setting `cluster.join_only`, unless it remembers a store. Others may then found a
    cluster without it."""

    is_compacting: bool = False
    """True while the node compacts its database, or asks whether it may."""

    silent_seeds: tuple[SilentSeed, ...] = ()
    """The seeds for which the node waits before it founds a cluster."""

    requester_seeds: tuple[str, ...] = ()
    """Those of its seeds at which the requesting member has answered, while it has no cluster."""

    def has_foreign_files(self, lineage: int) -> bool:
        """Return True if the node may have files that have never reached this cluster's owners."""
        is_foreign = self.standing is not None and self.standing.lineage not in (0, lineage)
        return (is_foreign or self.is_merge_unverified) and bool(self.objects or self.bytes)


_hello_decoder = msgspec.json.Decoder(NodeInfo)


def encode_hello(hello: NodeInfo) -> bytes:
    return msgspec.json.encode(hello)


def decode_hello(data: bytes) -> NodeInfo:
    """Decode a `hello` response. Raises `PeerProtocolError` if it is invalid."""
    try:
        return _hello_decoder.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise PeerProtocolError(
            "peer", f"sent invalid information about itself: {error}"
        ) from error
