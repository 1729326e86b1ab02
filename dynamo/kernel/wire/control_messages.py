"""The messages by which members agree on the next layout, and on purging a tombstone.

`dynamo.kernel.membership.layout.service` answers the former, and
`dynamo.kernel.replica.tombstone_responder` the latter.
"""

from __future__ import annotations

from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.layout.paxos import AcceptorState, Ballot
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.message import VOTES, Lane, PeerReply, PeerRequest

TOMBSTONES = Lane(1)


class LayoutReply(PeerReply, frozen=True, tag=40):
    """The reply to each of the layout requests."""

    layout: Layout
    """The layout that the peer uses. If the peer has voted yes, usually only its version and birth
    are filled in (`vote`)."""

    promise: AcceptorState = AcceptorState()
    """The peer's promise and vote for the next layout."""

    yes: bool = True
    """True if the peer did what it was asked."""

    forgot: bool = False
    """True if the peer may have promised more and lost that with its disk."""


class LayoutRead(PeerRequest[LayoutReply], frozen=True, tag=40):
    """Ask which layout the peer uses."""

    lane = VOTES


class LayoutPrepare(PeerRequest[LayoutReply], frozen=True, tag=41):
    """Ask for a promise to refuse lower ballots for the layout `version`."""

    lane = VOTES

    version: int
    ballot: Ballot


class LayoutAccept(PeerRequest[LayoutReply], frozen=True, tag=42):
    """Ask the peer to accept `value`, unless it has promised a higher ballot."""

    lane = VOTES

    ballot: Ballot
    value: Layout


class LayoutLearn(PeerRequest[LayoutReply], frozen=True, tag=43):
    """Tell the peer a layout that was decided."""

    lane = VOTES

    layout: Layout


def vote(layout: Layout, promise: AcceptorState, yes: bool, forgot: bool) -> LayoutReply:
    """Return an acceptor's reply without what the proposer knows already.

    If the answer is yes, the proposer knows the layout and the value that it asked to accept. In a
    large cluster, sending them back would add up.
    """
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
    """Answers for the keys, in order."""


class TombstoneCheck(PeerRequest[TombstoneCheckReply], frozen=True, tag=30):
    """Ask for each key if the peer holds exactly this tombstone, or nothing.

    The peer also starts to watch these keys, for round `number` of `sender`.
    """

    lane = TOMBSTONES

    sender: str
    ring: str
    """The ring that the sender uses, as its version and the version of its layout."""

    number: int
    graves: tuple[PurgeCandidate, ...]


class TombstoneDrainReply(PeerReply, frozen=True, tag=31):
    """The reply to `TombstoneDrain`."""

    ended: bool
    """True if all work has ended that began before the moment in question."""

    mark: int
    """The present moment."""

    fence: MessageOrigin
    """Requests that the peer sends from now on are not below this fence."""


class TombstoneDrain(PeerRequest[TombstoneDrainReply], frozen=True, tag=31):
    """Ask if all work has ended that began before the peer's moment `mark`. 0 stands for now."""

    lane = TOMBSTONES

    ring: str
    mark: int


class TombstoneFence(PeerRequest[TombstoneCheckReply], frozen=True, tag=32):
    """Tell the peer to refuse requests below these fences, and ask if each key is untouched.

    A key is untouched if nothing happened to it since the `TombstoneCheck` of the same round.
    """

    lane = TOMBSTONES

    sender: str
    ring: str
    number: int
    keys: tuple[tuple[bytes, bytes], ...]
    fences: tuple[MessageOrigin, ...]


class TombstonePurge(PeerRequest[TombstoneCheckReply], frozen=True, tag=33):
    """Tell the peer to delete these tombstones, because every member holds them or nothing."""

    lane = TOMBSTONES

    sender: str
    number: int
    graves: tuple[PurgeCandidate, ...]


MESSAGES = (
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
)
