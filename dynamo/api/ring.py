"""The ring, and the plans and requests that change it."""

from typing import Annotated, Literal, TypedDict

import msgspec
from msgspec import UNSET, Meta, UnsetType

from .model import Moving, Stage
from .route import Body, route

MOVES_LISTED_MAX = 2**20 * 16


class LeaveJson(Body):
    cancel: bool = False
    """Cancel the decommissioning."""

    force: bool = False
    """Proceed even if fewer nodes than replicas would remain."""


class RemoveJson(Body):
    name: str | UnsetType = UNSET
    names: list[str] | UnsetType = UNSET
    """Several dead nodes, instead of `name`."""

    force: bool = False
    """Proceed even if fewer nodes than replicas would remain."""

    accept_loss: bool = False
    """Proceed even if the nodes may hold the last replica of some files."""


class StartedChangeJson(msgspec.Struct):
    """The change has begun. `/v1/cluster` shows its progress."""

    status: Literal["Success"]
    node: str
    layout: int
    stage: Stage
    detail: str


class RingChangeJson(msgspec.Struct):
    """A ring change in progress."""

    layout: int
    stage: Stage
    joining: list[str]
    leaving: list[str]
    regrouping: list[str]
    """Nodes without a disk list whose number of processes is changing."""

    waits_for: list[str]
    """What the change is waiting for."""

    missing: list[str]
    """Down nodes that block the change."""

    transfers: list[Moving]
    partitions_left: int
    bytes: int
    """Bytes copied so far."""

    seconds_left: float | None
    records_verified: int
    """Records of leaving nodes that the new owners have verified. This follows the copying."""

    records_left: int
    """An estimate of the records that remain to be verified. 0 until the verification begins."""

    restart_reason: str
    """Why the verification has last started over. Empty if it has not."""

    partitions_total: int
    """The partitions to copy, with those that are done. 0 in the stage `going`."""

    paused: list[str]
    """Nodes that block the change because their task `transfer` is paused."""


class MoveJson(msgspec.Struct, rename={"source": "from", "target": "to"}):
    partition: int
    source: str | None
    """None if no owner is up."""

    target: str
    bytes: int


class RingVersionsJson(msgspec.Struct):
    now: str
    then: str


class PlanJson(msgspec.Struct):
    """The estimated cost of a ring change."""

    moves: list[MoveJson]
    more: int
    """The number of moves omitted from `moves`."""

    bytes: int
    lowest_copies: int
    """The lowest replica count of any partition before, during or after the change."""

    seconds: float
    moved_share: float
    """The fraction of all replicas that moves."""

    ideal_share: float
    """The theoretical minimum of `moved_share`."""

    moved_to_ideal: float | None
    ring_version: RingVersionsJson
    why_not: str | None
    """Why the change would currently be rejected."""

    fragment_bytes: int
    """The part of `bytes` that consists of erasure coding fragments, which `moves` omits."""

    fragments_fit: bool
    """False if a disk lacks free space for its new fragments."""

    notes: list[str]
    """The effects on erasure-coded files, which `lowest_copies` does not cover."""

    warnings: list[str]
    """Risks and obstacles, such as those for erasure-coded files."""

    fits: bool | None = None
    """False if a disk would keep too little space for uploads. Null if a disk is unknown."""

    shortage: str | UnsetType = UNSET
    """The entry of `warnings` that says why the data does not fit."""

    loss: str | None = None
    """Describes the files that a removal may lose. If set, the removal needs `accept_loss`."""

    missing_votes: str | UnsetType = UNSET
    """If set, members that are down prevent this leave or removal. It includes the remedy."""


class RingOverviewJson(msgspec.Struct):
    """The owners of the partitions. In a large ring, each row stands for several partitions."""

    version: str
    partitions: int
    copies: int
    members: list[str]
    owners: list[list[int]]
    """For each partition, the positions of its owners in `members`."""

    next_owners: list[list[int]] | None
    """The value of `owners` after the current ring change, or null without a change."""


class BucketRingJson(msgspec.Struct):
    """The owners of a bucket's files, and their addresses."""

    cluster_id: str
    """Differs between clusters, even if they have the same name."""

    bucket_id: str
    """Hexadecimal bytes. A file's partition is the leading bits of the 8-byte BLAKE2b hash of these
    bytes followed by its key in UTF-8."""

    n: int
    """The bucket's number of replicas. Only the first `n` entries of a row of `owners` apply."""

    addresses: list[str | None]
    """The API address of each ring member, or null if clients should avoid it at present."""

    version: str
    owners: list[list[int]] | None
    """For each partition, the positions of its owners in `addresses`."""


class PlanQuery(TypedDict, total=False):
    join: Annotated[str, Meta(min_length=1)]
    """The name of a node that would join."""

    leave: Annotated[str, Meta(min_length=1)]
    """The name of a node that would leave."""

    remove: Annotated[str, Meta(min_length=1)]
    """The dead nodes that would be removed, separated by commas."""

    weight: str
    """`NAME:2` for a new weight. With `join`, only the number."""

    zone: str
    """`NAME:z2` for a new zone. With `join`, only the zone."""

    limit: Annotated[int, Meta(ge=1, le=MOVES_LISTED_MAX)]
    """The maximum number of moves to list. Defaults to 1000."""


class BucketRingQuery(TypedDict, total=False):
    known: str
    """The `version` of an earlier response. If it is current, `owners` is null."""


@route("GET", "/v1/ring/plan")
def plan_change(query: PlanQuery) -> PlanJson:
    """Estimate how much data a ring change would move. Specify exactly one change."""


@route("POST", "/v1/cluster/leave", status=202)
def leave_cluster(body: LeaveJson) -> StartedChangeJson:
    """Start or cancel the decommissioning of this node."""


@route("POST", "/v1/cluster/remove", status=202)
def remove_member(body: RemoveJson) -> StartedChangeJson:
    """Start removing dead nodes from the ring."""


@route("GET", "/v1/ring")
def get_ring() -> RingOverviewJson:
    """Get the owners of each partition."""


@route("GET", "/v1/buckets/<bucket>/ring")
def get_bucket_ring(bucket: str, query: BucketRingQuery) -> BucketRingJson:
    """Get the owners of a bucket's partitions, for partition-aware clients.

    Any node serves any request, so an outdated response costs only an additional hop.
    """
