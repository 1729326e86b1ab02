"""Traces of requests, and usage by key and by bucket."""

from typing import Annotated, TypedDict

import msgspec
from msgspec import UNSET, Meta, UnsetType

from .fields import FileAndKey, SilentNode
from .route import expected, route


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


class TraceJson(msgspec.Struct):
    """Client requests, oldest first."""

    requests: list[TracedRequest]
    cut: bool
    """True if the list was truncated to the slowest requests of each node."""

    silent: list[SilentNode]


class UsageCountsJson(msgspec.Struct, kw_only=True):
    requests: int
    errors: int
    """Requests with a status of 400 or more, or that ended without a complete response."""

    received_bytes: int
    """Body bytes from clients."""

    sent_bytes: int


class KeyUsageJson(UsageCountsJson, kw_only=True):
    key: str
    """The id of the access key, `,anonymous`, `,admin`, or `,other` for the remaining keys."""

    name: str
    history: list[UsageCountsJson] | UnsetType = UNSET
    """The counts in each completed step, oldest first."""


class BucketUsageJson(UsageCountsJson, kw_only=True):
    bucket: str
    """The name, or `/other` for the remaining buckets and those that do not exist."""

    history: list[UsageCountsJson] | UnsetType = UNSET
    """The counts in each completed step, oldest first."""


class UsageJson(msgspec.Struct):
    """The use of the cluster in the last `seconds`. Rows with more requests come first."""

    seconds: int
    step_seconds: int
    keys: list[KeyUsageJson]
    buckets: list[BucketUsageJson]
    silent: list[SilentNode]
    """The nodes and processes whose counts are missing."""

    started: list[str]
    """The nodes that have started in this period, and lack the counts from before."""


_Seconds = Annotated[float, Meta(ge=0, lt=10**9), expected("a number of seconds, such as 0.5")]


class TraceQuery(FileAndKey, total=False):
    slower: _Seconds
    """Minimum request duration, in seconds."""

    past: _Seconds
    """How many seconds to look back for completed requests. Default: 600."""


class UsageQuery(TypedDict, total=False):
    history: bool
    """`true` to add the `history` of the six busiest keys and buckets."""


@route("GET", "/v1/trace")
def trace_requests(query: TraceQuery) -> TraceJson:
    """List the running and recent slow requests of all nodes, with a latency breakdown.

    For the next 10 seconds the nodes also record fast requests, so poll to see every request.
    """


@route("GET", "/v1/usage")
def get_usage(query: UsageQuery) -> UsageJson:
    """Get the requests, errors and bytes of the last five minutes, by access key and bucket."""
