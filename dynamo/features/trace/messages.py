"""The message by which a member asks another for its requests."""

from __future__ import annotations

import msgspec

from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest
from dynamo.kernel.wire.protocol import AUDITS_AND_TRACES


class TracedRequest(msgspec.Struct, frozen=True):
    """A request of a client that runs, or has ended a moment ago."""

    node: str
    """The process that has taken it."""

    began: str
    number: int
    """With `node` it names the request: its beginning in microseconds of a clock of that node."""

    key: str
    """The id of the access key, `nobody`, or `everybody` if `access` is open."""

    name: str
    address: str
    operation: str
    """S3's name for it, or the method."""

    file: str
    status: int | None
    """None while it runs, and 0 if the client has left."""

    seconds: float
    spent: dict[str, float]
    """The seconds by place: `client`, `disk` for that of `node`, `node NAME` for the answer of
    another one, `memory`, and `work` for the rest."""

    waits_for: str | None
    """The place at which it is now, None if it has ended."""


class TraceFilter(msgspec.Struct, frozen=True):
    """The requests that somebody wants to see. `file` and `key` are those of an `AuditQuery`."""

    file: str = ""
    key: str = ""
    slower_s: float = 0.0


class TraceReply(PeerReply, frozen=True, tag=121):
    """The reply to `TraceRead`."""

    requests: list[TracedRequest]
    is_cut: bool
    """True if there were more. The slowest are sent."""


class TraceRead(PeerRequest[TraceReply], frozen=True, tag=121):
    """Ask a member for its running requests, and those that have ended in the last `past_s`."""

    lane = RELAYS
    since = AUDITS_AND_TRACES

    wanted: TraceFilter
    past_s: float
    limit: int


MESSAGES = (TraceRead, TraceReply)
