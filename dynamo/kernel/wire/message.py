"""The base classes of all messages between nodes, and the lanes in which requests wait.

A request says at its class how it travels (`PeerRequest`). `tag` identifies a message in its
encoding. Tags and the order of fields must never change. docs/internals/protocol.md lists all
messages.
"""

from __future__ import annotations

from typing import Any, ClassVar, Generic, TypeVar, get_args

import attrs
import msgspec

from dynamo.kernel.wire.protocol import FORWARDED_WRITES


@attrs.frozen(eq=False)
class Lane:
    """A kind of work that has its own queue to each peer.

    So a read never waits behind a write that has to reach the disk.
    """

    in_flight_max: int
    """The number of batches that may be on their way to a peer at the same time."""


READS = Lane(1)
WRITES = Lane(1)
VOTES = Lane(4)
RELAYS = Lane(4)
"""For requests that may take long, because the peer asks others."""


class PeerMessage(msgspec.Struct, frozen=True, array_like=True):
    """A request or a reply."""

    is_retired: ClassVar[bool] = False
    """True if a later version of the protocol gave the tag another meaning. Such messages need a
    lane of their own, because a batch cannot mix them with others."""

    def payload_bytes(self) -> int:
        """Return about how many bytes of records the message has. This limits its batch."""
        return 0


class PeerReply(PeerMessage, frozen=True):
    """The reply to a `PeerRequest`."""


Reply = TypeVar("Reply", bound=PeerReply)
_Reply_co = TypeVar("_Reply_co", bound=PeerReply, covariant=True)


class PeerRequest(PeerMessage, Generic[_Reply_co], frozen=True):
    """A request to another member. Its type argument is the type of its reply.

    Each subclass sets `lane`, and overrides the other class variables where they differ.
    """

    reply_type: ClassVar[Any] = PeerReply
    """The type argument. The transport rejects any other reply, so callers need not check."""

    lane: ClassVar[Lane]

    since: ClassVar[int] = FORWARDED_WRITES
    """The version of the protocol that introduced the request. Older members are not sent it."""

    is_foreground: ClassVar[bool] = False
    """True if a client waits for it. Background work yields when such requests get slow."""

    needs_same_ring: ClassVar[bool] = False
    """True if the result depends on who owns a key. Both nodes must use compatible layouts."""

    is_fenced: ClassVar[bool] = False
    """True if it carries a record, and so could bring back a deleted file if it arrives very late.
    It is refused once its sender has abandoned it (`dynamo.kernel.replica.fences`)."""

    is_idempotent: ClassVar[bool] = True
    """False if it must not be sent again after a lost connection. It then needs its own lane."""

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        for base in vars(cls).get("__orig_bases__", ()):
            (cls.reply_type,) = get_args(base)

    def has_client(self) -> bool:
        """Return True if a client waits for this very request."""
        return self.is_foreground


AnyRequest = PeerRequest[PeerReply]
