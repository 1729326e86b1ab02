"""Information that a node gives about itself to other nodes."""

from __future__ import annotations

import msgspec

from dynamo.errors import PeerBroke
from dynamo.kernel.events import NoticeReport
from dynamo.kernel.ring.layout.data_requirements import TransferReport
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.kernel.ring.recovery import Progress
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.protocol import FORWARDED_WRITES, RESERVED_DOTS
from dynamo.kernel.wire.speed import SpeedReport
from dynamo.kernel.wire.traffic import TrafficReport


class DiskSpace(msgspec.Struct, frozen=True, omit_defaults=True):
    """The space on the file system that has a node's data, in bytes."""

    size: int

    free: int
    """The space that the node can still use."""

    id: str = ""
    """It is equal for nodes on the same file system of the same machine. Empty if not known."""

    bytes_per_day: int | None = None
    """The pace at which the disk fills (`dynamo.ops.capacity.rules`). None if not known."""

    inodes: int = 0
    inodes_free: int = 0
    """Each chunk takes one inode. Both are 0 if the file system has no such limit."""


class NodeInfo(msgspec.Struct, frozen=True):
    """The body of `GET /peer/hello`, in JSON.

    Members of one cluster must agree on `cluster_name` and `partitions`, and their ranges `speaks`
    must have a version in common.
    """

    name: str
    cluster_name: str
    partitions: int
    zone: str
    weight: float
    api: str
    """Address for clients."""

    cluster: str
    """Address for other nodes."""

    actor: str
    """The actor under which the node writes. Empty until it has one."""

    boot: str
    """Random id of the process."""

    joined: bool
    """True if the node has an actor. It gets one when it first joins a cluster."""

    actors: dict[str, str]
    """Last known actor of each member."""

    hints: dict[str, int]
    """Number of hints that the node keeps for each member."""

    buckets: str
    """Digest of all bucket states."""

    objects: int
    """Number of objects on the node."""

    bytes: int
    """Their size in bytes."""

    format: int = 1
    """The oldest version of the protocol that the node accepts of members. The first release
    refuses a member with another number than 1."""

    seen: dict[str, tuple[MessageOrigin, ...]] = {}
    """The highest commits that the node saw from other members
    (`dynamo.kernel.wire.commit_watermarks`)."""

    refill: Progress | None = None
    """Progress of recovering lost data, None if nothing was lost."""

    layout: int = 0
    """Version of the layout that the node uses."""

    birth: int = 0
    """Birth of the same layout."""

    moved: TransferReport = TransferReport()
    """Progress of copying data that the node will own after a ring change."""

    happened: tuple[NoticeReport, ...] = ()
    """Recent events of the node that others cannot know, the latest last."""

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
    """Address for clients that speak S3, "" if the node does not serve them."""

    speaks: tuple[int, int] = (1, 1)
    """The oldest and the newest version of the protocol that the node speaks."""

    flooded: bool = False
    """True if more datagrams arrive at the node than it can read."""

    met: tuple[int, ...] = ()
    """The versions of the releases before 0.2.0 that members of this cluster have run."""

    disks: tuple[HostDisk, ...] = ()
    """The disks of the host, if this is its first member."""

    speed: SpeedReport = SpeedReport()

    @property
    def versions(self) -> tuple[int, int]:
        """The true value of `speaks`. Both releases before 0.2.0 claim version 1, but only the
        second one names its release."""
        if self.speaks == (FORWARDED_WRITES, FORWARDED_WRITES) and self.version:
            return FORWARDED_WRITES, RESERVED_DOTS
        return self.speaks


_hello = msgspec.json.Decoder(NodeInfo)


def encode_hello(hello: NodeInfo) -> bytes:
    """Return the information as JSON, which can also be read with curl."""
    return msgspec.json.encode(hello)


def decode_hello(data: bytes) -> NodeInfo:
    """Return the information in a response body. Raises `PeerBroke` if the body is not valid."""
    try:
        return _hello.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise PeerBroke("peer", f"sent invalid information about itself: {error}") from error
