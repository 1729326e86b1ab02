"""Messages for layout consensus (Paxos) and for tombstone garbage collection.

They are handled by `dynamo.kernel.membership.layout.service` and
`dynamo.kernel.replica.tombstone_responder`.
"""

import msgspec

from dynamo.kernel.model.merging.merge_veto import NodeAccess
from dynamo.kernel.model.merging.store_precedence import Stance
from dynamo.kernel.model.purge_evidence import JournalCoverage, JournalRound
from dynamo.kernel.model.record import Record
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.layout.paxos import AcceptorState, Ballot
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.message import VOTES, PeerReply, PeerRequest, RequestLane
from dynamo.kernel.wire.peer_messages import BucketsReply

TOMBSTONES = RequestLane(1)


class LayoutReply(PeerReply, frozen=True, tag=40):
    layout: Layout
    """The peer's layout. A positive vote usually carries only its version and lineage id
    (`make_acceptor_reply`)."""

    promise: AcceptorState = AcceptorState()
    """The peer's Paxos acceptor state for the next layout."""

    yes: bool = True
    """True if the peer granted the request."""

    forgot: bool = False
    """True if the peer may have lost earlier Paxos promises with its disk."""


class LayoutRead(PeerRequest[LayoutReply], frozen=True, tag=40):
    lane = VOTES


class LayoutPrepare(PeerRequest[LayoutReply], frozen=True, tag=41):
    """Paxos phase 1: request a promise to reject lower ballots for layout `version`."""

    lane = VOTES

    version: int
    ballot: Ballot


class LayoutAccept(PeerRequest[LayoutReply], frozen=True, tag=42):
    """Paxos phase 2: accept `value`, unless a higher ballot was promised."""

    lane = VOTES

    ballot: Ballot
    value: Layout


class LayoutLearn(PeerRequest[LayoutReply], frozen=True, tag=43):
    """Announce a decided layout to the peer."""

    lane = VOTES

    layout: Layout


def make_acceptor_reply(
    layout: Layout, promise: AcceptorState, yes: bool, forgot: bool
) -> LayoutReply:
    """Build an acceptor's reply, omitting the large layouts that the proposer already has."""
    if not yes or layout.version >= promise.version:
        return LayoutReply(layout, promise, yes, forgot)
    # The acceptor has just accepted this value, which the proposer knows.
    if promise.accepted == promise.promised:
        promise = AcceptorState(promise.version, promise.promised, promise.accepted)
    return LayoutReply(Layout(layout.version, layout.birth), promise, forgot=forgot)


PurgeCandidate = tuple[bytes, bytes, int]
"""Bucket id, key and fingerprint (`dynamo.kernel.merkle`) of a tombstone."""


class TombstoneCheckReply(PeerReply, frozen=True, tag=30):
    """The reply to `TombstoneCheck`, `TombstoneFence` and `TombstonePurge`."""

    yes: tuple[bool, ...]
    """One result per requested key, in order."""

    generation: int = 0
    """In reply to `TombstoneCheck`, the peer's `Standing.prepared`."""

    evidence: dict[int, Record] = msgspec.field(default_factory=dict)
    """In reply to `TombstoneCheck`, the journal's form of the peer's records, by index."""

    stamp: int = 0
    """In reply to `TombstoneCheck`, the peer's hybrid clock."""


class TombstoneCheck(PeerRequest[TombstoneCheckReply], frozen=True, tag=30):
    """Check for each key that the peer stores either exactly this tombstone or no record.

    The peer also starts monitoring the keys for writes during the sender's purge round.
    """

    lane = TOMBSTONES

    sender: str
    ring: str
    """The sender's ring and layout versions."""

    number: int
    graves: tuple[PurgeCandidate, ...]


class TombstoneDrainReply(PeerReply, frozen=True, tag=31):
    ended: bool
    """True if all operations that began before the requested barrier have finished."""

    mark: int
    """The peer's current barrier position."""

    fence: MessageOrigin
    """A fencing token that all future requests of the peer satisfy."""


class TombstoneDrain(PeerRequest[TombstoneDrainReply], frozen=True, tag=31):
    """Ask whether the peer's operations that began before barrier `mark` (0: now) have finished."""

    lane = TOMBSTONES

    ring: str
    mark: int
    generation: int = 0
    """The purge generation that the peer must store before it replies, or 0."""

    journal_round: JournalRound | None = None
    """What the peer adds to its journal first. None leaves a gap at `generation`."""


class TombstoneFence(PeerRequest[TombstoneCheckReply], frozen=True, tag=32):
    """Install fencing tokens, and ask whether each key is unchanged since `TombstoneCheck`."""

    lane = TOMBSTONES

    sender: str
    ring: str
    number: int
    keys: tuple[tuple[bytes, bytes], ...]
    fences: tuple[MessageOrigin, ...]
    generation: int = 0
    """The purge generation that all members have stored, or 0."""


class TombstonePurge(PeerRequest[TombstoneCheckReply], frozen=True, tag=33):
    """Purge these tombstones, after all members confirmed that they store no other version."""

    lane = TOMBSTONES

    sender: str
    number: int
    graves: tuple[PurgeCandidate, ...]


class TombstoneCandidatesReply(PeerReply, frozen=True, tag=200):
    candidates: tuple[PurgeCandidate, ...]


class TombstoneCandidates(PeerRequest[TombstoneCandidatesReply], frozen=True, tag=200):
    """Ask for the tombstones that the peer has queued, to purge them in the sender's round."""

    lane = TOMBSTONES

    sender: str


class ForeignBucketList(PeerRequest[BucketsReply], frozen=True, tag=250):
    """Like `BucketList`, from a member of another lineage that will reconcile the states."""

    lane = RequestLane(1)  # Its own, because the peer rejects batches with other requests.

    after: str = ""


class BucketUsageReply(PeerReply, frozen=True, tag=251):
    ids: list[bytes] | None
    """The buckets that may have records. None if a member cannot tell, or has another lineage."""


class BucketUsageRead(PeerRequest[BucketUsageReply], frozen=True, tag=251):
    """Ask which buckets have records on the peer, or on any member of its cluster."""

    lane = RequestLane(4)  # Its own, as for `ForeignBucketList`.

    lineage: int
    asks_members: bool = False


class StanceReply(PeerReply, frozen=True, tag=252):
    stance: Stance
    founded_s: float | None = None
    """Reserved position."""

    grown_s: float | None = None
    """Reserved position."""

    access: NodeAccess | None = None


class StanceRead(PeerRequest[StanceReply], frozen=True, tag=252):
    """Ask a node of another store for its position toward the store with this lineage."""

    lane = RequestLane(1)

    lineage: int

    applies_veto: bool = False
    """Always send True. A peer may otherwise withhold its answer."""


class JournalReply(PeerReply, frozen=True, tag=240):
    coverage: JournalCoverage
    rounds: list[JournalRound] = msgspec.field(default_factory=list)
    next_start: bytes | None = None
    """The position of the next page, or None at the end."""


class JournalRead(PeerRequest[JournalReply], frozen=True, tag=240):
    """Read a page of the peer's purge journal, or only its coverage if `start` is None."""

    lane = TOMBSTONES

    start: bytes | None = None
    takes_inherited: bool = False
    """Always send True with a `start`. A peer may otherwise omit the inherited rounds."""


MESSAGES = (
    BucketUsageRead,
    BucketUsageReply,
    ForeignBucketList,
    StanceRead,
    StanceReply,
    LayoutRead,
    LayoutPrepare,
    LayoutAccept,
    LayoutLearn,
    LayoutReply,
    TombstoneCheck,
    TombstoneDrain,
    TombstoneFence,
    TombstonePurge,
    TombstoneCheckReply,
    TombstoneDrainReply,
    TombstoneCandidates,
    TombstoneCandidatesReply,
    JournalRead,
    JournalReply,
)
