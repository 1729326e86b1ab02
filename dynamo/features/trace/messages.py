"""Peer messages for collecting request traces."""

import msgspec

from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest


class TracedRequest(msgspec.Struct, frozen=True):
    """A running or recently completed client request."""

    node: str
    """The process that received the request."""

    began: str
    number: int
    """The start time in microseconds on the node's clock. With `node`, it identifies the
    request."""

    key: str
    """The id of the access key, `nobody`, or `everybody` if `access` is open."""

    name: str
    address: str
    operation: str
    """The S3 operation name, or the HTTP method."""

    file: str
    status: int | None
    """The HTTP status. None while the request is running, 0 if the client disconnected."""

    seconds: float
    spent: dict[str, float]
    """Seconds spent waiting for `client`, the local `disk`, another `node NAME` or `memory`. The
    remainder is `work`."""

    waits_for: str | None
    """What the request is waiting for, as a key of `spent`. None if it has completed."""

    user_agent: str = ""
    """The start of the User-Agent header, for clients without a key. Observers do not get it."""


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
