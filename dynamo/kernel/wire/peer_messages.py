"""The kernel's messages about records, buckets, chunks and Merkle trees: requests, then replies.

`dynamo.kernel.replica.local` answers most of them. `dynamo.kernel.wire.message` explains the
attributes of a request.
"""

from __future__ import annotations

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.chunk_spans import ChunkList
from dynamo.kernel.model.record import Record
from dynamo.kernel.model.size_limits import size_of
from dynamo.kernel.wire.message import READS, RELAYS, WRITES, Lane, PeerReply, PeerRequest
from dynamo.kernel.wire.protocol import (
    BRIEF_READS,
    REDUNDANCY_REPORTS,
    RESERVED_DOTS,
    VERIFIED_CHUNKS,
)

SCANS = Lane(2)
CHUNK_LISTS = Lane(2)
VERIFICATIONS = Lane(2)
TREES = Lane(1)
PULLS = Lane(2)


class ReadReply(PeerReply, frozen=True, tag=1):
    """The reply to `Read`."""

    record: Record
    awaiting: tuple[str, ...] = ()
    """Members that may hold writes which the peer missed. The answer counts only together with
    theirs."""

    def payload_bytes(self) -> int:
        return size_of(self.record)


class Read(PeerRequest[ReadReply], frozen=True, tag=1):
    """Ask for the record of a key, with owned and hinted copies merged."""

    lane = READS
    is_foreground = needs_same_ring = True

    bucket_id: bytes
    key: bytes
    full: bool
    """Include the content of the versions."""

    strict: bool = False
    """Let the answer depend also on owners that are down, if they may hold data that was lost
    here."""

    replaces: bool = False
    """True if a write will replace what is read. A corrupt record that no node can repair then
    fails no request, and the reply has what was merged into it since."""

    is_background: bool = False
    """True if background work sends this, so that its latency is not taken for a client's."""

    brief: bool = False
    """True if long lists of chunks may be left out, although `full` is true."""

    def has_client(self) -> bool:
        return not self.is_background


class ChunkListReply(PeerReply, frozen=True, tag=110):
    """The reply to `ChunkListRead`. It may have more chunks than were asked for."""

    chunks: ChunkList

    def payload_bytes(self) -> int:
        return 40 * len(self.chunks.digests)


class ChunkListRead(PeerRequest[ChunkListReply], frozen=True, tag=110):
    """Ask for the chunks in which a version has its bytes from `start` up to `stop`.

    It fails with `MissingChunks` if the peer does not have the version.
    """

    lane = READS
    since = BRIEF_READS
    is_foreground = True

    bucket_id: bytes
    key: bytes
    version: str
    """The `Version.id`."""

    start: int
    stop: int


class MergeReply(PeerReply, frozen=True, tag=2):
    """The reply to `Merge`, sent when the merge is on disk."""

    context: dict[str, int]
    """The causal context of the merged record."""


class Merge(PeerRequest[MergeReply], frozen=True, tag=2):
    """Merge `record` into the peer's copy."""

    lane = WRITES
    is_foreground = needs_same_ring = is_fenced = True

    bucket_id: bytes
    key: bytes
    record: Record
    latest: bool = False
    """Keep only the latest version."""

    hint_for: str = ""
    """The owner for which the peer is a fallback. The copy is then stored with a hint."""

    is_background: bool = False
    """Same meaning as in `Read`."""

    def has_client(self) -> bool:
        return not self.is_background

    def payload_bytes(self) -> int:
        return len(self.key) + size_of(self.record)


class MergeDamaged(PeerRequest[MergeReply], frozen=True, tag=150):
    """Merge `record` into the peer's copy although no member has the chunks `lost`."""

    lane = WRITES
    since = REDUNDANCY_REPORTS
    needs_same_ring = is_fenced = True

    bucket_id: bytes
    key: bytes
    record: Record
    latest: bool
    lost: tuple[bytes, ...]

    def payload_bytes(self) -> int:
        return len(self.key) + size_of(self.record) + 40 * len(self.lost)


class PullAgainReply(PeerReply, frozen=True, tag=143):
    """The reply to `PullAgain`."""

    is_promised: bool


class PullAgain(PeerRequest[PullAgainReply], frozen=True, tag=143):
    """Ask a future owner to repeat its transfer before it reports that it is ready for `layout`."""

    lane = READS
    since = REDUNDANCY_REPORTS

    layout: int


class ReserveReply(PeerReply, frozen=True, tag=3):
    """The reserved dot, and what the new version has to respect."""

    actor: str
    counter: int
    stamp: int
    """The new version's stamp must be higher than this one."""

    record: Record
    """The owner's record of the key, without the versions that the write replaces."""

    def payload_bytes(self) -> int:
        return size_of(self.record)


class Reserve(PeerRequest[ReserveReply], frozen=True, tag=3):
    """Ask an owner to reserve a dot for a write that the sender publishes.

    This changes no record. So it does no harm if the request is handled late or twice.
    """

    lane = READS
    since = RESERVED_DOTS
    is_foreground = needs_same_ring = True

    bucket_id: bytes
    key: bytes
    write: bytes
    """Id of the write. Empty for a delete that needs no dot."""

    context: dict[str, int] | None
    """The context that the client sent. None stands for all that the owner holds."""

    latest: bool = False


class StampReply(PeerReply, frozen=True, tag=17):
    """The reply to `StampRead`."""

    stamp: int
    """The highest stamp, 0 if there is no version."""

    knows_write: bool = False
    """True if another try of the write is stored here, or was replaced."""

    others: tuple[tuple[int, bool], ...] = ()
    """The answers for further keys, which only earlier releases send."""


class StampRead(PeerRequest[StampReply], frozen=True, tag=17):
    """Ask for the highest stamp of a key.

    In buckets that keep the latest version, a new write must have a higher one.
    """

    lane = READS
    since = RESERVED_DOTS
    is_foreground = needs_same_ring = True

    bucket_id: bytes
    key: bytes
    write: bytes = b""
    """Id of a write that the client may repeat, else empty."""

    others: tuple[tuple[bytes, bytes, bytes], ...] = ()
    """Further keys, which only earlier releases send. They ask again for those without answer."""


class ScanReply(PeerReply, frozen=True, tag=4):
    """The reply to `Scan`."""

    entries: tuple[tuple[bytes, Record], ...]
    """Keys, and their records without content."""

    done: bool
    """True if there are no more keys."""

    awaiting: tuple[str, ...] = ()
    """Same meaning as in `ReadReply`."""

    corrupt: tuple[bytes, ...] = ()
    """The keys whose record is corrupt on the peer. Their entries are empty."""

    gaps: tuple[tuple[int, int], ...] = ()
    """The index of an entry, and the length of a prefix of its key, in order. The peer has left out
    the further keys with this prefix, if there are any."""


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
    """Same meaning as in `Read`."""

    file: bool = False
    """Return only the file with the key `prefix`, and its companions."""

    full: bool = False
    """Return versions with their content."""

    marks_corrupt: bool = False
    """List keys with a corrupt record in `ScanReply.corrupt`. Otherwise such a record fails the
    request."""

    page: int = 0
    """If this is not 0, the keys are for a listing that needs so many files and folders. The peer
    then leaves out what it probably does not need (`dynamo.kernel.replica.scanning`), and `limit`
    counts only the files that it would list. Releases before 0.4.0 ignore this."""

    delimiter: bytes = b""
    """Ends the name of a folder in that listing."""

    all_versions: bool = False
    """True if that listing shows old versions and delete markers too."""


class BucketsReply(PeerReply, frozen=True, tag=5):
    """The reply to `BucketRead`, `BucketMerge`, `BucketList` and `BucketForward`."""

    buckets: tuple[Bucket, ...]
    done: bool = True
    """True if there are no more buckets."""

    stamp: int = 0
    """In the reply to `BucketRead`, the highest stamp that the member has given or seen."""


class BucketRead(PeerRequest[BucketsReply], frozen=True, tag=5):
    """Ask for the state of a bucket name."""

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


class BucketClaimReply(PeerReply, frozen=True, tag=6):
    """The reply to `BucketClaim`."""

    coordinator: str
    bucket: Bucket
    new: bool
    """True if the request may create the bucket."""


class BucketClaim(PeerRequest[BucketClaimReply], frozen=True, tag=8):
    """Ask if `request` may create this generation of a bucket. This does not create anything.

    The answer is no if another request asked first, or if the bucket has this generation already.
    """

    lane = READS
    since = RESERVED_DOTS

    name: str
    generation: int
    request: str


class BucketSizesReply(PeerReply, frozen=True, tag=19):
    """The reply to `BucketSizes`."""

    sizes: tuple[tuple[bytes, int, int], ...]
    """Bucket id, number of files and bytes of each bucket of which the peer owns something."""

    complete: bool
    """False if the peer knows that it has missed writes."""

    hidden: tuple[tuple[bytes, int, bool], ...] = ()
    """For buckets with versioning: the id, how many of the files in `sizes` are old versions or
    delete markers, and whether that number is exact."""


class BucketSizes(PeerRequest[BucketSizesReply], frozen=True, tag=19):
    """Ask how much the peer owns of each bucket."""

    lane = READS
    since = RESERVED_DOTS


class BucketForward(PeerRequest[BucketsReply], frozen=True, tag=16):
    """Ask the peer to forward a bucket state to the member `to`, which the sender cannot reach."""

    lane = RELAYS
    since = RESERVED_DOTS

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
    """Name of the upload for which the peer keeps the other chunks. Without `digests`, the request
    only says that this upload goes on."""


class ChunksVerify(PeerRequest[ChunksReply], frozen=True, tag=20):
    """Ask the peer to read these chunks, and to tell which of them it does not have intact."""

    lane = VERIFICATIONS
    since = VERIFIED_CHUNKS

    digests: tuple[bytes, ...]


class ChunksDiscard(PeerRequest[ChunksReply], frozen=True, tag=10):
    """Tell the peer to free the chunks of a failed upload, except those that records refer to."""

    lane = WRITES

    digests: tuple[bytes, ...]
    upload: bytes = b""
    """Name of the upload (`dynamo.kernel.storage.records.chunk_pins`)."""


class ChunksKeep(PeerRequest[ChunksReply], frozen=True, tag=18):
    """Ask the peer to keep chunks for a download, even if no record refers to them any more.

    This replaces the last request of the same `reader`.
    """

    lane = CHUNK_LISTS
    since = RESERVED_DOTS

    reader: str
    digests: tuple[bytes, ...]
    seconds: float
    """Time after which the chunks may be freed."""


class InspectReply(PeerReply, frozen=True, tag=8):
    """The reply to `Inspect`."""

    owned: Record
    """The peer's copy as an owner."""

    held: Record
    """The peer's copy as a fallback."""

    hint_for: tuple[str, ...]
    """Owners for which the peer keeps a hint of this key."""

    exchanged: float | None = None
    """Time when the partition was last compared with another owner, in seconds since the epoch."""


class Inspect(PeerRequest[InspectReply], frozen=True, tag=11):
    """Ask for the owned copy and the hinted copy of a key, each by itself and without content."""

    lane = READS

    bucket_id: bytes
    key: bytes


class TreeRootsReply(PeerReply, frozen=True, tag=9):
    """The reply to `TreeRoots`."""

    roots: tuple[bytes, ...]
    """The peer's root of each partition, b"" if it is not known yet."""

    incomplete: tuple[int, ...] = ()
    """The partitions that the peer cannot recover, because its disk is full. The sender has to pull
    them from every other owner too."""


class TreeRoots(PeerRequest[TreeRootsReply], frozen=True, tag=12):
    """Compare the Merkle trees of partitions, for buckets with a certain number of copies."""

    lane = TREES

    sender: str
    of: int
    """Number of partitions in the cluster, as the sender knows it."""

    copies: int
    """Number of copies of the buckets that are compared."""

    partitions: tuple[int, ...]
    roots: tuple[bytes, ...]
    """The sender's root hash of each partition."""

    refills: bool = False
    """True if the sender is recovering lost data. It then wants the roots even if the peer is
    recovering too."""

    basis: str = ""
    """A fingerprint of the bucket states from which the sender's trees were made, "" if unknown. If
    the peer has other states, its trees have other keys, and it sends no roots."""

    unrepaired: int = 0
    """Number of keys that still differ after a repair by the sender, because no member has their
    content. All others were equal."""

    takes_incomplete: bool = False
    """True if the sender is a new owner that heeds `TreeRootsReply.incomplete`."""


class TreeLevelReply(PeerReply, frozen=True, tag=10):
    """The reply to `TreeLevel`."""

    hashes: bytes
    """Eight bytes for each child, in order."""


class TreeLevel(PeerRequest[TreeLevelReply], frozen=True, tag=13):
    """Ask for the hashes of the children of these nodes. The root has level 0."""

    lane = TREES

    copies: int
    partition: int
    level: int
    nodes: tuple[int, ...]


class TreeKeysReply(PeerReply, frozen=True, tag=11):
    """The reply to `TreeKeys`."""

    keys: tuple[tuple[bytes, bytes, int], ...]
    """Bucket id, key and fingerprint of each key, ordered by position."""

    last: bytes = b""
    """Position up to which the list is complete, b"" if there is nothing more."""


class TreeKeys(PeerRequest[TreeKeysReply], frozen=True, tag=14):
    """Ask for the keys in these leaves, in order, after the position `after`."""

    lane = TREES

    copies: int
    partition: int
    leaves: tuple[int, ...]
    after: bytes = b""


class PullReply(PeerReply, frozen=True, tag=12):
    """The reply to `Pull`."""

    records: tuple[bytes, ...]
    """Rows as they are on disk, in the order of the keys. b"" stands for a missing record.

    There is at least one row. If not all fit into the message, the last ones are left out.
    """

    share: float = 1.0
    """Share of time from 0 to 1 that background work may use on the peer. The sender of the `Pull`
    pauses accordingly."""


class Pull(PeerRequest[PullReply], frozen=True, tag=15):
    """Ask for the complete records of these keys, of which each is a bucket id and a key."""

    lane = PULLS

    keys: tuple[tuple[bytes, bytes], ...]


class ErrorReply(PeerReply, frozen=True, tag=99):
    """An error, with all that the receiver needs to raise it again."""

    code: str
    """The stable code of the error."""

    detail: str
    """Its text."""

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
    BucketRead,
    BucketMerge,
    BucketList,
    BucketClaim,
    BucketSizes,
    BucketForward,
    ChunksMissing,
    ChunksVerify,
    ChunksDiscard,
    ChunksKeep,
    ChunkListRead,
    Inspect,
    TreeRoots,
    TreeLevel,
    TreeKeys,
    Pull,
    ReadReply,
    MergeReply,
    ReserveReply,
    StampReply,
    ScanReply,
    BucketsReply,
    BucketClaimReply,
    BucketSizesReply,
    ChunksReply,
    ChunkListReply,
    InspectReply,
    TreeRootsReply,
    TreeLevelReply,
    TreeKeysReply,
    PullReply,
    ErrorReply,
)
