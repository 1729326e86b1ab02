"""The messages from which redundancy is computed (`dynamo.kernel.redundancy`)."""

from __future__ import annotations

import msgspec

from dynamo.kernel.wire.message import Lane, PeerReply, PeerRequest
from dynamo.kernel.wire.protocol import REDUNDANCY_REPORTS

INSPECTIONS = Lane(2)
REPORTS = Lane(4)
"""A report may wait for inspections, so the two share no lane."""


class FileRef(msgspec.Struct, frozen=True, array_like=True):
    """One content of a key, or the key's record."""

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
    """The part of a file that one member stores."""

    shards: tuple[Shard, ...] = ()
    is_live: bool = False
    """True if a record on the member refers to the content."""

    is_coded: bool = False
    is_uncertain: bool = False
    """True if a read error hides whether a damaged chunk is intact."""

    contents: tuple[bytes, ...] = ()
    """For a record, the ids of its large contents."""


class ShardSet(msgspec.Struct, frozen=True, array_like=True):
    """Intact shards of one scheme, of which `needed` with different indexes yield the data."""

    needed: int
    holders: tuple[tuple[int, str], ...]
    """The index and the member of each."""


class PlacementFinding(msgspec.Struct, frozen=True, array_like=True):
    """Data of a partition that is not stored as planned. Any one of its `sets` can yield it."""

    partition: int
    bucket_id: bytes
    is_coded: bool
    target: int
    """The number of host failures that it should survive."""

    sets: tuple[ShardSet, ...]


class LostFiles(msgspec.Struct, frozen=True, array_like=True):
    """The lost files of a bucket that one member knows of."""

    bucket_id: bytes
    count: int
    examples: tuple[bytes, ...]


class HoldingsReply(PeerReply, frozen=True, tag=140):
    """The reply to `InspectFiles`."""

    boot: str
    holdings: tuple[Holding, ...]


class InspectFiles(PeerRequest[HoldingsReply], frozen=True, tag=140):
    """Ask which shards of these files the peer stores."""

    lane = INSPECTIONS
    since = REDUNDANCY_REPORTS

    files: tuple[FileRef, ...] = ()
    checks_chunks: bool = True
    """False to read only the rows."""

    def payload_bytes(self) -> int:
        return sum(len(file.key) for file in self.files)


class MemberReport(PeerReply, frozen=True, tag=141):
    """The reply to `ReadRedundancy`: all ways in which a member knows data to be incomplete."""

    boot: str
    ring: str
    """The version of the ring that the report refers to."""

    unverified: str = ""
    """Why the member cannot vouch for its disk, as a predicate. Empty if it can."""

    is_failing: bool = False
    incomplete: dict[int, tuple[int, ...]] = msgspec.field(default_factory=dict)
    """For each replication factor, the partitions that it is still filling."""

    hints: dict[str, tuple[int, ...]] = msgspec.field(default_factory=dict)
    """For each running member, the partitions with hints for it. Empty stands for all."""

    awaits: tuple[str, ...] = ()
    """The members that are down, and may have writes that it lacks."""

    inspected: dict[str, str] = msgspec.field(default_factory=dict)
    """The `boot` of each member that answered throughout its inventory. Empty if that is stale."""

    findings: tuple[PlacementFinding, ...] = ()
    lost: tuple[LostFiles, ...] = ()
    inspected_digest: bytes = b""
    """Replaces `inspected` unless the request `is_outdated`, so that a survey stays linear."""

    unstored_hints: int = 0
    """The number of hints that this process has failed to store anywhere."""

    compared: bytes = b""
    """The epoch of `behind` and `uncompared`."""

    behind: dict[int, tuple[int, ...]] = msgspec.field(default_factory=dict)
    """For each replication factor, the partitions in which it lacks another owner's write."""

    uncompared: dict[int, tuple[int, ...]] = msgspec.field(default_factory=dict)
    """The same for the partitions whose comparison has no result yet."""


class ReadRedundancy(PeerRequest[MemberReport], frozen=True, tag=141):
    """Ask for the peer's report."""

    lane = REPORTS
    since = REDUNDANCY_REPORTS

    is_outdated: bool = False
    """True if its inventory has not met exactly the members that run now."""

    epoch: bytes = b""
    peers: tuple[str, ...] = ()
    """With an epoch, it first compares its replicas with these (`redundancy.comparison`)."""


MESSAGES = (InspectFiles, ReadRedundancy, HoldingsReply, MemberReport)
