"""The messages that members exchange during a rotation of the cluster secret."""

from __future__ import annotations

from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest
from dynamo.kernel.wire.protocol import SECRET_DELIVERY, TWIN_TRIES


class SecretsReply(PeerReply, frozen=True, tag=130):
    """The reply to `SecretsRead`."""

    fingerprints: tuple[bytes, ...]
    """Those of the accepted secrets, the one that the member uses first."""

    obstacle: str
    """A sentence that says why the member cannot change its secrets, or ""."""

    is_configured: bool
    """True if its settings have a secret, and not only its data directory."""


class SecretsRead(PeerRequest[SecretsReply], frozen=True, tag=130):
    """Ask a member which secrets it has stored, and has in use."""

    lane = RELAYS
    since = TWIN_TRIES


class SecretDelivery(PeerRequest[SecretsReply], frozen=True, tag=205):
    """Give a member the new secret of a rotation that excludes hosts."""

    lane = RELAYS
    since = SECRET_DELIVERY

    sealed: bytes
    """The secret, encrypted under a sealing key."""


MESSAGES = (SecretsRead, SecretsReply, SecretDelivery)
