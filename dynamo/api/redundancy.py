"""How many failures the data survives, and known losses."""

from typing import TypedDict

import msgspec
from msgspec import UNSET, UnsetType

from .model import ClientApi, RedundancyState, RequestKind
from .route import route


class Partitions(msgspec.Struct, frozen=True):
    """The number of partitions in each redundancy state."""

    whole: int = 0
    """Healthy partitions, with all replicas."""

    short: int = 0
    """Degraded partitions, which can still be read."""

    unreadable: int = 0
    """Unavailable partitions, with too few replicas to be read."""

    unknown: int = 0
    """Partitions whose replicas or fragments have not been verified."""


class ToleratedFailures(msgspec.Struct, frozen=True):
    """How many more nodes may fail."""

    durability: int
    """Further node failures that lose no data. -1 if some data is missing or not verified."""

    availability: int
    """Further node failures that fail no request. -1 if some requests fail now.

    S3 requests, which need a strict quorum, count in the buckets that are used through S3.
    """

    s3_availability: int | msgspec.UnsetType = msgspec.UNSET
    """The same if all buckets were used through S3. Omitted if no node has an S3 port."""


class FailureTolerance(ToleratedFailures, frozen=True):
    """How many more nodes may fail. Nodes that share a disk fail together."""

    shared_disks: tuple[tuple[str, ...], ...] | msgspec.UnsetType = msgspec.UNSET
    """The groups of running nodes that share a disk. Omitted if there are none."""

    separately: ToleratedFailures | msgspec.UnsetType = msgspec.UNSET
    """The figures if the shared disks keep working. Omitted if there are none."""

    unverified: bool | msgspec.UnsetType = msgspec.UNSET
    """True if `durability` is -1 while reports of running nodes are outstanding, and no data is
    known to be missing. Omitted otherwise."""


class PartitionRedundancyJson(msgspec.Struct):
    """The redundancy of the replicas and fragments in one partition."""

    state: RedundancyState
    spare: int


class ApiAvailabilityJson(msgspec.Struct):
    """What happens to the requests of one API, in all buckets."""

    availability: int
    """Further node failures that fail no request. -1 if some requests fail now."""

    unavailable_buckets: dict[RequestKind, list[str]]


class RedundancyJson(msgspec.Struct):
    """The redundancy of the cluster."""

    state: RedundancyState
    """The state of the worst partition."""

    spare: int
    """How many node failures all data is verified to survive. Negative if some is in doubt.

    Unlike `tolerance`, it counts nodes that share a disk separately.
    """

    partitions: dict[RedundancyState, int]
    reasons: list[str]
    settled: bool
    """True if the cluster is healthy, apart from hints in transit."""

    files_lost: bool
    """True if files are lost. Waiting does not repair them."""

    tolerance: FailureTolerance
    unavailable_buckets: dict[RequestKind, list[str]]
    """The buckets in which some reads, writes or listings fail. S3 counts where it is used."""

    apis: dict[ClientApi, ApiAvailabilityJson]
    """The availability through each API, whether or not clients use it."""

    by_partition: list[PartitionRedundancyJson] | UnsetType = UNSET


class AcceptedLosses(msgspec.Struct):
    """The losses that are no longer reported."""

    buckets: list[str]
    """The buckets that they concern. Empty if no loss was known."""


class RedundancyQuery(TypedDict, total=False):
    partitions: bool
    """`true` to list each partition."""


@route("GET", "/v1/redundancy")
def get_redundancy(query: RedundancyQuery) -> RedundancyJson:
    """Ask all nodes, and get the number of healthy, degraded and unavailable partitions."""


@route("POST", "/v1/cluster/accept-loss")
def accept_losses() -> AcceptedLosses:
    """End the problem `replicas_lost`. This changes no file."""
