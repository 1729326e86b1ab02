"""The message by which a member asks another about the deliveries that it runs.

It belongs to `HOSTS_AND_FEEDS` of the protocol. `dynamo.features.deliveries.service` sends and
answers it.
"""

from __future__ import annotations

from dynamo.features.deliveries.rules.deliveries import DeliveryStatus
from dynamo.kernel.wire.control_messages import PeerReply, PeerRequest


class DeliveriesRead(PeerRequest, frozen=True, array_like=True, tag=90):
    """Ask a member for the state of its deliveries."""

    is_troubled: bool
    """True if only those are wanted that somebody may have to look after."""

    bucket: str = ""
    """The bucket whose deliveries are wanted, "" for all."""


class DeliveriesReply(PeerReply, frozen=True, array_like=True, tag=90):
    """The reply to `DeliveriesRead`."""

    deliveries: tuple[DeliveryStatus, ...]

    lacking: tuple[tuple[str, str], ...]
    """The kind and the name of each target that a bucket names and the member cannot serve."""
