"""The input (`HealthSnapshot`) and output (`Problem`) of the problem rules."""

from collections.abc import Mapping
from enum import IntEnum
from typing import Literal

import attrs
import msgspec

from dynamo.api.problems import Remedy, Severity
from dynamo.api.redundancy import Partitions
from dynamo.kernel.redundancy.rules.availability import ClusterAvailability
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.kernel.storage.disk.quarantined_data import QuarantinedData
from dynamo.kernel.wire.speed import SpeedReport

WORSE_FORMS: Mapping[str, frozenset[str]] = {
    "copies_missing": frozenset(("partitions_unreadable", "quorum_lost")),
    "buckets_unavailable": frozenset(("partitions_unreadable", "quorum_lost")),
    "partitions_unreadable": frozenset(("quorum_lost",)),
    "quorum_lost": frozenset(("address_lost",)),
    "disk_fills": frozenset(("disk_full",)),
    "metadata_fills": frozenset(("disk_full",)),
    "process_away": frozenset(("node_away",)),
    "disk_away": frozenset(("node_away",)),
}
"""Maps a problem code to the codes that supersede it when the problem escalates."""

CertificateUse = Literal["clients", "other nodes"]
"""Who a node presents a certificate to."""


class ServiceLevel(IntEnum):
    """What a process can do for clients. Each level includes those below it."""

    NONE = 0
    READS = 1
    """Its disk is read-only."""
    DELETES = 2
    """Its disk is full."""
    WRITES = 3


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
    """True if the problem fails readiness (`ops.health.readiness`). `SelfCheck` lists its rules."""

    size_bytes: int = 0
    """This node's share of a size that the cluster's verdict adds up."""


TimedProblem = tuple[Problem, float]
"""A problem, and the time when it began, in seconds since the epoch."""


@attrs.frozen(kw_only=True)
class PeerSnapshot:
    """Another member as this node sees it."""

    name: str
    liveness: str = "alive"
    downtime_s: float = 0.0
    """How long the member has been down, or 0 if it is up."""

    hint_count: int = 0
    """The number of hints stored for the member."""

    hint_holders: tuple[str, ...] = ()
    """The nodes that hold hints for the member."""

    mismatch: str = ""
    """Why the member's configuration is incompatible with this node's, or ""."""

    clock_ahead_s: float = 0.0
    """The member's clock offset relative to this node."""

    refilling: int = 0
    """The partitions remaining in the member's disk recovery."""

    zone: str = ""
    died_s: float | None = None
    """Seconds since this node saw the member fail, or None."""

    undelivered: int = 0
    """The number of overdue hints on this node for a member that is up."""

    udp_blocked: bool = False
    """True if the member is persistently reachable over TCP only, without a UDP flood."""

    address: str = ""
    """The member's cluster address."""

    tcp_blocked: bool = False
    """True if the member's gossip arrives but its TCP port is unreachable."""

    is_unresolved: bool = False
    """True if the member is not healthy, and the last lookup of its host name failed."""

    has_answered: bool = True
    """True if the member has answered at its address since this process started."""

    is_of_other_family: bool = False
    """True if the member and this node use different IP address families."""

    is_removed: bool = False
    """True if the member is being removed from the ring."""

    speed: SpeedReport = attrs.field(factory=SpeedReport)
    round_trip_s: float | None = None
    """The member's minimum recent round-trip time, or None if unknown."""

    accepts_connections: bool = False
    """True if the member accepts connections but does not respond, so its process exists."""

    @property
    def is_running(self) -> bool:
        return not self.downtime_s and self.liveness in ("alive", "suspect")


HolderKind = Literal[
    "files",
    "old_versions",
    "locked",
    "uploads",
    "bucket",
    "deleted_bucket",
    "set_aside",
    "unowned",
    "foreign",
]
"""What can take up space on a disk.

`bucket` is a bucket that has yet to be split into the first four kinds. `unowned` is the rest of
the node's data, such as hints, and `foreign` is the rest of the file system.
"""


@attrs.frozen
class SpaceHolder:
    """Something that takes up space on a disk."""

    kind: HolderKind
    size: int
    bucket: str = ""
    generation: int = 0
    """The id of a deleted bucket."""

    is_versioned: bool = False
    copies: int = 0
    """The bucket's replication factor."""


@attrs.frozen
class SpaceUsage:
    """What takes up a disk."""

    holders: tuple[SpaceHolder, ...] = ()
    """The largest first."""

    foreign_inodes: int = 0
    """The used inodes that are not the node's."""


@attrs.frozen(kw_only=True)
class MetadataDiskState:
    """The disk that holds the database. The fields are those of `DiskState`."""

    path: str
    size: int
    free: int
    stored: int
    is_full: bool


@attrs.frozen(kw_only=True)
class DiskState:
    """The disk that holds the chunks."""

    metadata: MetadataDiskState | None = None
    """Set if the database is on another disk."""

    path: str = ""
    """Path of the data directory."""

    is_listed: bool = False
    """True if the node has a disk list, so this disk holds only some of its files, or none."""

    stores_files: bool = True
    """False for a data directory that is not in the node's disk list."""

    faults: tuple[str, ...] = ()
    is_read_only: bool = False
    """True if all `faults` come from writes."""

    error_numbers: frozenset[int] = frozenset()
    """The `errno` values that have caused `faults`."""

    silent_s: float = 0.0
    """Age of the oldest unanswered request to the disk, in seconds."""

    reserve: int = 0
    """The free bytes that only deletes may use."""

    full: bool = False
    full_in_s: float | None = None
    """Expected time until the disk is full, in seconds. None if it does not fill up."""

    growth_history_s: float = 0.0
    """The length of the history behind the `full_in_s` forecast."""

    size: int = 0
    """The disk size minus the reserve, or 0 if unknown."""

    free: int = 0
    """The bytes available for new replicas."""

    inodes: int = 0
    inodes_free: int = 0
    """The number of free inodes, or 0 if the file system has no inode limit."""

    lacks_inodes: bool = False
    """True if the free inodes will run out before the free bytes."""

    is_over_quota: bool = False
    """True if the file system refuses writes although it has free space and inodes."""

    is_reserve_low: bool = False
    """True if less than half of the `reserve` is left."""

    stored: int = 0
    """The total size of this node's replicas."""

    restored: int = 0
    """How often missing directories were recreated."""

    damaged: int = 0
    """The number of corrupt replicas awaiting repair."""

    set_aside: QuarantinedData = attrs.field(factory=QuarantinedData)

    limit: str = ""
    """Why the store cannot grow despite free disk space, or ""."""


@attrs.frozen(kw_only=True, repr=False)
class HealthSnapshot:
    """The state of a node (host) and its peers at one point in time."""

    name: str
    process: int = 0
    """The 1-based number of this process, or 0 on a single-process node."""

    api: str = ""
    """Address for clients."""

    has_tls: bool = False

    joined: bool = True
    not_joined_reason: str = ""
    mismatch: bool = False
    """True if this node cannot join because its configuration differs from the members'."""

    directory_fault: Literal["", "outdated", "replaced"] = ""
    """What is wrong with this node's data directory. `not_joined_reason` then has the remedy."""
    collisions: tuple[Problem, ...] = ()
    """The collisions with other stores that keep this node from serving."""

    role: str = "active"

    copies: int = 1
    """The default replication factor."""

    needed: int = 1
    """The default quorum size."""

    members: int = 1
    """Number of nodes in the ring."""

    alive: int = 1
    """Number of nodes that are up."""

    silent: tuple[str, ...] = ()
    """Ring nodes without any healthy process."""

    silent_processes: tuple[str, ...] = ()
    """The unhealthy processes of partially healthy nodes, including this node."""

    outdated: tuple[str, ...] = ()
    """The other nodes that are up, but have a process with an outdated data directory."""

    incompatible: tuple[str, ...] = ()
    """The other nodes that are up, but share no protocol version with this one."""

    rejecting: tuple[str, ...] = ()
    """The other nodes that count as down, but are running with another secret."""

    locked_out_by: tuple[str, ...] = ()
    """If it is this node's secret that is wrong, the nodes or seeds that reject it."""

    rejecting_seeds: tuple[str, ...] = ()
    """If this node is a cluster by itself, its seeds that are running with another secret."""

    has_own_ca: bool = False
    """True if `cluster.tls.cert` is set."""

    unproven: tuple[str, ...] = ()
    """The nodes and addresses whose certificate is trusted, but whose secret differs."""

    expired: tuple[str, ...] = ()
    """The nodes and addresses whose certificate was rejected as expired, also this node."""

    has_lost_address: bool = False
    """True if this machine lacks the advertised cluster address, and is not reached there."""

    unused_processes: str = ""
    """Why some of this node's processes are not in the ring, or ""."""

    disks: Mapping[str, HostDisk] = attrs.field(factory=dict)
    """The listed disks of live nodes, by member name."""

    rebuilt: frozenset[str] = frozenset()
    """The evicted members whose data has been rebuilt."""

    process_capacities: tuple[int, ...] = ()
    """The disk capacity of each process, if this node has no disk list."""

    has_unavailable_data: bool = False
    """True if the last survey of redundancy has found data without a readable replica."""

    has_failing_disks: bool = False
    availability: ClusterAvailability = attrs.field(factory=ClusterAvailability)
    serves_s3: bool = False

    partitions: Partitions = attrs.field(factory=Partitions)
    peers: tuple[PeerSnapshot, ...] = ()
    disk: DiskState = attrs.field(factory=DiskState)
    space_usage: SpaceUsage = attrs.field(factory=SpaceUsage)
    """Measured only while the disk is low on space."""

    hint_targets: tuple[str, ...] = ()
    """The nodes for which this process holds hints."""

    zone: str = ""
    zone_count: int = 1

    speed: SpeedReport = attrs.field(factory=SpeedReport)
    slow: tuple[str, ...] = ()
    """Slow nodes, possibly including this one. Set by `extract_slowness_problems`."""

    paused: tuple[str, ...] = ()
    """Names of paused background tasks."""

    stalled: Mapping[str, str] = attrs.field(factory=dict)
    """The background tasks that make no progress, with their last failure, or "" if they hang."""

    change_waits: tuple[str, ...] = ()
    """The reasons why the ring change is blocked."""

    change_needs: tuple[str, ...] = ()
    """The down or impaired members that block the ring change."""

    is_transfer_paused: bool = False
    """True if this node lacks the space for replicas that it has yet to receive."""

    leaving: tuple[str, ...] = ()
    """The running nodes that are being decommissioned."""

    removal_shortage: str = ""
    """Why the data would not fit without the nodes that are down, or ""."""

    next_hosts: tuple[str, ...] = ()
    """During a ring change, the nodes that remain after it."""

    is_recovering: bool = False
    """True if this node has yet to recover lost data."""

    address: str = ""
    """This node's cluster address."""

    unreached_by: tuple[str, ...] = ()
    """Members that report this node's TCP port as unreachable."""

    copies_least: int = 0
    """The lowest replication factor of any bucket, or 0 without buckets."""

    copies_most: int = 0
    """The highest replication factor of any bucket."""

    releases: Mapping[str, tuple[str, ...]] = attrs.field(factory=dict)
    """Nodes by release, if releases have been mixed for over a day. "" is an unknown release."""

    crowded: Mapping[str, int] = attrs.field(factory=dict)
    """The sibling count of each file that has many siblings."""

    late_scrub_age_s: float = 0.0
    """Seconds since the last complete scrub pass if the scrub is late, otherwise 0."""

    tombstones: int = 0
    """Number of tombstones that were not purged yet."""

    tombstones_wait: str = ""
    """Reason why tombstones cannot be purged yet."""

    flooded_at: str = ""
    """The address that receives more datagrams than this node can process, or ""."""

    open_at: str = ""
    """The cluster address if other machines can use it without a secret, otherwise ""."""

    requires_keys: bool = False

    certificates_end_s: Mapping[CertificateUse, float] = attrs.field(factory=dict)
    """Seconds for which each certificate of the node is still valid."""

    reload_errors: Mapping[CertificateUse, str] = attrs.field(factory=dict)
    """Why the files of each certificate cannot be loaded, or ""."""

    log_fault: str = ""
    """The reason why the log cannot be written, or "" if it can."""

    @property
    def process_label(self) -> str:
        """The node name, with the process number on a multi-process node."""
        return f"{self.name} (process {self.process})" if self.process else self.name

    @property
    def node(self) -> str:
        """This node's address as a value for `dynamo --node`."""
        return f"https://{self.api}" if self.has_tls else self.api

    def curl_command(self, path: str, options: str = "") -> str:
        """Return a curl command for a request to this node."""
        if "POST" in options and not self.requires_keys:
            options += " -H 'Dynamo-Manage: true'"
        if self.has_tls:
            options += " --cacert ca.pem"
        if self.has_tls or self.requires_keys:
            options += ' -H "Authorization: Bearer $DYNAMO_ADMIN_TOKEN"'
        return f"curl{options} http{'s' if self.has_tls else ''}://{self.api}{path}"
