"""Peer messages for searching a member's audit log."""

from dynamo.api.audit import AuditEntry, Kind
from dynamo.features.audit.coverage import LogCoverage
from dynamo.features.audit.rules import AuditQuery
from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest


class AuditReply(PeerReply, frozen=True, tag=120):
    entries: list[AuditEntry]
    """Matching entries, newest first."""

    beginnings: dict[Kind, int]
    """The lowest retained sequence number, for each kind whose older entries were evicted."""

    coverage: LogCoverage | None = None
    """None from a secondary process."""


class AuditSearch(PeerRequest[AuditReply], frozen=True, tag=120):
    """Ask a member for the newest entries that match a query."""

    lane = RELAYS

    query: AuditQuery
    limit: int


MESSAGES = (AuditSearch, AuditReply)
