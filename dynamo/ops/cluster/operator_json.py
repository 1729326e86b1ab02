"""The answers of `dynamo.ops.cluster.operator_api`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

import msgspec
from msgspec import UNSET, UnsetType

from dynamo.kernel.interfaces import Liveness
from dynamo.kernel.redundancy.rules.shards import FileState
from dynamo.ops.cluster.member_json import MemberJson
from dynamo.ops.cluster.ring_api import RingChangeJson
from dynamo.rest.parameters import Moment


class HealthJson(msgspec.Struct):
    """The state of a node. A client without a credential is told no name and no detail."""

    status: Literal["up", "ready", "not ready"]
    problem: str | UnsetType = UNSET
    """The code of the problem that keeps the node from serving."""

    node: str | UnsetType = UNSET
    detail: str | UnsetType = UNSET


class MemberEventJson(msgspec.Struct):
    """A change of a member's state."""

    at: Moment
    member: str
    event: str
    cause: str


class GossipJson(msgspec.Struct):
    """The gossip protocol in one process. It explains why a member counts as dead."""

    health_score: int
    """0 if all is well. It rises while this process misses answers."""

    suspected: list[str]
    packets: dict[str, int]
    bytes: dict[str, int]
    dropped: dict[str, int]
    counts: dict[str, int]
    events: list[MemberEventJson]


class BackupAgeJson(msgspec.Struct):
    """The last complete run of `dynamo backup make`."""

    time: Moment
    age_s: float
    pruning_blocked: bool
    """True if that run left expired snapshots for an operator to prune."""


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
    """Nodes that only speak older versions of the protocol are refused."""

    access: Literal["open", "keys"]
    warnings: Sequence[str]
    """Sentences about what strangers could do with this node."""

    last_backup: BackupAgeJson | None = None


class ComparedPartitionJson(msgspec.Struct):
    """A partition in anti-entropy."""

    id: int
    owners: list[str]
    last_equal: Moment | None
    """When it was last equal on all its owners."""

    differing: int
    """Files that are known to differ."""


class RepairJson(msgspec.Struct):
    """The partitions that this node owns."""

    partitions: list[ComparedPartitionJson]


class HeldVersionJson(msgspec.Struct):
    """A version of a file on one node."""

    id: str
    clock: dict[str, int]
    modified: Moment
    size: int
    etag: str


class ReplicaJson(msgspec.Struct, kw_only=True):
    """The versions of a file that one node holds."""

    name: str
    liveness: Liveness
    processes: list[str] | UnsetType = UNSET
    error: str | UnsetType = UNSET
    """Why the node gave no answer. The other fields are empty then."""

    versions: list[HeldVersionJson] = []
    context: dict[str, int] = {}
    hint_for: list[str] = []
    """The owners for which it keeps the file."""

    last_exchange: Moment | None = None
    """When it last compared this partition with another owner."""


class PlacementJson(msgspec.Struct):
    """The nodes that should have a file, and what they have."""

    partition: int
    preference: list[str]
    """The owners."""

    stand_ins: list[str]
    """Nodes in the place of owners that are down."""

    replicas: list[ReplicaJson]
    damaged: list[str] = []
    """The nodes whose replica or fragment lacks chunks, or has corrupt ones."""

    state: FileState | Literal["unknown"] = "unknown"
    """The redundancy of the file, or of its worst sibling."""


class DisksJson(msgspec.Struct):
    """The bytes of all disks together."""

    size: int
    free: int


class GrowthJson(msgspec.Struct):
    """The files have grown by so many bytes in so many days."""

    bytes: int
    days: float


class BucketSizeJson(msgspec.Struct):
    """The size of a bucket."""

    name: str
    bytes: int
    objects: int


class RoomSampleJson(msgspec.Struct):
    """The bytes of all files at one time."""

    at: Moment
    used: int


class RoomJson(msgspec.Struct):
    """The room of the cluster, in bytes. What nobody knows is null."""

    used: int | None
    """The size of all files, each counted once."""

    fits: int | None
    """New files that fit, with all their copies, until the first disk is full."""

    fits_coded: dict[str, int]
    """For each erasure code in use, the large files that fit instead, once they are coded."""

    copies: int
    disks: DisksJson | None
    not_counted: list[str]
    """Nodes that do not tell of their disks."""

    growth: GrowthJson | None
    full_in_seconds: float | None
    full_first: str | None
    """The node whose disk will be full first."""

    buckets: list[BucketSizeJson]
    """The largest buckets."""

    bucket_count: int
    history: list[RoomSampleJson]
