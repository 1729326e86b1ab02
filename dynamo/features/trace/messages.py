"""Peer messages for collecting request traces."""

import msgspec

from dynamo.api.traffic import TracedRequest
from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest


class TraceFilter(msgspec.Struct, frozen=True):
    """Selects the requests to trace. `file` and `key` work as in `AuditQuery`."""

    file: str = ""
    key: str = ""
    slower_s: float = 0.0


class TraceReply(PeerReply, frozen=True, tag=121):
    requests: list[TracedRequest]
    is_cut: bool
    """True if the reply was truncated to the slowest requests."""


class TraceRead(PeerRequest[TraceReply], frozen=True, tag=121):
    """Ask a member for its running requests, and those that have ended in the last `past_s`."""

    lane = RELAYS

    wanted: TraceFilter
    past_s: float
    limit: int


MESSAGES = (TraceRead, TraceReply)
