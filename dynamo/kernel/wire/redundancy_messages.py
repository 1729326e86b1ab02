"""The messages from which redundancy is computed (`dynamo.kernel.redundancy`)."""

import msgspec

from dynamo.kernel.wire.message import PeerReply, PeerRequest, RequestLane
from dynamo.kernel.wire.speed import SpeedReport

INSPECTIONS = RequestLane(2)
REPORTS = RequestLane(4)
"""The request queue for redundancy reports. It is separate because they wait for inspections."""


class FileRef(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a key's record, or one of the chunked bodies that it references."""

    bucket_id: bytes
    key: bytes
    content: bytes = b""
    """The `content_id` of the chunks. Empty for the record, which includes a small body."""


class Shard(msgspec.Struct, frozen=True, array_like=True):
    """A fragment on one disk. A replica is a fragment with k = 1."""

    k: int
    index: int
    data_chunks: int
    """The number of data chunks in all k data fragments together."""

    damaged: tuple[int, ...] = ()
    """The stripes whose chunk is absent, corrupt or unreadable."""


class Holding(msgspec.Struct, frozen=True, array_like=True):
    """The replicas or fragments of a file that one member stores."""

    shards: tuple[Shard, ...] = ()
    is_live: bool = False
    """True if a record on the member refers to the content."""

    is_coded: bool = False
    is_uncertain: bool = False
    """True if an I/O error prevented reading a chunk that may still be intact."""

    contents: tuple[bytes, ...] = ()
    """For a record, the content ids of its chunked bodies."""


class ShardSet(msgspec.Struct, frozen=True, array_like=True):
    """The intact shards of one redundancy scheme. Any `needed` distinct ones recover the data."""

    needed: int
    holders: tuple[tuple[int, str], ...]
    """(shard index, member) pairs."""


OrphanedShards = dict[bytes, tuple[tuple[ShardSet, ...], ...]]
"""By bucket id, the distinct placements of fragments whose record no member can read."""


class PlacementFinding(msgspec.Struct, frozen=True, array_like=True):
    """Degraded or misplaced data in a partition. Each of `sets` can recover it independently."""

    partition: int
    bucket_id: bytes
    is_coded: bool
    target: int
    """The number of host failures that the data should survive."""

    sets: tuple[ShardSet, ...]


class LostFiles(msgspec.Struct, frozen=True, array_like=True):
    """The lost files of a bucket that one member knows of."""

    bucket_id: bytes
    count: int
    examples: tuple[bytes, ...]


class HoldingsReply(PeerReply, frozen=True, tag=140):
    store_epoch: str
    holdings: tuple[Holding, ...]


class InspectFiles(PeerRequest[HoldingsReply], frozen=True, tag=140):
    """Ask which shards of these files the peer stores."""

    lane = INSPECTIONS

    files: tuple[FileRef, ...] = ()
    checks_chunks: bool = True
    """If False, only metadata is read and chunk files are not checked."""

    def payload_bytes(self) -> int:
        return sum(len(file.key) for file in self.files)


class MemberReport(PeerReply, frozen=True, tag=141):
    """A member's report of all missing, stale or lost data that it knows of."""

    boot: str
    ring: str
    """The version of the ring that the report refers to."""

    unverified: str = ""
    """Why the member's disk contents are unverified, worded to follow its name. Empty if
    verified."""

    is_failing: bool = False
    incomplete: dict[int, tuple[int, ...]] = msgspec.field(default_factory=dict)
    """Partitions that the member is still receiving, by replication factor."""

    hints: dict[str, tuple[int, ...]] = msgspec.field(default_factory=dict)
    """For each running member, the partitions with hints for it. Empty stands for all."""

    awaits: tuple[str, ...] = ()
    """Members that are down and may hold writes that this member lacks."""

    inspected: dict[str, str] = msgspec.field(default_factory=dict)
    """Store epochs of the peers that the member's inventory covers. Empty if that is stale."""

    findings: tuple[PlacementFinding, ...] = ()
    lost: tuple[LostFiles, ...] = ()
    inspected_digest: bytes = b""
    """A digest of `inspected`, normally sent in its place to avoid quadratic traffic."""

    unstored_hints: int = 0
    """Counts the events that call for a new comparison: hints that this process has failed to
    store anywhere, and backlogs that it has delivered, whose writes no owner may have had."""

    compared: bytes = b""
    """Identifies the Merkle comparison round that produced `behind` and `uncompared`."""

    behind: dict[int, tuple[int, ...]] = msgspec.field(default_factory=dict)
    """Partitions in which the member lacks another owner's writes, by replication factor."""

    uncompared: dict[int, tuple[int, ...]] = msgspec.field(default_factory=dict)
    """Partitions whose Merkle comparison has not finished, by replication factor."""

    store_epoch: str = ""
    """An id that changes whenever the member's store may have lost committed rows."""

    hinted_by: tuple[str, ...] = ()
    """Members that are down, and last reported hints for this member."""

    s3_ages: dict[bytes, int] = msgspec.field(default_factory=dict)
    """Seconds since the last known S3 request, by bucket id (`redundancy.s3_usage`)."""

    handovers: dict[int, tuple[int, ...]] = msgspec.field(default_factory=dict)
    """Partitions whose owners may lack files that this member has, by replication factor."""

    is_ready: bool | None = None
    """False if the member is stopping, or a fault fails its readiness check. None if it has not
    joined."""

    rejects_writes: bool = False
    """True if the member's disk is full or hung, or has failed its last check."""

    devices: tuple[str, ...] = ()
    """The ids of the file systems and disks that store the member's data."""

    speed: SpeedReport | None = None

    is_catching_up: bool = False
    """True while a backlog of hints is delivered to the member. Comparisons with it can wait."""

    merging: tuple[str, ...] = ()
    """Members that are down, and last reported files from another cluster."""

    orphans: OrphanedShards = msgspec.field(default_factory=dict)


class ReadRedundancy(PeerRequest[MemberReport], frozen=True, tag=141):
    """Request the peer's `MemberReport`."""

    lane = REPORTS

    is_outdated: bool = False
    """True if the peer's inventory does not cover exactly the processes that are running now."""

    epoch: bytes = b""
    peers: tuple[str, ...] = ()
    """If `epoch` is set, the members to compare replicas with first (`redundancy.comparison`)."""

    recovering: dict[str, dict[int, tuple[int, ...]]] = msgspec.field(default_factory=dict)
    """Further members to compare with, each with the `incomplete` partitions to skip."""


MESSAGES = (InspectFiles, ReadRedundancy, HoldingsReply, MemberReport)
