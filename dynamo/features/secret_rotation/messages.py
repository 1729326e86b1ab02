"""The messages that members exchange during a rotation of the cluster secret."""

from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest


class SecretsReply(PeerReply, frozen=True, tag=130):
    fingerprints: tuple[bytes, ...]
    """Fingerprints of the accepted secrets, the active one first."""

    obstacle: str
    """Why the member cannot rotate its secrets, or ""."""

    is_configured: bool
    """True if the member's configuration contains a secret."""


class SecretsRead(PeerRequest[SecretsReply], frozen=True, tag=130):
    """Query which cluster secrets a member has persisted and applied."""

    lane = RELAYS


class SecretDelivery(PeerRequest[SecretsReply], frozen=True, tag=205):
    """Give a member the new secret of a rotation that excludes hosts."""

    lane = RELAYS

    sealed: bytes
    """The secret, encrypted under a sealing key."""


MESSAGES = (SecretsRead, SecretsReply, SecretDelivery)
