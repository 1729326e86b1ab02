"""Base classes of inter-node messages, and the per-peer queues (lanes) that carry requests.

`tag` identifies a message type on the wire. Tags and field order must never change, and the
tag of a deleted message is never used again. docs/internals/protocol.md lists all messages.
"""

from typing import Any, ClassVar, get_args

import attrs
import msgspec

from dynamo.kernel.wire.protocol import OLDEST


@attrs.frozen(eq=False)
class RequestLane:
    """A request class with its own queue per peer, so that reads do not wait behind disk writes.

    A handler must not await a request in its own lane. Two nodes could then each wait for a request
    that is queued behind the batch that the other is handling.
    """

    in_flight_max: int
    """Maximum number of concurrent batches per peer."""


READS = RequestLane(1)
WRITES = RequestLane(1)
VOTES = RequestLane(4)
RELAYS = RequestLane(4)
"""The lane for slow requests that make the peer contact other members."""


class PeerMessage(msgspec.Struct, frozen=True, array_like=True):
    def payload_bytes(self) -> int:
        """Return the approximate payload size, which is used to limit batch size."""
        return 0


class PeerReply(PeerMessage, frozen=True):
    """The reply to a `PeerRequest`."""


class PeerRequest[Reply: PeerReply](PeerMessage, frozen=True):
    """A request to another member. Its type argument is the type of its reply.

    Each subclass sets `lane`, and overrides the other class variables where they differ. It must
    be idempotent, because it is sent again after a lost connection.
    """

    reply_type: ClassVar[Any] = PeerReply
    """The expected reply class. The transport rejects any other, so callers need not check."""

    lane: ClassVar[RequestLane]

    since: ClassVar[int] = OLDEST
    """The protocol version that a member needs for this request. Others are not sent it."""

    is_foreground: ClassVar[bool] = False
    """True if the request serves a client, so that its latency throttles background work."""

    needs_same_ring: ClassVar[bool] = False
    """True if the result depends on who owns a key. Both nodes must use compatible layouts."""

    is_fenced: ClassVar[bool] = False
    """True if a delayed delivery could resurrect a deleted file. Such a request is rejected once
    its sender has abandoned it (`dynamo.kernel.replica.fences`)."""

    reaches_outdated: ClassVar[bool] = False
    """True if an outdated node answers too, because the request concerns no record in service.
    It needs a lane that only such requests use."""

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        for base in vars(cls).get("__orig_bases__", ()):
            (cls.reply_type,) = get_args(base)

    def select_lane(self) -> RequestLane:
        """Return the lane of this instance."""
        return self.lane

    def extra_timeout_s(self) -> float:
        """Return the seconds that this instance may take beyond the usual timeout."""
        return 0.0

    def has_client(self) -> bool:
        """Return True if this instance serves a client rather than background work."""
        return self.is_foreground


AnyRequest = PeerRequest[PeerReply]
