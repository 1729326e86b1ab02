"""Peer messages for comparing settings."""

from typing import Any

from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest


class SettingsReport(PeerReply, frozen=True, tag=180):
    """A member's shared settings (`dynamo.features.shared_settings.reports`)."""

    values: dict[str, Any] = {}  # noqa: RUF012
    """By key. A setting that has no effect on the member, or is not known yet, is left out."""

    is_complete: bool = True
    """False while the member is joining, and may add values."""


class SettingsRead(PeerRequest[SettingsReport], frozen=True, tag=180):
    """Ask a member for its shared settings."""

    lane = RELAYS

    sender: str
    boot: str
    """The id of the sender's process. A new one means that its own settings may have changed."""


MESSAGES = (SettingsRead, SettingsReport)
