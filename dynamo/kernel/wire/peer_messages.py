"""Messages between nodes: batches of requests over HTTP, and their replies.

A request body is one format byte and a msgpack array of requests. The response has one reply for
each of them, in the same order. Between members, both also carry the sender's `MessageOrigin`. If a
request fails, its reply is an `ErrorReply`, and the others are not affected.

docs/PROTOCOL.md lists all messages. `tag` identifies a message in its encoding. Tags and the order
of fields must never change.
"""

from __future__ import annotations

from collections.abc import Sequence
from types import GenericAlias
from typing import Any, Generic, TypeVar

import msgspec
from msgspec import defstruct
from msgspec.msgpack import Decoder

from dynamo.errors import PeerBroke
from dynamo.features.conditions.messages import (
    Accept,
    Accepted,
    Outbid,
    Prepare,
    Promised,
    ProposalsReply,
    TakeOver,
)
from dynamo.features.deliveries.messages import DeliveriesRead, DeliveriesReply
from dynamo.features.feed.messages import (
    FeedLook,
    FeedLookReply,
    FeedRead,
    FeedReadReply,
    FeedWake,
    FeedWakeReply,
)
from dynamo.features.first_release.messages import BucketMake, Coordinate, CoordinateReply
from dynamo.features.multicore.messages import HostAnswer, HostQuestion
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.record import Record
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.control_messages import (
    LayoutAccept,
    LayoutLearn,
    LayoutPrepare,
    LayoutRead,
    LayoutReply,
    TombstoneCheck,
    TombstoneCheckReply,
    TombstoneDrain,
    TombstoneDrainReply,
    TombstoneFence,
    TombstonePurge,
)
from dynamo.kernel.wire.control_messages import PeerReply as PeerReply
from dynamo.kernel.wire.control_messages import PeerRequest as PeerRequest
from dynamo.kernel.wire.control_messages import Reserve as Reserve
from dynamo.kernel.wire.control_messages import ReserveReply as ReserveReply
from dynamo.kernel.wire.control_messages import StampRead as StampRead
from dynamo.kernel.wire.control_messages import StampReply as StampReply

FORMAT = b"\x01"
"""First byte of a batch without an origin."""

ENVELOPE = b"\x02"
"""First byte of a batch with an origin."""

T = TypeVar("T")


class Read(PeerRequest, frozen=True, array_like=True, tag=1):
    """Ask for the record of a key, with owned and hinted copies merged."""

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


class Merge(PeerRequest, frozen=True, array_like=True, tag=2):
    """Merge `record` into the peer's copy."""

    bucket_id: bytes
    key: bytes
    record: Record
    latest: bool = False
    """Keep only the latest version."""

    hint_for: str = ""
    """The owner for which the peer is a fallback. The copy is then stored with a hint."""


class Scan(PeerRequest, frozen=True, array_like=True, tag=4):
    """Ask for the keys of a bucket in byte order."""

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


class BucketRead(PeerRequest, frozen=True, array_like=True, tag=5):
    """Ask for the state of a bucket name."""

    name: str


class BucketMerge(PeerRequest, frozen=True, array_like=True, tag=6):
    """Merge these bucket states into the peer's. The reply has the peer's resulting states."""

    buckets: tuple[Bucket, ...]


class BucketList(PeerRequest, frozen=True, array_like=True, tag=7):
    """Ask for all bucket states, including deleted ones, after the name `after`."""

    after: str = ""


class BucketClaim(PeerRequest, frozen=True, array_like=True, tag=8):
    """Ask if `request` may create this generation of a bucket. This does not create anything.

    The answer is no if another request asked first, or if the bucket has this generation already.
    """

    name: str
    generation: int
    request: str


class BucketSizes(PeerRequest, frozen=True, array_like=True, tag=19):
    """Ask how much the peer owns of each bucket."""


class BucketForward(PeerRequest, frozen=True, array_like=True, tag=16):
    """Ask the peer to forward a bucket state to the member `to`, which the sender cannot reach."""

    to: str
    bucket: Bucket


class ChunksMissing(PeerRequest, frozen=True, array_like=True, tag=9):
    """Ask which of these chunks are not on the peer's disk."""

    digests: tuple[bytes, ...]
    upload: bytes = b""
    """Name of the upload for which the peer keeps the other chunks. Without `digests`, the request
    only says that this upload goes on."""


class ChunksVerify(PeerRequest, frozen=True, array_like=True, tag=20):
    """Ask the peer to read these chunks, and to tell which of them it does not have intact."""

    digests: tuple[bytes, ...]


class ChunksDiscard(PeerRequest, frozen=True, array_like=True, tag=10):
    """Tell the peer to free the chunks of a failed upload, except those that records refer to."""

    digests: tuple[bytes, ...]
    upload: bytes = b""
    """Name of the upload (`dynamo.kernel.storage.records.chunk_uses`)."""


class ChunksKeep(PeerRequest, frozen=True, array_like=True, tag=18):
    """Ask the peer to keep chunks for a download, even if no record refers to them any more.

    This replaces the last request of the same `reader`.
    """

    reader: str
    digests: tuple[bytes, ...]
    seconds: float
    """Time after which the chunks may be freed."""


class Inspect(PeerRequest, frozen=True, array_like=True, tag=11):
    """Ask for the owned copy and the hinted copy of a key, each by itself and without content."""

    bucket_id: bytes
    key: bytes


class TreeRoots(PeerRequest, frozen=True, array_like=True, tag=12):
    """Compare the Merkle trees of partitions, for buckets with a certain number of copies."""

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


class TreeLevel(PeerRequest, frozen=True, array_like=True, tag=13):
    """Ask for the hashes of the children of these nodes. The root has level 0."""

    copies: int
    partition: int
    level: int
    nodes: tuple[int, ...]


class TreeKeys(PeerRequest, frozen=True, array_like=True, tag=14):
    """Ask for the keys in these leaves, in order, after the position `after`."""

    copies: int
    partition: int
    leaves: tuple[int, ...]
    after: bytes = b""


class Pull(PeerRequest, frozen=True, array_like=True, tag=15):
    """Ask for the complete records of these keys, of which each is a bucket id and a key."""

    keys: tuple[tuple[bytes, bytes], ...]


class ReadReply(PeerReply, frozen=True, array_like=True, tag=1):
    """The reply to `Read`."""

    record: Record
    awaiting: tuple[str, ...] = ()
    """Members that may hold writes which the peer missed. The answer counts only together with
    theirs."""


class MergeReply(PeerReply, frozen=True, array_like=True, tag=2):
    """The reply to `Merge`, sent when the merge is on disk."""

    context: dict[str, int]
    """The causal context of the merged record."""


class ScanReply(PeerReply, frozen=True, array_like=True, tag=4):
    """The reply to `Scan`."""

    entries: tuple[tuple[bytes, Record], ...]
    """Keys, and their records without content."""

    done: bool
    """True if there are no more keys."""

    awaiting: tuple[str, ...] = ()
    """Same meaning as in `ReadReply`."""

    corrupt: tuple[bytes, ...] = ()
    """Those of the keys whose record is corrupt on the peer. Their entries are empty."""


class BucketsReply(PeerReply, frozen=True, array_like=True, tag=5):
    """The reply to `BucketRead`, `BucketMerge`, `BucketList` and `BucketForward`."""

    buckets: tuple[Bucket, ...]
    done: bool = True
    """True if there are no more buckets."""

    stamp: int = 0
    """In the reply to `BucketRead`, the highest stamp that the member has given or seen."""


class BucketClaimReply(PeerReply, frozen=True, array_like=True, tag=6):
    """The reply to `BucketClaim`."""

    coordinator: str
    bucket: Bucket
    new: bool
    """True if the request may create the bucket."""


class BucketSizesReply(PeerReply, frozen=True, array_like=True, tag=19):
    """The reply to `BucketSizes`."""

    sizes: tuple[tuple[bytes, int, int], ...]
    """Bucket id, number of files and bytes of each bucket of which the peer owns something."""

    complete: bool
    """False if the peer knows that it has missed writes."""

    hidden: tuple[tuple[bytes, int, bool], ...] = ()
    """For buckets with versioning: the id, how many of the files in `sizes` are old versions or
    delete markers, and whether that number is exact."""


class ChunksReply(PeerReply, frozen=True, array_like=True, tag=7):
    """Digests of the requested chunks that the peer does not have."""

    digests: tuple[bytes, ...]


class InspectReply(PeerReply, frozen=True, array_like=True, tag=8):
    """The reply to `Inspect`."""

    owned: Record
    """The peer's copy as an owner."""

    held: Record
    """The peer's copy as a fallback."""

    hint_for: tuple[str, ...]
    """Owners for which the peer keeps a hint of this key."""

    exchanged: float | None = None
    """Time when the partition was last compared with another owner, in seconds since the epoch."""


class TreeRootsReply(PeerReply, frozen=True, array_like=True, tag=9):
    """The reply to `TreeRoots`."""

    roots: tuple[bytes, ...]
    """The peer's root of each partition, b"" if it is not known yet."""


class TreeLevelReply(PeerReply, frozen=True, array_like=True, tag=10):
    """The reply to `TreeLevel`."""

    hashes: bytes
    """Eight bytes for each child, in order."""


class TreeKeysReply(PeerReply, frozen=True, array_like=True, tag=11):
    """The reply to `TreeKeys`."""

    keys: tuple[tuple[bytes, bytes, int], ...]
    """Bucket id, key and fingerprint of each key, ordered by position."""

    last: bytes = b""
    """Position up to which the list is complete, b"" if there is nothing more."""


class PullReply(PeerReply, frozen=True, array_like=True, tag=12):
    """The reply to `Pull`."""

    records: tuple[bytes, ...]
    """Rows as they are on disk, in the order of the keys. b"" stands for a missing record.

    There is at least one row. If not all fit into the message, the last ones are left out.
    """

    share: float = 1.0
    """Share of time from 0 to 1 that background work may use on the peer. The sender of the `Pull`
    pauses accordingly."""


class ErrorReply(PeerReply, frozen=True, array_like=True, tag=99):
    """An error, with all that the receiver needs to raise it again."""

    code: str
    """The stable code of the error."""

    detail: str
    """Its text."""

    numbers: tuple[int, ...] = ()
    digests: tuple[bytes, ...] = ()
    texts: tuple[str, ...] = ()


AnyOp = (
    Read
    | Merge
    | Reserve
    | Scan
    | BucketRead
    | BucketMerge
    | BucketList
    | BucketClaim
    | BucketForward
    | BucketSizes
    | ChunksMissing
    | ChunksVerify
    | ChunksDiscard
    | ChunksKeep
    | Inspect
    | TreeRoots
    | TreeLevel
    | TreeKeys
    | Pull
    | StampRead
    | TombstoneCheck
    | TombstoneDrain
    | TombstoneFence
    | TombstonePurge
    | LayoutRead
    | LayoutPrepare
    | LayoutAccept
    | LayoutLearn
    | Prepare
    | Accept
    | TakeOver
    | FeedRead
    | FeedLook
    | FeedWake
    | DeliveriesRead
    | HostQuestion
)
AnyReply = (
    ReadReply
    | MergeReply
    | ReserveReply
    | ScanReply
    | BucketsReply
    | BucketClaimReply
    | BucketSizesReply
    | ChunksReply
    | InspectReply
    | TreeRootsReply
    | TreeLevelReply
    | TreeKeysReply
    | PullReply
    | StampReply
    | TombstoneCheckReply
    | TombstoneDrainReply
    | LayoutReply
    | Promised
    | Accepted
    | Outbid
    | ProposalsReply
    | FeedReadReply
    | FeedLookReply
    | FeedWakeReply
    | DeliveriesReply
    | HostAnswer
    | ErrorReply
)


FirstOp = Coordinate | BucketMake
FirstReply = CoordinateReply | ErrorReply
"""The messages that only members of the first release send."""

_encode = msgspec.msgpack.Encoder().encode


class _BatchDecoder(Generic[T]):
    """Decodes batches of one union of messages, or else of the union of the first release."""

    def __init__(self, usual: Any, first: Any) -> None:
        self._decoders: dict[bytes, list[Decoder[Any]]] = {FORMAT: [], ENVELOPE: []}
        for union in (usual, first):
            batch = GenericAlias(list, union)
            fields = [("origin", MessageOrigin), ("batch", batch)]
            self._decoders[FORMAT].append(Decoder(batch))
            self._decoders[ENVELOPE].append(Decoder(defstruct("Envelope", fields, array_like=True)))

    def open(self, data: bytes) -> tuple[MessageOrigin | None, list[T]]:
        """Return the sender and the messages in a body. Raises `PeerBroke` if it is not valid."""
        form, why = data[:1], ""
        if form not in self._decoders:
            raise PeerBroke("peer", "sent a batch of unknown format")
        for decoder in self._decoders[form]:
            try:
                found = decoder.decode(memoryview(data)[1:])
            except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
                why = why or str(error)
            else:
                return (found.origin, found.batch) if form == ENVELOPE else (None, found)
        raise PeerBroke("peer", f"sent a batch that does not decode: {why}")


open_ops = _BatchDecoder[AnyOp | FirstOp](AnyOp, FirstOp).open
open_replies = _BatchDecoder[AnyReply | FirstReply](AnyReply, FirstReply).open


def encode(
    batch: Sequence[PeerRequest] | Sequence[PeerReply], origin: MessageOrigin | None = None
) -> bytes:
    """Return a batch as bytes. `origin` is the sender, if it is a member."""
    if origin is None:
        return FORMAT + _encode(batch)
    return ENVELOPE + _encode((origin, batch))


def decode_ops(data: bytes) -> list[AnyOp | FirstOp]:
    """Return the requests in a body. Raises `PeerBroke` if the body is not valid."""
    return open_ops(data)[1]


def decode_replies(data: bytes) -> list[AnyReply | FirstReply]:
    """Return the replies in a body. Raises `PeerBroke` if the body is not valid."""
    return open_replies(data)[1]
