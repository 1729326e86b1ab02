"""The message by which a member asks another which secrets it has."""

from __future__ import annotations

from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest
from dynamo.kernel.wire.protocol import TWIN_TRIES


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


MESSAGES = (SecretsRead, SecretsReply)
