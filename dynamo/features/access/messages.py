"""Peer messages for delivering a new admin token (`dynamo.features.access.token_delivery`)."""

from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest


class TokenReply(PeerReply, frozen=True, tag=206):
    """The reply to `TokenDelivery`."""


class TokenDelivery(PeerRequest[TokenReply], frozen=True, tag=206):
    """Ask a member to update its file `secrets/admin`, if it has one."""

    lane = RELAYS

    token: str

    def __repr__(self) -> str:
        return "TokenDelivery(...)"


MESSAGES = (TokenDelivery, TokenReply)
