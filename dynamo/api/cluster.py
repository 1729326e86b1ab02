"""The members of the cluster, their health and room, and the replicas of a file."""

from collections.abc import Sequence
from typing import Literal

import msgspec
from msgspec import UNSET, UnsetType

from .fields import Timestamp
from .model import DiskSpace, Exclusions, FileState, Liveness, Progress, RequestKind
from .ring import RingChangeJson
from .route import route


class ProcessJson(msgspec.Struct):
    """A process of a node. Fields are null if it is down or does not report them."""

    name: str
    api: str
    """The address for clients."""

    cluster: str
    """The address for other nodes."""

    zone: str
    weight: float
    liveness: Liveness
    role: Literal["joining", "active", "leaving"]
    incarnation: int
    """The SWIM incarnation number. It increases at each start and each refuted suspicion."""

    objects: int
    bytes: int
    hints: int
    """The number of hints held for other owners."""

    last_heard: float | None
    """Seconds since the member's last message. Null for the queried node."""

    refill: Progress | None
    """The progress of disk recovery, or null if none is running."""

    version: str | None
    started: Timestamp | None
    disk: DiskSpace | None
    s3: str | None
    """The address for S3."""

    partitions: int
    requests_per_second: float | None
    p99: float | None
    """The p99 request latency in seconds."""

    failed_last_hour: int | None
    round_trip: float | None
    """The round-trip time from the queried node in seconds. Null for that node itself."""

    sync: float | None
    """The typical disk sync latency in seconds."""


class DiskJson(msgspec.Struct):
    """A disk of a node."""

    name: str
    """The name of the process that serves the disk."""

    folder: str | None
    """The directory. Null if the node has lost its disk list and has not found this disk."""

    state: Literal["well", "joining", "leaving", "restoring", "full", "away"]
    fault: str | None
    """Why the disk is unusable, such as "is read-only"."""

    size: int
    """The file system size in bytes or, while that is unknown, the size used for weighting."""

    free: int | None
    objects: int | None
    partitions: int


class MemberJson(ProcessJson):
    """A node, with totals over its processes."""

    processes: list[ProcessJson] | UnsetType = UNSET
    """Present only for a multi-process node."""

    disks: list[DiskJson] | UnsetType = UNSET
    """Present only for a node with a disk list."""


class HealthJson(msgspec.Struct):
    """A node's health. `node` and `detail` are omitted for unauthenticated clients."""

    status: Literal["up", "ready", "not ready"]
    problem: str | UnsetType = UNSET
    """The code of the problem that keeps the node from serving all requests."""

    node: str | UnsetType = UNSET
    detail: str | UnsetType = UNSET
    failing: list[RequestKind] | UnsetType = UNSET
    """The kinds of requests that fail in some bucket. They do not affect the status."""

    unavailable_buckets: dict[RequestKind, list[str]] | UnsetType = UNSET
    """The first 100 such buckets of each kind, for clients that may see all buckets."""

    failed_checks: list[str] | UnsetType = UNSET
    """The node's checks that end with an error. Only those of readiness affect the status."""


class MemberEventJson(msgspec.Struct):
    """A change of a member's state."""

    at: Timestamp
    member: str
    event: str
    cause: str


class GossipJson(msgspec.Struct):
    """One process's gossip statistics, for diagnosing failure detection."""

    health_score: int
    """The local health score: 0 if healthy, higher while this process misses acknowledgements."""

    suspected: list[str]
    packets: dict[str, int]
    bytes: dict[str, int]
    dropped: dict[str, int]
    counts: dict[str, int]
    events: list[MemberEventJson]


class BackupAgeJson(msgspec.Struct):
    """The last complete run of `dynamo backup make`."""

    time: Timestamp
    age_s: float
    pruning_blocked: bool
    """True if the backup left expired snapshots for an operator to prune."""

    excluded: Exclusions | msgspec.UnsetType = msgspec.UNSET


class ClusterJson(msgspec.Struct):
    """The cluster as one node knows it."""

    cluster: str
    node: str
    process: str
    ring_version: str
    members: list[MemberJson]
    change: RingChangeJson | None
    gossip: GossipJson
    oldest_protocol: int
    """The oldest protocol version that the cluster accepts from a node."""

    access: Literal["open", "keys"]
    warnings: Sequence[str]
    """Security warnings about this node's configuration."""

    last_backup: BackupAgeJson | None = None

    evicted: Sequence[str] = ()
    """The nodes and processes that an automatic rebuild has removed, and that may rejoin."""

    evicted_members: Sequence[MemberJson] = ()
    """The evicted nodes that are down, as they were last known. `members` omits them."""

    mismatched: Sequence[str] = ()
    """The nodes that count as down, but are running with another cluster secret or CA."""

    incompatible: dict[str, str] = {}
    """The nodes that count as down because of their release, each with the reason."""

    isolation: str | UnsetType = UNSET
    """If set, why this node is cut off from its cluster. The others then only seem to be down."""

    cluster_id: str = ""
    """Differs between clusters of the same name. It is empty until this node has joined one."""

    holds: Sequence[str] = ()
    """Sentences about a hold for snapshots, which delays ring changes and hints."""

    paused_transfers: Sequence[str] = ()
    """The nodes that receive no further replicas, to keep their remaining space for uploads."""

    evicted_down_since: dict[str, Timestamp] = {}
    """For each of `evicted_members`, a time since which this node has not seen it up."""


class ComparedPartitionJson(msgspec.Struct):
    """The anti-entropy status of a partition."""

    id: int
    owners: list[str]
    last_equal: Timestamp | None
    """When the partition was last in sync on all its owners."""

    differing: int
    """Files that are known to differ."""


class RepairJson(msgspec.Struct):
    """The partitions that this node owns."""

    partitions: list[ComparedPartitionJson]


class HeldVersionJson(msgspec.Struct):
    """A sibling of a file on one node."""

    id: str
    clock: dict[str, int]
    modified: Timestamp
    size: int
    etag: str


class ReplicaJson(msgspec.Struct, kw_only=True):
    """The siblings of a file that one node holds."""

    name: str
    liveness: Liveness
    processes: list[str] | UnsetType = UNSET
    error: str | UnsetType = UNSET
    """Why the node did not respond. If set, the following fields are empty."""

    versions: list[HeldVersionJson] = []
    context: dict[str, int] = {}
    hint_for: list[str] = []
    """The owners for which the node holds the file as a hint."""

    last_exchange: Timestamp | None = None
    """The node's last anti-entropy exchange for this partition."""


class PlacementJson(msgspec.Struct):
    """A file's preference list and the state of its replicas."""

    partition: int
    preference: list[str]
    """The owners."""

    stand_ins: list[str]
    """The fallback nodes for owners that are down."""

    replicas: list[ReplicaJson]
    damaged: list[str] = []
    """The nodes whose replica or fragment lacks chunks, or has corrupt ones."""

    state: FileState | Literal["unknown"] = "unknown"
    """The redundancy of the file, or of its worst sibling."""


class DisksJson(msgspec.Struct):
    """The total size and free space of all disks, in bytes."""

    size: int
    free: int


class GrowthJson(msgspec.Struct):
    """The growth of the total file size: `bytes` over `days`."""

    bytes: int
    days: float


class BucketSizeJson(msgspec.Struct):
    """The size of a bucket."""

    name: str
    bytes: int
    objects: int
    exact: bool
    """False if the counts are estimates."""


class RoomSampleJson(msgspec.Struct):
    """The total file size at one point in time."""

    at: Timestamp
    used: int


class RoomJson(msgspec.Struct):
    """The cluster's capacity in bytes. Unknown values are null."""

    used: int | None
    """The logical size of all files, excluding replication."""

    exact: bool
    """False if `used` and `growth` are estimates, because replicas were missing or in transit."""

    fits: int | None
    """The logical size of replicated files that can be added before the first disk is full."""

    fits_coded: dict[str, int]
    """Like `fits`, for large files under each erasure coding scheme in use."""

    copies: int
    disks: DisksJson | None
    not_counted: list[str]
    """Nodes whose disk capacity is unknown."""

    growth: GrowthJson | None
    full_in_seconds: float | None
    full_first: str | None
    """The node whose disk will be full first."""

    buckets: list[BucketSizeJson]
    """The largest buckets."""

    bucket_count: int
    history: list[RoomSampleJson]


@route("GET", "/healthz")
def check_health() -> HealthJson:
    """Check that the process is up."""


@route("GET", "/readyz")
def check_readiness() -> HealthJson:
    """Check that the node can serve clients."""


@route("GET", "/v1/room")
def get_room() -> RoomJson:
    """Get the used and free capacity, the largest buckets, and a forecast."""


@route("GET", "/v1/cluster")
def get_cluster() -> ClusterJson:
    """Get all known nodes, and the ring change in progress."""


@route("GET", "/v1/repair")
def get_repair() -> RepairJson:
    """Get the time at which each partition was last in sync on all its owners."""


@route("GET", "/v1/ring/<bucket>/<rest:key>")
def locate_file(bucket: str, key: str) -> PlacementJson:
    """Get the owners of a file, and the siblings that each node holds."""
