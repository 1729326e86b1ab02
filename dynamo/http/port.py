"""The limits, observers and cached response lines that all connections of one port share."""

from collections.abc import Callable
from http import HTTPStatus
from typing import Any
from wsgiref.handlers import format_date_time

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.http.browser_guard import Guard, allow_all
from dynamo.http.connections import ConnectionTracker
from dynamo.http.errors import HttpResponse, error_response
from dynamo.http.fair_queue import FairQueue
from dynamo.http.forwarded import TrustedProxies
from dynamo.http.send_turns import SendTurns
from dynamo.http.spool import Spool
from dynamo.http.usage_counter import UsageCounter
from dynamo.runtime.memory_budget import MemoryBudget
from dynamo.runtime.pause_detector import PauseDetector
from dynamo.timeouts import IDLE_S, SILENCE_S

SERVER = b"dynamo"

NO_BODY_STATUSES = frozenset((204, 304))
"""Statuses whose responses have no body (RFC 9110 §6.4.1)."""

Observer = Callable[[str, str, int, float, str], None]
"""Called for each response with route, method, status, duration in seconds and operation."""

LatencyObserver = Callable[[float, float], None]
"""Called with the current reactor time and the latency when a foreground response begins.

To exclude the client's speed, latency is measured from the end of the request, and requests with
streamed bodies are skipped.
"""

ErrorFormat = Callable[[BaseException, bytes], HttpResponse]
"""Builds the response for an unhandled error, given the error and the request path."""


@attrs.define(kw_only=True, eq=False, repr=False, slots=False)
class Port:
    """Settings and shared state of an HTTP port."""

    reactor: IReactorTime
    """The reactor. Only its clock and timers are used."""

    wall_clock: Callable[[], float]
    """Returns seconds since the epoch, for the Date header."""

    body_limit: int
    """Maximum request body size in bytes."""

    silence: float = SILENCE_S
    """Read timeout during a request, in seconds."""

    idle: float = IDLE_S
    """Keep-alive timeout in seconds. Also applies to clients that stop reading a response."""

    drain_bytes: int = 128 * 1024 * 1024
    drain_seconds: float = 5.0
    """Time limit for draining a request body after an early response. Some clients send the whole
    body before reading, and would otherwise see a broken pipe instead of the status."""

    budget: MemoryBudget

    spool: Spool | None = None
    """Spills stalled uploads to disk. If None, they stay in memory."""

    connections: ConnectionTracker

    pauses: PauseDetector
    """Detects process pauses, to estimate how long a request has waited in its socket."""

    guard: Guard = allow_all
    trusted_proxies: TrustedProxies = attrs.field(factory=TrustedProxies)

    describe_error: ErrorFormat = error_response
    describe_authenticated_error: ErrorFormat | None = None
    """Replaces `describe_error` for a client with a valid credential."""

    observe: Observer | None = None
    foreground: LatencyObserver | None = None
    usage: UsageCounter | None = None

    running: set[Any] = attrs.field(factory=set)
    """In-flight requests. Several ports may share the set."""

    for_peers: bool = False
    """True for the peer port, which has few connections and batched requests."""

    closing: bool = attrs.field(default=False, init=False)
    """True if each connection is to be closed after its next response."""

    fair_queue: FairQueue = attrs.field(init=False)
    send_turns: SendTurns = attrs.field(init=False)

    _second: int = attrs.field(default=-1, init=False)
    _status_lines: dict[int, bytes] = attrs.field(factory=dict, init=False)
    """Cache for `status_line`, cleared every second."""

    def __attrs_post_init__(self) -> None:
        self.fair_queue = FairQueue(self.reactor)
        self.send_turns = SendTurns(self.reactor)
        self.budget.add_reclaimer(self.connections.free_memory)

    def date(self) -> bytes:
        return format_date_time(self.wall_clock()).encode()

    def status_line(self, status: int) -> bytes:
        """Return the first lines of a response: the status, Server and Date."""
        second = int(self.wall_clock())
        if second != self._second:
            self._second = second
            self._status_lines = {}
        if status not in self._status_lines:
            parts = status, HTTPStatus(status).phrase.encode(), SERVER, self.date()
            self._status_lines[status] = b"HTTP/1.1 %d %s\r\nServer: %s\r\nDate: %s\r\n" % parts
        return self._status_lines[status]

    def serialize_response(self, response: HttpResponse, extra_headers: bytes = b"") -> bytes:
        """Serialize a response without a `Request`. `extra_headers` each end in CRLF."""
        fields = b"".join(b"%s: %s\r\n" % field for field in response.headers)
        body = b"" if response.status in NO_BODY_STATUSES else response.body
        length_header = b"Content-Length: %d\r\n\r\n" % len(body)
        return self.status_line(response.status) + fields + extra_headers + length_header + body
