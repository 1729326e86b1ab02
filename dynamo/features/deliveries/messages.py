"""Peer messages that query the status of a member's webhook and mirror workers."""

from dynamo.api.deliveries import DeliveryStatus
from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest


class DeliveriesReply(PeerReply, frozen=True, tag=90):
    deliveries: tuple[DeliveryStatus, ...]

    lacking: tuple[tuple[str, str], ...]
    """The (kind, name) of each configured target that the member cannot serve."""


class DeliveriesRead(PeerRequest[DeliveriesReply], frozen=True, tag=90):
    """Ask a member for the state of its deliveries."""

    lane = RELAYS

    is_troubled: bool
    """True to return only failing or lagging deliveries."""

    bucket: str = ""
    """The bucket whose deliveries are wanted, "" for all."""


MESSAGES = (DeliveriesRead, DeliveriesReply)
