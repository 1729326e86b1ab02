"""The peer messages of erasure coding."""

from typing import Literal

import msgspec

from dynamo.api.erasure_coding import OrphanEntry
from dynamo.features.erasure_coding.rules.evidence import ContentState
from dynamo.features.erasure_coding.rules.placement import Terms
from dynamo.kernel.model.formats.fragments import Cut, Dots, content_id
from dynamo.kernel.model.record import Version
from dynamo.kernel.storage.disk.chunks import DIGEST_BYTES
from dynamo.kernel.wire.control_messages import TOMBSTONES, TombstoneCheckReply
from dynamo.kernel.wire.message import PeerReply, PeerRequest, RequestLane

BUILDS = RequestLane(4)
"""The request queue for builds, which occupy the peer for about a second."""

STRIPES = RequestLane(4)
SEARCHES = RequestLane(2)
CHORES = RequestLane(1)

Content = tuple[bytes, bytes, bytes]
"""Identifies a file's content: bucket id, record key and content id."""

HolderResponse = Literal["yes", "later", "list", "lost", "waits", "no"]
"""A holder's response for one file:

- `yes`: the fragment is committed;
- `later`: work is in progress, and continues with the next request;
- `list`: the holder needs the chunk list;
- `lost`: all members responded, and too few fragments remain;
- `waits`: the holder has another fragment of the file, and defers a second one;
- `no`: the fragment cannot be built or verified now.
"""


class CodedFile(msgspec.Struct, frozen=True, array_like=True):
    """A file to be stored in fragments, identified by key and content id."""

    key: bytes
    content: bytes
    chunks: tuple[bytes, ...] = ()
    """The chunk digests. Omitted unless the holder has answered `list`."""

    is_new_attempt: bool = False
    """True in the first request of an attempt to free data. Earlier verifications do not count."""

    old_k: int = 0
    """The k of the fragment that the sender wants to free, or 0 if it frees none."""

    dots: Dots = ()
    """The versions for which the sender needs the fragment. Empty if it moves one without dots."""

    chunk_bytes: int = 0
    """As in `Fragment`."""

    @classmethod
    def of_version(cls, key: bytes, version: Version) -> CodedFile:
        dots = ((version.actor, version.counter),)
        content = content_id(version.chunks)
        return cls(key, content, version.chunks, dots=dots, chunk_bytes=version.chunk_size)


class KeepReply(PeerReply, frozen=True, tag=100):
    answers: tuple[HolderResponse, ...]
    why: str = ""
    """Why the holder could not build or verify a fragment, if any answer is `no`."""

    share: float = 1.0
    """The share of time, from 0 to 1, that background work may use on the peer."""

    is_full: bool = False
    """True if the peer lacked space for its last fragment."""


class KeepFragments(PeerRequest[KeepReply], frozen=True, tag=100):
    """Ask a holder to build and confirm its fragment of each file, if it agrees on `terms`."""

    lane = BUILDS

    bucket_id: bytes
    terms: Terms
    files: tuple[CodedFile, ...]
    frees: bool = False
    """True if the sender will free data once all holders confirm, so they must verify first."""

    is_sparing: bool = False
    """True if another holder is down or full. The peer then builds a second fragment of a file only
    if the file has no redundancy left."""

    def payload_bytes(self) -> int:
        return sum(len(file.key) + (DIGEST_BYTES + 2) * len(file.chunks) for file in self.files)


TurnStep = Literal["check", "build", "release"]
"""`check` tests whether the fragment fits, `build` advances it, and `release` prompts the holder to
free superseded fragments."""


class BuildInTurn(PeerRequest[KeepReply], frozen=True, tag=160):
    """Ask a nearly full holder to convert one file (`low_space_conversion`).

    A `yes` in the reply is not a confirmation, and permits no deletion.
    """

    lane = BUILDS

    bucket_id: bytes
    terms: Terms
    file: CodedFile
    step: TurnStep

    def payload_bytes(self) -> int:
        return len(self.file.key) + (DIGEST_BYTES + 2) * len(self.file.chunks)


class FoundReply(PeerReply, frozen=True, tag=101):
    layout: int
    """The version of the peer's layout."""

    fragments: tuple[tuple[int, int], ...]
    """(k, index) of each of the peer's fragments of the file. A replica is (1, 0)."""

    chunks: tuple[bytes, ...]
    """The digests of the data chunks that the peer stores."""

    stripes: tuple[Stripe, ...]
    """The stripes for which the peer stores a parity chunk."""

    cuts: tuple[Cut, ...] = ()
    """How the file's last stripe is split into smaller chunks in each of the peer's fragments."""

    window: int = 0
    """The `window` of the request, if the peer has covered it."""


class FindChunks(PeerRequest[FoundReply], frozen=True, tag=101):
    """Ask which data and parity the peer stores for a file, starting at the chunk `digest`."""

    lane = SEARCHES

    bucket_id: bytes
    key: bytes
    digest: bytes
    window: int = 0
    """How many later chunks to cover, if more than usual."""


class YesReply(PeerReply, frozen=True, tag=102):
    """One boolean per item of the request, or none for a plain acknowledgement."""

    yes: tuple[bool, ...] = ()


class NameFragments(PeerRequest[YesReply], frozen=True, tag=102):
    """Report the sender's fragments to the primary owner, which purges unreferenced ones.

    The reply says of which contents the owner has a fragment itself.
    """

    lane = CHORES

    contents: tuple[Content, ...]
    superseded: tuple[Content, ...] = ()
    """Reserved position."""


class FragmentCheck(PeerRequest[TombstoneCheckReply], frozen=True, tag=103):
    """The first phase of a fragment purge: ask which contents the peer no longer references."""

    lane = TOMBSTONES

    sender: str
    ring: str
    number: int
    contents: tuple[Content, ...]


class FragmentPurge(PeerRequest[TombstoneCheckReply], frozen=True, tag=104):
    """The last phase of a fragment purge: delete the peer's fragments of these contents."""

    lane = TOMBSTONES

    sender: str
    number: int
    contents: tuple[Content, ...]

    is_for_leavers: bool = False
    """True if only members that are leaving may delete theirs."""


class BucketsFreed(PeerRequest[YesReply], frozen=True, tag=105):
    """Ask for each bucket if the peer knows that it is deleted, and has no record of it left."""

    lane = CHORES

    bucket_ids: tuple[bytes, ...]


class ContentStatesReply(PeerReply, frozen=True, tag=247):
    states: tuple[ContentState, ...]


class ReadContentStates(PeerRequest[ContentStatesReply], frozen=True, tag=247):
    """Ask for the peer's versions, fragments and evidence of these contents."""

    lane = CHORES

    contents: tuple[Content, ...]


class OrphansReply(PeerReply, frozen=True, tag=248):
    entries: tuple[OrphanEntry, ...]


class ListOrphans(PeerRequest[OrphansReply], frozen=True, tag=248):
    """Ask for a page of the orphans that the peer has found, with ids above `after`."""

    lane = CHORES

    after: str


class DiscardOrphans(PeerRequest[YesReply], frozen=True, tag=249):
    """Pass on the operator's consent. The reply has one item for each id that the peer knows."""

    lane = CHORES

    ids: tuple[str, ...]


class CodingReply(PeerReply, frozen=True, tag=106):
    buckets: tuple[BucketCoding, ...]
    lacks_fragments: bool
    """Reserved position."""


class ReadCoding(PeerRequest[CodingReply], frozen=True, tag=106):
    """Request the peer's erasure coding progress for each bucket."""

    lane = SEARCHES

    measures: bool = True
    """False to skip measuring disk usage, which reads all fragment rows."""


class FragmentsReply(PeerReply, frozen=True, tag=107):
    versions: tuple[tuple[str, bytes, bool], ...]
    """(version id, content id, `coded` flag) of each large version."""

    fragments: tuple[tuple[bytes, int, int], ...]
    """(content id, k, index) of each fragment."""


class ListFragments(PeerRequest[FragmentsReply], frozen=True, tag=107):
    """Ask for the large versions and the fragments that the peer has of a key."""

    lane = SEARCHES

    bucket_id: bytes
    key: bytes


class Source(msgspec.Struct, frozen=True, array_like=True):
    """A chunk of a stripe, and a member that has it."""

    index: int
    digest: bytes
    holder: str
    size: int = 0
    """The chunk's length, or 0 if unknown."""


class ComputedReply(PeerReply, frozen=True, tag=108):
    data: bytes
    digest: bytes = b""
    sizes: tuple[int, ...] = ()
    """The lengths of the stripe's data chunks. Like `digest`, set only for parity."""

    def payload_bytes(self) -> int:
        return len(self.data)


class ComputeChunk(PeerRequest[ComputedReply], frozen=True, tag=108):
    """Ask the peer to compute the chunk `index` of a stripe, and to send it."""

    lane = STRIPES

    k: int
    index: int
    sources: tuple[Source, ...]
    """One input per data chunk of the stripe. Parity is computed from the data chunks."""

    size: int = 0
    """The length of the chunk, unless it is parity."""

    chunk_bytes: int = 0
    """As in `Fragment`."""


class FragmentsLost(PeerRequest[YesReply], frozen=True, tag=109):
    """Have the peer check a bucket, because the sender lacks unknown fragments or their dots."""

    lane = CHORES

    bucket_id: bytes


class Stripe(msgspec.Struct, frozen=True, array_like=True):
    """A stripe with one of its parity chunks."""

    k: int
    chunks: tuple[bytes, ...]
    """The data chunks. The last stripe of a file may have fewer than k."""

    sizes: tuple[int, ...]
    index: int
    parity: bytes


class FragmentUsage(msgspec.Struct, frozen=True, array_like=True):
    """The measured fragments of a bucket on one member, in bytes. A shared chunk counts once."""

    stored: int
    """All fragments on the disk, including those that wait to be freed."""

    data: int
    data_stored: int
    """The data fragments before and after compression."""

    replicas: int
    """The size that the member's replicas would have without erasure coding or compression."""

    is_exact: bool
    """False if the figures come from a sample."""

    referenced: int = 0
    """The same as `replicas`, but a shared chunk counts each time."""

    free: int | None = None
    """The disk's free bytes when the measurement ended, if known."""


class BucketCoding(msgspec.Struct, frozen=True, array_like=True):
    """One member's erasure coding progress in a bucket. Sizes are bytes of the files it owns."""

    bucket_id: bytes
    coded: int
    stored: int
    """The size of the encoded versions' fragments on all members together."""

    waiting: int
    is_counted: bool
    """False until the member has seen all its records of the bucket."""

    is_busy: bool
    """True while the member checks, builds or moves fragments."""

    why: str
    """Why the member's erasure coding work is blocked, or ""."""

    is_checking: bool
    """True until the running holders have confirmed all of the member's encoded versions."""

    usage: FragmentUsage | None = None
    """None until the member has measured its fragments."""


MESSAGES = (
    KeepFragments,
    FindChunks,
    NameFragments,
    FragmentCheck,
    FragmentPurge,
    BucketsFreed,
    ReadContentStates,
    ListOrphans,
    DiscardOrphans,
    ReadCoding,
    ListFragments,
    ComputeChunk,
    FragmentsLost,
    BuildInTurn,
    KeepReply,
    FoundReply,
    YesReply,
    CodingReply,
    FragmentsReply,
    ComputedReply,
    ContentStatesReply,
    OrphansReply,
)
