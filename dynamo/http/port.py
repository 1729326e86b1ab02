"""The limits, observers and cached response lines that all connections of one port share."""

from __future__ import annotations

from collections.abc import Callable
from http import HTTPStatus
from typing import Any
from wsgiref.handlers import format_date_time

import attrs

from dynamo.http.browser_guard import Guard, everybody
from dynamo.http.connections import Connections
from dynamo.http.errors import Answer, answer_error
from dynamo.http.fair_queue import Turns
from dynamo.http.spool import Spool
from dynamo.runtime.memory_budget import MemoryBudget
from dynamo.runtime.pause_detector import PauseDetector

SERVER = b"dynamo"

NO_BODY = frozenset((204, 304))
"""Statuses whose responses have no body (RFC 9110 §6.4.1)."""

Observer = Callable[[str, str, int, float, str], None]
"""A callback for each response. It gets the route, the method, the status, the seconds and the
operation."""

Waited = Callable[[float, float], None]
"""A callback for when the response to a foreground request begins. It gets the present time in the
reactor's seconds, and the seconds for which the client has waited.

The wait is counted from when the request had arrived completely, so that it does not depend on the
speed of the client. Requests whose body is streamed are left out for the same reason."""

ErrorFormat = Callable[[BaseException, bytes], Answer]
"""Returns the response for an error that no handler has answered. It also gets the path."""


@attrs.define(kw_only=True, eq=False, slots=False)
class Port:
    """The settings and the shared state of a port that speaks HTTP."""

    reactor: Any
    """The reactor. Only its clock and timers are used."""

    wall_clock: Callable[[], float]
    """Returns seconds since the epoch, for the Date header."""

    body_limit: int
    """Bytes of the largest body of a request."""

    silence: float = 20.0
    """Seconds for which a client may pause in the middle of a request."""

    idle: float = 75.0
    """Seconds for which an unused connection stays open. A client that reads nothing of its
    response for as long is broken off."""

    drain_bytes: int = 128 * 1024 * 1024
    drain_seconds: float = 5.0
    """The limits for reading the rest of a request whose response was sent early. Some clients
    read it only when they have sent a whole file, and would see a broken pipe, not their 412."""

    budget: MemoryBudget
    """Limits the memory that all connections hold together."""

    spool: Spool | None = None
    """Takes the bytes of uploads whose clients pause. Without it they stay in memory."""

    connections: Connections
    """Limits the number of connections."""

    pauses: PauseDetector
    """Tells how old a request can be."""

    guard: Guard = everybody
    """Raises an error for requests that must not be served."""

    describe_error: ErrorFormat = answer_error
    observe: Observer | None = None
    foreground: Waited | None = None

    running: set[Any] = attrs.field(factory=set)
    """The requests whose handlers wait. Several ports may share the set."""

    for_peers: bool = False
    """True if only other nodes use the port. They are few, and one HTTP request of theirs carries
    many operations."""

    closing: bool = attrs.field(default=False, init=False)
    """True if each connection is to be closed after its next response."""

    turns: Turns = attrs.field(init=False)

    _second: int = attrs.field(default=-1, init=False)
    _lines: dict[int, bytes] = attrs.field(factory=dict, init=False)
    """The results of `status_line` in this second."""

    def __attrs_post_init__(self) -> None:
        self.turns = Turns(self.reactor)
        self.budget.add_reliever(self.connections.relieve)

    def date(self) -> bytes:
        """Return the value of the Date header."""
        return format_date_time(self.wall_clock()).encode()

    def status_line(self, status: int) -> bytes:
        """Return the first lines of a response: the status, Server and Date."""
        second = int(self.wall_clock())
        if second != self._second:
            self._second, self._lines = second, {}
        if status not in self._lines:
            parts = status, HTTPStatus(status).phrase.encode(), SERVER, self.date()
            self._lines[status] = b"HTTP/1.1 %d %s\r\nServer: %s\r\nDate: %s\r\n" % parts
        return self._lines[status]

    def response_bytes(self, answer: Answer, more: bytes = b"") -> bytes:
        """Return a whole response as bytes, for when no valid request was received.

        `more` has further header lines, each with its line end.
        """
        fields = b"".join(b"%s: %s\r\n" % field for field in answer.headers)
        body = b"" if answer.status in NO_BODY else answer.body
        length = b"Content-Length: %d\r\n\r\n" % len(body)
        return self.status_line(answer.status) + fields + more + length + body
