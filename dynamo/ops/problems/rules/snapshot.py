"""Snapshots of a node's state and of its neighbours, and the parts of a problem.

`dynamo.ops.problems.rules.cluster_rules` finds the problems in a snapshot.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import attrs
import msgspec

from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.kernel.storage.disk.quarantined_data import SetAside
from dynamo.kernel.wire.speed import SpeedReport

Severity = Literal["note", "warn", "bad"]
"""`bad` means that a file cannot be read or written, or may be lost."""

WORSE_FORMS: Mapping[str, frozenset[str]] = {
    "copies_missing": frozenset(("partitions_unreadable", "quorum_lost")),
    "partitions_unreadable": frozenset(("quorum_lost",)),
    "disk_fills": frozenset(("disk_full",)),
    "process_away": frozenset(("node_away",)),
    "disk_away": frozenset(("node_away",)),
}
"""The codes of the problems that take the place of a problem when it gets worse."""

CertificateUse = Literal["clients", "other nodes"]
"""The side that a certificate of a node is for."""


class Remedy(msgspec.Struct, frozen=True):
    """A way to solve a problem."""

    text: str
    command: str = ""
    """A line for a shell, "" if there is none."""


class Problem(msgspec.Struct, frozen=True):
    """A problem of a node, its cluster or one of its tasks."""

    code: str
    """A stable name that clients can rely on."""

    severity: Severity
    about: str
    """Name of the node, task, zone or target that has the problem."""

    says: str
    """Description of the problem."""

    means: str
    """Consequences for files and clients."""

    do: tuple[Remedy, ...] = ()
    """Ways to solve the problem."""

    stops: bool = False
    """True if the node is not ready for clients because of this."""


Found = tuple[Problem, float]
"""A problem, and the time when it began, in seconds since the epoch."""


@attrs.frozen
class Partitions:
    """Numbers of partitions, by how many of their copies can be reached."""

    whole: int = 0
    """Partitions with all copies."""

    short: int = 0
    """Partitions with too few copies, which can still be read."""

    unreadable: int = 0
    """Partitions with too few copies to be read."""

    unknown: int = 0
    """Partitions whose replicas or fragments have not been verified."""


@attrs.frozen(kw_only=True)
class Neighbour:
    """Another member as this node sees it."""

    name: str
    liveness: str = "alive"
    away_s: float = 0.0
    """Seconds since this node last believed it to be up. 0 if it is up."""

    kept: int = 0
    """Number of hints that other nodes keep for it."""

    keepers: tuple[str, ...] = ()
    """Nodes that keep these hints."""

    mismatch: str = ""
    """The reason why it cannot be in one cluster with this node, or "" if it can."""

    clock_ahead_s: float = 0.0
    """Seconds by which its clock is ahead of this node's clock."""

    refilling: int = 0
    """Partitions that it has not recovered since it lost its disk."""

    zone: str = ""
    died_s: float | None = None
    """Seconds since this node saw it die, None if it did not."""

    undelivered: int = 0
    """Number of hints on this node that should have reached it long ago, because it is up."""

    udp_blocked: bool = False
    """True if it has long answered over TCP only, and no flood of datagrams explains that."""

    address: str = ""
    """Its address for other nodes."""

    tcp_blocked: bool = False
    """True if it sends gossip, but its TCP port does not answer this node."""

    is_of_other_family: bool = False
    """True if only one of its address and this node's port is IPv6."""

    is_removed: bool = False
    """True if an operator has begun to remove it."""

    speed: SpeedReport = attrs.field(factory=SpeedReport)
    round_trip_s: float | None = None
    """Seconds that it has lately needed to answer this node, at least. None if not known."""

    takes_connections: bool = False
    """True if it is silent, although it has taken a new connection. So its process exists."""

    @property
    def is_running(self) -> bool:
        """True if it is believed to be up."""
        return not self.away_s and self.liveness in ("alive", "suspect")


@attrs.frozen(kw_only=True)
class DiskState:
    """The disk that holds the data directory."""

    where: str = ""
    """Path of the data directory."""

    is_listed: bool = False
    """True if its node lists disks, so that it is only one of them, or has none of the files."""

    faults: tuple[str, ...] = ()
    """Descriptions of what fails now."""

    silent_s: float = 0.0
    """Age of the oldest unanswered request to the disk, in seconds."""

    reserve: int = 0
    """The free bytes that only deletes may use."""

    full: bool = False
    full_in_s: float | None = None
    """Expected time until the disk is full, in seconds. None if it does not fill up."""

    pace_known_s: float = 0.0
    """The length of time from which `full_in_s` is predicted."""

    size: int = 0
    """Bytes of the disk without the node's reserve, 0 if it is not known."""

    free: int = 0
    """Bytes that new copies can take."""

    inodes: int = 0
    inodes_free: int = 0
    """Both are 0 if the file system does not limit the number of files."""

    stored: int = 0
    """Bytes of this node's copies."""

    restored: int = 0
    """Number of times that folders were missing and were made again."""

    damaged: int = 0
    """Number of corrupt copies that are not replaced yet."""

    set_aside: SetAside = attrs.field(factory=SetAside)

    limit: str = ""
    """A sentence if the store cannot grow although the disk has room."""


@attrs.frozen(kw_only=True)
class Snapshot:
    """The state of a node and its neighbours at one moment. A node is a host."""

    name: str
    process: int = 0
    """The number of the process that looks, from 1 on. 0 if the node has no other one."""

    api: str = ""
    """Address for clients."""

    has_tls: bool = False
    """True if clients have to use TLS."""

    joined: bool = True
    why_not_joined: str = ""
    mismatch: bool = False
    """True if this node cannot join because its configuration differs from the members'."""

    role: str = "active"
    """Role of this node in the ring."""

    copies: int = 1
    """Number of copies that files have by default."""

    needed: int = 1
    """Number of replicas that must answer by default."""

    members: int = 1
    """Number of nodes in the ring."""

    alive: int = 1
    """Number of nodes that are up."""

    silent: tuple[str, ...] = ()
    """Nodes of the ring of which no process is healthy now."""

    silent_processes: tuple[str, ...] = ()
    """Processes of the other nodes of the ring, and of this one, that are not healthy now."""

    unused_processes: str = ""
    """The reason why the ring has fewer processes of this node than it runs, or ""."""

    disks: Mapping[str, HostDisk] = attrs.field(factory=dict)
    """The disks that the nodes list which are up, by the names of their members."""

    process_room: tuple[int, ...] = ()
    """If this node lists no disks, the bytes of disk that each of its processes has."""

    has_unavailable_data: bool = False
    """True if the last survey of redundancy has found data that cannot be read."""

    partitions: Partitions = attrs.field(factory=Partitions)
    neighbours: tuple[Neighbour, ...] = ()
    disk: DiskState = attrs.field(factory=DiskState)
    speed: SpeedReport = attrs.field(factory=SpeedReport)
    slow: tuple[str, ...] = ()
    """Nodes that are slow, perhaps this one too. `explain_by_speed` finds them."""

    paused: tuple[str, ...] = ()
    """Names of paused background tasks."""

    change_waits: tuple[str, ...] = ()
    """Sentences that say what a ring change waits for."""

    change_needs: tuple[str, ...] = ()
    """Members that are down or hindered, and without which a ring change cannot go on."""

    address: str = ""
    """This node's address for other nodes."""

    unreached_by: tuple[str, ...] = ()
    """Members that say that they cannot reach this node's TCP port."""

    copies_least: int = 0
    """The lowest number of copies that a bucket has, 0 if there is no bucket."""

    copies_most: int = 0
    """The highest such number."""

    releases: Mapping[str, tuple[str, ...]] = attrs.field(factory=dict)
    """The nodes that run each release, if they have differed for over a day. "" is an old release
    that does not tell its name."""

    crowded: Mapping[str, int] = attrs.field(factory=dict)
    """Names of files with many concurrent versions, and how many they have."""

    late_scrub_age_s: float = 0.0
    """Seconds since the last complete scrub pass if the scrub is late, otherwise 0."""

    tombstones: int = 0
    """Number of tombstones that were not purged yet."""

    tombstones_wait: str = ""
    """Reason why tombstones cannot be purged yet."""

    flooded_at: str = ""
    """Address at which more datagrams arrive than this node can read, "" if there is none."""

    open_at: str = ""
    """Address at which strangers can reach this node without a secret, "" if there is none."""

    open_to_clients: bool = False
    """True if other machines can use this node without an access key, and nobody decided that."""

    certificates_end_s: Mapping[CertificateUse, float] = attrs.field(factory=dict)
    """Seconds for which each certificate of the node is still valid."""

    log_fault: str = ""
    """The reason why the log cannot be written, or "" if it can."""

    @property
    def part(self) -> str:
        """The node's name, with the process that looks if it has several."""
        return f"{self.name} (process {self.process})" if self.process else self.name

    @property
    def node(self) -> str:
        """The node as `dynamo --node` takes it."""
        return f"https://{self.api}" if self.has_tls else self.api

    def ask(self, path: str, options: str = "") -> str:
        """Return the command that sends a request to this node."""
        if self.has_tls:
            options += ' --cacert ca.pem -H "Authorization: Bearer $DYNAMO_ADMIN_TOKEN"'
        return f"curl{options} http{'s' * self.has_tls}://{self.api}{path}"
