"""The messages about fragments: requests, then replies."""

from __future__ import annotations

from typing import Literal

import msgspec

from dynamo.features.erasure_coding.rules.placement import Terms
from dynamo.kernel.model.formats.fragments import Cut
from dynamo.kernel.storage.disk.chunks import DIGEST_BYTES
from dynamo.kernel.wire.control_messages import TOMBSTONES, TombstoneCheckReply
from dynamo.kernel.wire.message import Lane, PeerReply, PeerRequest
from dynamo.kernel.wire.protocol import CODED_FILES, FULL_CLUSTERS

BUILDS = Lane(4)
"""For requests that make the peer work for a second."""

STRIPES = Lane(4)
SEARCHES = Lane(2)
CHORES = Lane(1)

Content = tuple[bytes, bytes, bytes]
"""A bucket id, the key of a record, and the id of a content that it has or had."""

Answer = Literal["yes", "later", "list", "lost", "waits", "no"]
"""The answer of a holder about one file:

- `yes`: its fragment is committed;
- `later`: it is making the fragment, and goes on when it is asked again;
- `list`: it needs the list of the chunks;
- `lost`: all members have answered, and too little is left of the file;
- `waits`: it has another fragment, and makes no second one while none could be freed;
- `no`: it cannot make the fragment now.
"""


class CodedFile(msgspec.Struct, frozen=True, array_like=True):
    """A content of a key."""

    key: bytes
    content: bytes
    chunks: tuple[bytes, ...] = ()
    """In a request they are left out, unless the holder has asked for them."""

    is_new_attempt: bool = False
    """True in the first request of an attempt to free data. Earlier verifications do not count."""


class KeepReply(PeerReply, frozen=True, tag=100):
    """The reply to `KeepFragments`."""

    answers: tuple[Answer, ...]
    why: str = ""
    """The reason for a `no`."""

    share: float = 1.0
    """The share of time, from 0 to 1, that background work may use on the peer."""

    is_full: bool = False
    """True if the peer's disk has refused its last fragment."""


class KeepFragments(PeerRequest[KeepReply], frozen=True, tag=100):
    """Ask a holder to have its fragment of each of these files, under these terms."""

    lane = BUILDS
    since = CODED_FILES

    bucket_id: bytes
    terms: Terms
    files: tuple[CodedFile, ...]
    frees: bool = False
    """True if the sender frees something after a yes from all holders."""

    is_sparing: bool = False
    """True if a holder is down or full. Nothing can be freed then, so a second fragment is made
    only of a file that has none to spare."""

    def payload_bytes(self) -> int:
        return sum(len(file.key) + (DIGEST_BYTES + 2) * len(file.chunks) for file in self.files)


TurnStep = Literal["check", "build", "release"]
"""`check` asks if the fragment would fit, and `build` works on it. `release` says that all holders
have theirs, so it is time to try freeing the old ones."""


class BuildInTurn(PeerRequest[KeepReply], frozen=True, tag=160):
    """Ask a holder to spend its last free space on one file
    (`dynamo.features.erasure_coding.low_space_conversion`).

    The reply is a `KeepReply`, whose `yes` allows nothing to be freed.
    """

    lane = BUILDS
    since = FULL_CLUSTERS

    bucket_id: bytes
    terms: Terms
    file: CodedFile
    step: TurnStep

    def payload_bytes(self) -> int:
        return len(self.file.key) + (DIGEST_BYTES + 2) * len(self.file.chunks)


class FoundReply(PeerReply, frozen=True, tag=101):
    """The reply to `FindChunks`."""

    layout: int
    """The version of the peer's layout."""

    fragments: tuple[tuple[int, int], ...]
    """k and index of each fragment of the file that the peer has. A full copy is (1, 0)."""

    chunks: tuple[bytes, ...]
    """The data chunks that it has."""

    stripes: tuple[Stripe, ...]
    """The stripes of which it has a parity chunk."""

    cuts: tuple[Cut, ...] = ()
    """The last stripe of each of its fragments, if that is cut."""


class FindChunks(PeerRequest[FoundReply], frozen=True, tag=101):
    """Ask what the peer has of the chunk `digest` of a key, and of the chunks that follow it."""

    lane = SEARCHES
    since = CODED_FILES

    bucket_id: bytes
    key: bytes
    digest: bytes


class YesReply(PeerReply, frozen=True, tag=102):
    """The reply to `BucketsFreed`. To `NameFragments` and `FragmentsLost` it has no answers."""

    yes: tuple[bool, ...] = ()


class NameFragments(PeerRequest[YesReply], frozen=True, tag=102):
    """Tell the first owner of some keys that the sender has fragments of these contents."""

    lane = CHORES
    since = CODED_FILES

    contents: tuple[Content, ...]


class FragmentCheck(PeerRequest[TombstoneCheckReply], frozen=True, tag=103):
    """Ask if the peer has no version with each content. It takes the place of `TombstoneCheck`."""

    lane = TOMBSTONES
    since = CODED_FILES

    sender: str
    ring: str
    number: int
    contents: tuple[Content, ...]


class FragmentPurge(PeerRequest[TombstoneCheckReply], frozen=True, tag=104):
    """Tell the peer to delete its fragments of these contents, in place of `TombstonePurge`."""

    lane = TOMBSTONES
    since = CODED_FILES

    sender: str
    number: int
    contents: tuple[Content, ...]


class BucketsFreed(PeerRequest[YesReply], frozen=True, tag=105):
    """Ask for each bucket if the peer knows that it is deleted, and has no record of it left."""

    lane = CHORES
    since = CODED_FILES

    bucket_ids: tuple[bytes, ...]


class CodingReply(PeerReply, frozen=True, tag=106):
    """The reply to `ReadCoding`."""

    buckets: tuple[BucketCoding, ...]
    lacks_fragments: bool
    """True while the member builds fragments. Only release 0.4.0 reads this."""


class ReadCoding(PeerRequest[CodingReply], frozen=True, tag=106):
    """Ask how far the peer is with the files of each bucket that has a code."""

    lane = SEARCHES
    since = CODED_FILES


class FragmentsReply(PeerReply, frozen=True, tag=107):
    """The reply to `ListFragments`."""

    versions: tuple[tuple[str, bytes, bool], ...]
    """The id of each large version, that of its content, and True if it is coded here."""

    fragments: tuple[tuple[bytes, int, int], ...]
    """The id of the content, k and the index of each fragment."""


class ListFragments(PeerRequest[FragmentsReply], frozen=True, tag=107):
    """Ask for the large versions and the fragments that the peer has of a key."""

    lane = SEARCHES
    since = CODED_FILES

    bucket_id: bytes
    key: bytes


class Source(msgspec.Struct, frozen=True, array_like=True):
    """A chunk of a stripe, and a member that has it."""

    index: int
    digest: bytes
    holder: str
    size: int = 0
    """Its length, if that is known."""


class ComputedReply(PeerReply, frozen=True, tag=108):
    """The reply to `ComputeChunk`."""

    data: bytes
    digest: bytes = b""
    sizes: tuple[int, ...] = ()
    """For parity: its name, and the lengths of the stripe's data chunks."""

    def payload_bytes(self) -> int:
        return len(self.data)


class ComputeChunk(PeerRequest[ComputedReply], frozen=True, tag=108):
    """Ask the peer to compute the chunk `index` of a stripe, and to send it."""

    lane = STRIPES
    since = CODED_FILES

    k: int
    index: int
    sources: tuple[Source, ...]
    """As many as the stripe has data chunks. For parity, they are these."""

    size: int = 0
    """The length of the chunk, unless it is parity."""


class FragmentsLost(PeerRequest[YesReply], frozen=True, tag=109):
    """Tell the peer that the sender has lost fragments of a bucket, of unknown keys."""

    lane = CHORES
    since = CODED_FILES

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
    """The replicas that the member would keep in their place, before compression."""

    is_exact: bool
    """False if the figures come from a sample."""


class BucketCoding(msgspec.Struct, frozen=True, array_like=True):
    """The large versions that one member owns of a bucket, in bytes."""

    bucket_id: bytes
    coded: int
    stored: int
    """The size of all fragments of the coded versions, on whichever member."""

    waiting: int
    is_counted: bool
    """False until the member has seen all its records of the bucket."""

    is_busy: bool
    """True while it checks, makes or moves fragments."""

    why: str
    """The reason why this work waits, or ""."""

    is_checking: bool
    """True until the holders that are up have said yes for all its coded versions."""

    usage: FragmentUsage | None = None
    """None until the member has measured its fragments."""


MESSAGES = (
    KeepFragments,
    FindChunks,
    NameFragments,
    FragmentCheck,
    FragmentPurge,
    BucketsFreed,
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
)
