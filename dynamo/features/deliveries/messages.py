"""The message by which a member asks another about the deliveries that it runs.

`dynamo.features.deliveries.service` sends and answers it.
"""

from __future__ import annotations

from dynamo.features.deliveries.rules.deliveries import DeliveryStatus
from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest
from dynamo.kernel.wire.protocol import HOSTS_AND_FEEDS


class DeliveriesReply(PeerReply, frozen=True, tag=90):
    """The reply to `DeliveriesRead`."""

    deliveries: tuple[DeliveryStatus, ...]

    lacking: tuple[tuple[str, str], ...]
    """The kind and the name of each target that a bucket names and the member cannot serve."""


class DeliveriesRead(PeerRequest[DeliveriesReply], frozen=True, tag=90):
    """Ask a member for the state of its deliveries."""

    lane = RELAYS
    since = HOSTS_AND_FEEDS

    is_troubled: bool
    """True if only those are wanted that somebody may have to look after."""

    bucket: str = ""
    """The bucket whose deliveries are wanted, "" for all."""


MESSAGES = (DeliveriesRead, DeliveriesReply)
