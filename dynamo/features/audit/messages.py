"""The message by which a member searches the audit log of another."""

from __future__ import annotations

from dynamo.features.audit.rules import AuditEntry, AuditQuery, Kind
from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest
from dynamo.kernel.wire.protocol import AUDITS_AND_TRACES


class AuditReply(PeerReply, frozen=True, tag=120):
    """The reply to `AuditSearch`."""

    entries: list[AuditEntry]
    """The newest comes first."""

    beginnings: dict[Kind, int]
    """The lowest number that is kept, for each kind that has lost older entries."""


class AuditSearch(PeerRequest[AuditReply], frozen=True, tag=120):
    """Ask a member for the newest entries that match a query."""

    lane = RELAYS
    since = AUDITS_AND_TRACES

    query: AuditQuery
    limit: int


MESSAGES = (AuditSearch, AuditReply)
