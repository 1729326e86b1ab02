"""Inter-node requests and replies for records, buckets and chunks.

`dynamo.kernel.replica.local` handles most of them. `dynamo.kernel.wire.message` documents the class
attributes.
"""

from typing import Annotated

import msgspec

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.chunk_spans import ChunkList, allow_for_counting_s
from dynamo.kernel.model.dates import NEW_FILE, Dating
from dynamo.kernel.model.dead_keys import DeadRule
from dynamo.kernel.model.record import Record
from dynamo.kernel.model.size_limits import estimate_record_size
from dynamo.kernel.wire.message import READS, RELAYS, WRITES, PeerReply, PeerRequest, RequestLane

SCANS = RequestLane(2)
FILE_SCANS = RequestLane(2)
CHUNK_LISTS = RequestLane(2)
VERIFICATIONS = RequestLane(2)
READ_BACKS = RequestLane(1)
NESTED_READS = RequestLane(1)
CHUNKED_WRITES = RequestLane(1)
"""The lane for records with chunks. They may wait for a flush, and so does their whole batch."""


class ReadReply(PeerReply, frozen=True, tag=1):
    record: Record
    awaiting: tuple[str, ...] = ()
    """Members that may hold writes that the peer missed. This reply counts towards the read quorum
    only together with theirs."""

    long_down: tuple[str, ...] = ()
    """Those of `awaiting` that the peer has known to be down for longer than a restart takes."""

    def payload_bytes(self) -> int:
        return estimate_record_size(self.record)


class Read(PeerRequest[ReadReply], frozen=True, tag=1):
    """Read a key's record, merging the peer's owned and hinted replicas."""

    lane = READS
    is_foreground = needs_same_ring = True

    bucket_id: bytes
    key: bytes
    full: bool
    """Include the content of the versions."""

    strict: bool = False
    """Also list owners that are down in `awaiting`, if they may hold data that the peer lost."""

    replaces: bool = False
    """True if the read precedes an overwrite. An irreparably corrupt record then does not fail the
    request; the reply has whatever was merged in after the corruption."""

    is_background: bool = False
    """True if sent by background work, so that its latency does not count as client latency."""

    brief: bool = False
    """Allow long chunk lists to be omitted even if `full` is set."""

    is_nested: bool = False
    """True if the reply to another peer request may be waiting for this read."""

    def select_lane(self) -> RequestLane:
        return NESTED_READS if self.is_nested else READS

    def has_client(self) -> bool:
        return not self.is_background


class ChunkListReply(PeerReply, frozen=True, tag=110):
    """The reply to `ChunkListRead`. It may have more chunks than were asked for."""

    chunks: ChunkList

    def payload_bytes(self) -> int:
        return 40 * len(self.chunks.digests)


class ChunkListRead(PeerRequest[ChunkListReply], frozen=True, tag=110):
    """Request the chunks that cover bytes `start` to `stop` of a version.

    Fails with `MissingChunks` if the peer does not have the version.
    """

    lane = READS
    is_foreground = True

    bucket_id: bytes
    key: bytes
    version: str
    """The `Version.id`."""

    start: int
    stop: int


class MergeReply(PeerReply, frozen=True, tag=2):
    """Acknowledges that a merged record is durable."""

    context: dict[str, int]
    """The causal context of the merged record."""


class Merge(PeerRequest[MergeReply], frozen=True, tag=2):
    """Merge `record` into the peer's replica."""

    lane = WRITES
    is_foreground = needs_same_ring = is_fenced = True

    bucket_id: bytes
    key: bytes
    record: Record
    latest: bool = False
    """Resolve siblings by last-write-wins."""

    hint_for: str = ""
    """If set, the peer stores the record as a hint for this owner."""

    is_background: bool = False
    is_hint: bool = False
    """True for a write that the peer has missed, which needs no headroom."""

    def select_lane(self) -> RequestLane:
        return CHUNKED_WRITES if self.record.chunk_lists() else WRITES

    def has_client(self) -> bool:
        return not self.is_background

    def payload_bytes(self) -> int:
        return len(self.key) + estimate_record_size(self.record)

    def extra_timeout_s(self) -> float:
        return allow_for_counting_s(self.record.versions)


class MergeDamaged(PeerRequest[MergeReply], frozen=True, tag=150):
    """Merge `record` into the peer's replica although the chunks in `lost` exist on no member."""

    lane = WRITES
    needs_same_ring = is_fenced = True

    bucket_id: bytes
    key: bytes
    record: Record
    latest: bool
    lost: tuple[bytes, ...]

    def payload_bytes(self) -> int:
        return len(self.key) + estimate_record_size(self.record) + 40 * len(self.lost)


class PullAgainReply(PeerReply, frozen=True, tag=143):
    is_promised: bool


class PullAgain(PeerRequest[PullAgainReply], frozen=True, tag=143):
    """Ask a future owner to repeat its transfer before it reports that it is ready for `layout`."""

    lane = READS

    layout: int


class ReserveReply(PeerReply, frozen=True, tag=3):
    """A reserved dot, with the owner's current timestamp and record for the key."""

    actor: str
    counter: int
    stamp: int
    """The new version's timestamp must exceed this one."""

    record: Record
    """The owner's record of the key, without the versions that the write replaces."""

    is_current: bool = False
    """True if the peer awaits no missed writes, so that it counts towards a read quorum."""

    dating: Dating = NEW_FILE
    """The date of the key's latest version, including those that `record` omits."""

    def payload_bytes(self) -> int:
        return estimate_record_size(self.record)


class Reserve(PeerRequest[ReserveReply], frozen=True, tag=3):
    """Ask an owner to reserve a dot (actor and counter) for a write that the sender coordinates.

    No record changes, so a late or duplicate request is harmless.
    """

    lane = READS
    is_foreground = needs_same_ring = True

    bucket_id: bytes
    key: bytes
    write: bytes
    """Id of the write. Empty for a delete that needs no dot."""

    context: dict[str, int] | None
    """The client's causal context. None supersedes all versions that the owner holds."""

    latest: bool = False


class StampReply(PeerReply, frozen=True, tag=17):
    stamp: int
    """The key's highest timestamp, or 0 if it has no version."""

    knows_write: bool = False
    """True if the peer has already seen an earlier attempt of this write."""

    others: tuple[tuple[int, bool], ...] = ()
    """Reserved position."""

    is_current: bool = False
    """True if the peer awaits no missed writes, so that it counts towards a read quorum."""

    dating: Dating = NEW_FILE
    """The date of the key's latest version."""


class StampRead(PeerRequest[StampReply], frozen=True, tag=17):
    """Request a key's highest timestamp, which a new last-write-wins version must exceed."""

    lane = READS
    is_foreground = needs_same_ring = True

    bucket_id: bytes
    key: bytes
    write: bytes = b""
    """The write id if the client may retry the write, otherwise empty."""

    others: tuple[tuple[bytes, bytes, bytes], ...] = ()
    """Reserved position."""


class ScanReply(PeerReply, frozen=True, tag=4):
    entries: tuple[tuple[bytes, Record], ...]
    """Keys, and their records without content."""

    done: bool
    """True if there are no more keys."""

    awaiting: tuple[str, ...] = ()
    """Members that may hold writes that the peer missed, and must be scanned too."""

    corrupt: tuple[bytes, ...] = ()
    """The keys whose record is corrupt on the peer. Their entries are empty."""

    gaps: tuple[tuple[int, int], ...] = ()
    """Skipped key ranges, as (entry index, prefix length): after that entry, the peer omitted all
    keys that share this much of its key."""

    rows: tuple[tuple[bytes, bytes | Record], ...] = ()
    """Without `Scan.file`, this replaces `entries`. Most keys then have their stored row, which
    the peer has verified but not decoded (`dynamo.kernel.storage.row_codec`)."""

    long_down: tuple[str, ...] = ()
    """As in `ReadReply`."""

    lost: tuple[bytes, ...] = ()
    """The files in this range of which the peer has found a version to be lost."""


class Scan(PeerRequest[ScanReply], frozen=True, tag=4):
    """Ask for the keys of a bucket in byte order."""

    lane = SCANS
    needs_same_ring = True

    bucket_id: bytes
    after: bytes
    """Return only keys after this one."""

    prefix: bytes
    limit: int
    strict: bool = False
    """Also report owners that are down, if they may hold data that the peer lost."""

    file: bool = False
    """Return only the key `prefix` and its co-located records, such as its object versions."""

    full: bool = False
    """Return versions with their content."""

    marks_corrupt: bool = True
    """Reserved position. It must be True."""

    page: int = 0
    """If nonzero, the page size of the listing that this scan serves. The peer then skips records
    that the listing probably does not need (`dynamo.kernel.replica.page_reader`), and `limit`
    counts only listed files."""

    delimiter: bytes = b""
    """The delimiter by which the listing groups keys into common prefixes."""

    all_versions: bool = False
    """True if the listing includes noncurrent versions and delete markers."""

    unlisted_max: int = 0
    """If nonzero, end the reply after this many consecutive records that add nothing to the page,
    because the coordinator will try `FindDeadRange`."""

    with_body: bool = False
    """With `full`, try to include the newest version's body even if it is stored apart."""

    as_rows: bool = True
    """Reserved position. It must be True."""

    def select_lane(self) -> RequestLane:
        """A batch takes as long as its slowest request, so reads do not share one with listings."""
        return FILE_SCANS if self.file else SCANS


class DeadRangeReply(PeerReply, frozen=True, tag=170):
    last: bytes
    """The position up to which all keys are dead, inclusive."""

    done: bool
    """False if the peer ran out of time, so that the range may be longer."""

    awaiting: tuple[str, ...] = ()
    """As in `ScanReply`."""


class FindDeadRange(PeerRequest[DeadRangeReply], frozen=True, tag=170):
    """Ask how far the keys after `after` satisfy `rule`, at most up to `until`.

    With a rule for files, both positions must lie between files.
    """

    lane = SCANS
    needs_same_ring = True

    bucket_id: bytes
    after: bytes
    until: bytes
    rule: DeadRule
    strict: bool
    """As in `Scan`."""


class BucketsReply(PeerReply, frozen=True, tag=5):
    """The reply to `BucketRead`, `BucketMerge`, `BucketList` and `BucketForward`."""

    buckets: tuple[Bucket, ...]
    done: bool = True
    """True if there are no more buckets."""

    stamp: int = 0
    """For `BucketRead`, the highest timestamp that the member has issued or seen."""


class BucketRead(PeerRequest[BucketsReply], frozen=True, tag=5):
    """Request the peer's metadata for a bucket name."""

    lane = READS

    name: str


class BucketMerge(PeerRequest[BucketsReply], frozen=True, tag=6):
    """Merge these bucket states into the peer's. The reply has the peer's resulting states."""

    lane = WRITES

    buckets: tuple[Bucket, ...]


class BucketList(PeerRequest[BucketsReply], frozen=True, tag=7):
    """Ask for all bucket states, including deleted ones, after the name `after`."""

    lane = READS

    after: str = ""


class BucketDifferenceReply(PeerReply, frozen=True, tag=22):
    ranges: tuple[tuple[str, int], ...] = ()
    """The prefixes and digests of the smaller ranges, if the range is too large to list."""

    buckets: tuple[Bucket, ...] = ()
    following: bytes = b""
    """The `start` of the next page, or b"" after the last one."""

    is_indexed: bool = True
    """False if the peer cannot compare ranges, so that `BucketList` is needed."""


class BucketDifference(PeerRequest[BucketDifferenceReply], frozen=True, tag=22):
    """Ask for the states that the sender lacks in a range of name hashes."""

    lane = READS

    prefix: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{0,8}\Z")]
    digests: tuple[int, ...] | None
    """The digests of the sender's states in the range, or None if they are too many."""

    start: bytes = b""


class BucketClaimReply(PeerReply, frozen=True, tag=6):
    coordinator: str
    bucket: Bucket
    new: bool
    """True if the request may create the bucket."""


class BucketClaim(PeerRequest[BucketClaimReply], frozen=True, tag=8):
    """Request a short lease on creating this generation of a bucket. Nothing is created.

    It is denied if another request holds the lease, or if the generation already exists.
    """

    lane = READS

    name: str
    generation: int
    request: str


class BucketSizesReply(PeerReply, frozen=True, tag=19):
    sizes: tuple[tuple[bytes, int, int], ...]
    """(bucket id, file count, bytes) of the replicas that the peer owns, per bucket."""

    complete: bool
    """False if the peer knows that it has missed writes."""

    hidden: tuple[tuple[bytes, int, bool], ...] = ()
    """For buckets with versioning: the id, how many of the files in `sizes` are old versions or
    delete markers, and whether that number is exact."""


class BucketSizes(PeerRequest[BucketSizesReply], frozen=True, tag=19):
    """Request the file count and bytes that the peer owns in each bucket."""

    lane = READS


class BucketForward(PeerRequest[BucketsReply], frozen=True, tag=16):
    """Ask the peer to forward a bucket state to the member `to`, which the sender cannot reach."""

    lane = RELAYS

    to: str
    bucket: Bucket


class ChunksReply(PeerReply, frozen=True, tag=7):
    """Digests of the requested chunks that the peer does not have."""

    digests: tuple[bytes, ...]


class ChunksMissing(PeerRequest[ChunksReply], frozen=True, tag=9):
    """Ask which of these chunks are not on the peer's disk."""

    lane = CHUNK_LISTS

    digests: tuple[bytes, ...]
    upload: bytes = b""
    """The upload for which the peer pins the chunks that it has. With no `digests`, the request
    only renews that upload's pins."""


class ChunksVerify(PeerRequest[ChunksReply], frozen=True, tag=20):
    """Ask the peer to verify these chunks and report those that are missing or corrupt."""

    lane = VERIFICATIONS

    digests: tuple[bytes, ...]


class RecordsVerifyReply(PeerReply, frozen=True, tag=21):
    records: tuple[Record, ...]
    """The owned records without content, in request order. A missing or corrupt one is empty. The
    list may be truncated, but has at least one entry."""

    share: float
    """As in `PullReply`."""

    def payload_bytes(self) -> int:
        return sum(map(estimate_record_size, self.records))


class RecordsVerify(PeerRequest[RecordsVerifyReply], frozen=True, tag=21):
    """Ask the peer to read these (bucket id, key) pairs and their bodies from its device."""

    lane = READ_BACKS
    needs_same_ring = True

    keys: tuple[tuple[bytes, bytes], ...]


class ChunksDiscard(PeerRequest[ChunksReply], frozen=True, tag=10):
    """Tell the peer to free the chunks of a failed upload, except those that records refer to."""

    lane = WRITES

    digests: tuple[bytes, ...]
    upload: bytes = b""
    """The upload id (`dynamo.kernel.storage.records.chunk_pins`)."""


class ChunksKeep(PeerRequest[ChunksReply], frozen=True, tag=18):
    """Lease chunks for a download, so that a concurrent delete does not free them.

    Replaces the previous lease of the same `reader`.
    """

    lane = CHUNK_LISTS

    reader: str
    digests: tuple[bytes, ...]
    seconds: float
    """Duration of the lease."""

    checks: int = 10
    """Number of leading chunks to check for existence."""


class VersionKeep(PeerRequest[ChunksReply], frozen=True, tag=190):
    """Like `ChunksKeep`, for the chunks of a version from index `first` up to `stop`.

    Fails with `MissingChunks` if the peer lacks the version. The lease holds even then, because the
    peer may have fragments, or receive the version later.
    """

    lane = CHUNK_LISTS

    reader: str
    bucket_id: bytes
    key: bytes
    version: str
    """The `Version.id`."""

    first: Annotated[int, msgspec.Meta(ge=0)]
    stop: Annotated[int, msgspec.Meta(ge=0)]
    first_digest: bytes
    seconds: float = 0.0
    """Duration of the lease. Zero ends it."""


class InspectReply(PeerReply, frozen=True, tag=8):
    owned: Record
    """The record that the peer stores as an owner."""

    held: Record
    """The record that the peer stores as a hint."""

    hint_for: tuple[str, ...]
    """Owners for which the peer keeps a hint of this key."""

    exchanged: float | None = None
    """Time when the partition was last compared with another owner, in seconds since the epoch."""


class Inspect(PeerRequest[InspectReply], frozen=True, tag=11):
    """Request a key's owned and hinted records separately, without content."""

    lane = READS

    bucket_id: bytes
    key: bytes


class ErrorReply(PeerReply, frozen=True, tag=99):
    """A serialised `DynamoError` (`dynamo.kernel.wire.error_codec`)."""

    code: str

    detail: str

    numbers: tuple[int, ...] = ()
    digests: tuple[bytes, ...] = ()
    texts: tuple[str, ...] = ()


MESSAGES = (
    Read,
    Merge,
    MergeDamaged,
    PullAgain,
    PullAgainReply,
    Reserve,
    StampRead,
    Scan,
    FindDeadRange,
    BucketRead,
    BucketMerge,
    BucketList,
    BucketDifference,
    BucketClaim,
    BucketSizes,
    BucketForward,
    ChunksMissing,
    ChunksVerify,
    RecordsVerify,
    ChunksDiscard,
    ChunksKeep,
    VersionKeep,
    ChunkListRead,
    Inspect,
    ReadReply,
    MergeReply,
    ReserveReply,
    StampReply,
    ScanReply,
    DeadRangeReply,
    BucketsReply,
    BucketDifferenceReply,
    BucketClaimReply,
    BucketSizesReply,
    ChunksReply,
    RecordsVerifyReply,
    ChunkListReply,
    InspectReply,
    ErrorReply,
)
