"""Base classes of all messages between nodes, and the messages that members use to coordinate.

There are three groups. Members agree on the next layout (`dynamo.kernel.ring.layout.paxos`). They
make sure that a tombstone can be purged (`dynamo.kernel.peers.tombstone_responder` answers these).
And a node that publishes a write asks an owner for a dot or a stamp.

`tag` identifies a message in its encoding. Tags and the order of fields must never change.
"""

from __future__ import annotations

import msgspec

from dynamo.kernel.model.record import Record
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.layout.paxos import AcceptorState, Ballot
from dynamo.kernel.wire.commit_watermarks import MessageOrigin


class PeerRequest(msgspec.Struct, frozen=True, array_like=True):
    """A request to another node."""


class PeerReply(msgspec.Struct, frozen=True, array_like=True):
    """The reply to a `PeerRequest`."""


class LayoutRead(PeerRequest, frozen=True, array_like=True, tag=40):
    """Ask which layout the peer uses."""


class LayoutPrepare(PeerRequest, frozen=True, array_like=True, tag=41):
    """Ask for a promise to refuse lower ballots for the layout `version`."""

    version: int
    ballot: Ballot


class LayoutAccept(PeerRequest, frozen=True, array_like=True, tag=42):
    """Ask the peer to accept `value`, unless it has promised a higher ballot."""

    ballot: Ballot
    value: Layout


class LayoutLearn(PeerRequest, frozen=True, array_like=True, tag=43):
    """Tell the peer a layout that was decided."""

    layout: Layout


class LayoutReply(PeerReply, frozen=True, array_like=True, tag=40):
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


class TombstoneCheck(PeerRequest, frozen=True, array_like=True, tag=30):
    """Ask for each key if the peer holds exactly this tombstone, or nothing.

    The peer also starts to watch these keys, for round `number` of `sender`.
    """

    sender: str
    ring: str
    """The ring that the sender uses, as its version and the version of its layout."""

    number: int
    graves: tuple[PurgeCandidate, ...]


class TombstoneDrain(PeerRequest, frozen=True, array_like=True, tag=31):
    """Ask if all work has ended that began before the peer's moment `mark`. 0 stands for now."""

    ring: str
    mark: int


class TombstoneFence(PeerRequest, frozen=True, array_like=True, tag=32):
    """Tell the peer to refuse requests below these fences, and ask if each key is untouched.

    A key is untouched if nothing happened to it since the `TombstoneCheck` of the same round.
    """

    sender: str
    ring: str
    number: int
    keys: tuple[tuple[bytes, bytes], ...]
    fences: tuple[MessageOrigin, ...]


class TombstonePurge(PeerRequest, frozen=True, array_like=True, tag=33):
    """Tell the peer to delete these tombstones, because every member holds them or nothing."""

    sender: str
    number: int
    graves: tuple[PurgeCandidate, ...]


class TombstoneCheckReply(PeerReply, frozen=True, array_like=True, tag=30):
    """The reply to `TombstoneCheck`, `TombstoneFence` and `TombstonePurge`."""

    yes: tuple[bool, ...]
    """Answers for the keys, in order."""


class TombstoneDrainReply(PeerReply, frozen=True, array_like=True, tag=31):
    """The reply to `TombstoneDrain`."""

    ended: bool
    """True if all work has ended that began before the moment in question."""

    mark: int
    """The present moment."""

    fence: MessageOrigin
    """Requests that the peer sends from now on are not below this fence."""


class Reserve(PeerRequest, frozen=True, array_like=True, tag=3):
    """Ask an owner to reserve a dot for a write that the sender publishes.

    This changes no record. So it does no harm if the request is handled late or twice.
    """

    bucket_id: bytes
    key: bytes
    write: bytes
    """Id of the write. Empty for a delete that needs no dot."""

    context: dict[str, int] | None
    """The context that the client sent. None stands for all that the owner holds."""

    latest: bool = False


class StampRead(PeerRequest, frozen=True, array_like=True, tag=17):
    """Ask for the highest stamp of a key.

    In buckets that keep the latest version, a new write must have a higher one.
    """

    bucket_id: bytes
    key: bytes
    write: bytes = b""
    """Id of a write that the client may repeat, else empty."""

    others: tuple[tuple[bytes, bytes, bytes], ...] = ()
    """Further keys, which only earlier releases send. They ask again for those without answer."""


class ReserveReply(PeerReply, frozen=True, array_like=True, tag=3):
    """The reserved dot, and what the new version has to respect."""

    actor: str
    counter: int
    stamp: int
    """The new version's stamp must be higher than this one."""

    record: Record
    """The owner's record of the key, without the versions that the write replaces."""


class StampReply(PeerReply, frozen=True, array_like=True, tag=17):
    """The reply to `StampRead`."""

    stamp: int
    """The highest stamp, 0 if there is no version."""

    knows_write: bool = False
    """True if another try of the write is stored here, or was replaced."""

    others: tuple[tuple[int, bool], ...] = ()
    """The answers for further keys, which only earlier releases send."""
