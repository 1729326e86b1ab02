"""A minimal keep-alive HTTP/1.1 client for simulations.

It never retries by itself: the caller must know that an unanswered request may have been executed.
"""

from __future__ import annotations

from typing import Any, Literal

import attrs
from httptools import HttpParserError, HttpResponseParser
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionRefusedError
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.protocol import ClientFactory, Protocol
from twisted.python.failure import Failure

from dynamo.sim.world.history import Disconnect
from dynamo.sim.world.reactor import Reactor

LOOK_S = 0.25
HELD_S = 30.0
"""How long a timed-out connection stays open if the client does not close it immediately."""

Ending = Literal["reset", "close", "hold"]
"""What to do with a timed-out connection: send RST, send FIN, or leave it open for `HELD_S`."""

IDLE_MAX = 4
"""Maximum number of idle connections per node."""

Word = Literal["", "refused", "lost", "timeout"]


@attrs.frozen
class Response:
    """An HTTP response or a transport error."""

    status: int
    """The HTTP status, or 0 without a response."""

    headers: dict[bytes, bytes]
    """Response headers, by lower-case name."""

    body: bytes

    failed: Word = ""
    """The transport error, or "" if a response arrived."""

    sent: bool = True
    """True if the node may have received any part of the request."""

    stale: bool = False
    """True if the request was lost on a reused connection, typically after a node restart."""

    again: bool = False
    """True if an earlier, failed attempt may also have reached a node."""

    farewell: Disconnect | None = None
    """Tracks when the node received the client's disconnect. Set only after a client timeout."""

    def header(self, name: bytes) -> str:
        return self.headers.get(name, b"").decode("utf-8", "replace")

    @property
    def etag(self) -> str:
        return self.header(b"etag").strip('"')

    @property
    def context(self) -> str:
        return self.header(b"x-dynamo-context")


def request_bytes(
    method: bytes, target: bytes, headers: list[tuple[bytes, bytes]], body: bytes = b""
) -> bytes:
    """Serialize an HTTP request, adding `Content-Length` if needed."""
    lines = [method + b" " + target + b" HTTP/1.1\r\nHost: localhost"]
    lines += [name + b": " + value for name, value in headers]
    if body or method in (b"PUT", b"POST"):
        lines.append(b"Content-Length: %d" % len(body))
    return b"\r\n".join(lines) + b"\r\n\r\n" + body


class HttpClient:
    """One simulated client's connection pool."""

    def __init__(self, reactor: Reactor) -> None:
        self._reactor = reactor
        self._idle: dict[tuple[str, int], list[_Connection]] = {}

    def ask(
        self,
        address: tuple[str, int],
        request: bytes,
        *,
        head: bool = False,
        seconds: float,
        ending: Ending = "reset",
    ) -> Deferred[Response]:
        """Send `request` to an (IP, port) address. Errors are returned in the `Response`.

        With `head`, no body is expected. After a timeout of `seconds`, `ending` determines how the
        connection is closed.
        """
        idle_connections = self._idle.setdefault(address, [])
        if idle_connections:
            connection = idle_connections.pop()
        else:
            connection = _Connection(self._reactor, idle_connections)
            connection.connect(address, seconds)
        pending_request = _PendingRequest(
            request, head, ending, self._reactor.callLater(seconds, connection.give_up)
        )
        connection.carry(pending_request)
        return pending_request.answer


@attrs.define(eq=False)
class _PendingRequest:
    request: bytes
    head: bool
    ending: Ending
    timer: IDelayedCall
    answer: Deferred[Response] = attrs.field(factory=Deferred)


class _Factory(ClientFactory):
    noisy = False

    def __init__(self, connection: _Connection) -> None:
        self._line = connection

    def buildProtocol(self, addr: Any) -> Protocol:
        return self._line

    def clientConnectionFailed(self, connector: Any, reason: Failure) -> None:
        self._line.not_made(reason)


class _Connection(Protocol):
    """A client connection with at most one request in flight."""

    transport: Any

    def __init__(self, reactor: Reactor, idle_connections: list[_Connection]) -> None:
        self._reactor = reactor
        self._idle = idle_connections
        self._asked: _PendingRequest | None = None
        self._connector: Any = None
        self._open = self._over = self._used = False
        self._renew()

    def connect(self, address: tuple[str, int], timeout_s: float) -> None:
        self._connector = self._reactor.connectTCP(*address, _Factory(self), timeout_s + 1.0)

    def carry(self, pending_request: _PendingRequest) -> None:
        """Send a request as soon as the connection is open."""
        self._asked = pending_request
        if self._open:
            self.transport.write(pending_request.request)

    def _answer(self, response: Response) -> None:
        """Complete the pending request, if any."""
        pending_request, self._asked = self._asked, None
        if pending_request is not None:
            if pending_request.timer.active():
                pending_request.timer.cancel()
            pending_request.answer.callback(response)

    def give_up(self) -> None:
        """Time out the pending request and dispose of the connection."""
        assert self._asked is not None
        was_sent = self._open
        self._over = True
        ending = self._asked.ending
        disconnect = Disconnect() if was_sent else None
        if not self._open:
            self._connector.stopConnecting()  # Also completes the request with a timeout.
        elif ending == "hold":
            self._reactor.callLater(HELD_S, self._end, disconnect)
        elif ending == "close":
            self.transport.loseConnection()
        else:
            self.transport.abortConnection()
        if disconnect is not None and ending != "hold":
            self._reactor.callLater(LOOK_S, self._poll_disconnect, disconnect)
        self._answer(Response(0, {}, b"", "timeout", was_sent, farewell=disconnect))

    def _end(self, disconnect: Disconnect) -> None:
        """Close a connection that was left open after a timeout."""
        self.transport.loseConnection()
        self._poll_disconnect(disconnect)

    def _poll_disconnect(self, disconnect: Disconnect) -> None:
        """Poll until the disconnect has reached the node, and record the time."""
        if self.transport.out.queue:
            self._reactor.callLater(LOOK_S, self._poll_disconnect, disconnect)
        else:
            disconnect.at = self._reactor.seconds()

    def not_made(self, reason: Failure) -> None:
        """Fail the pending request after a connection error."""
        self._over = True
        is_refused = reason.check(ConnectionRefusedError) is not None
        self._answer(Response(0, {}, b"", "refused" if is_refused else "timeout", False))

    # Called by the transport.

    def connectionMade(self) -> None:
        self._open = True
        if self._asked is not None:
            self.transport.write(self._asked.request)

    def dataReceived(self, data: bytes) -> None:
        if self._over:
            return
        self._begun = True
        try:
            self._parser.feed_data(data)
        except HttpParserError:
            self._break_off()
            return
        if self._complete:
            self._finish()

    def connectionLost(self, reason: Failure = Failure(Exception())) -> None:  # noqa: B008
        self._open = False
        self._over = True
        if self in self._idle:
            self._idle.remove(self)
        if self._asked is None:
            return
        is_stale = self._used and not self._begun
        if is_stale:
            # The node was probably restarted, so its other connections are dead too.
            for connection in list(self._idle):
                connection._break_off()
        self._answer(Response(0, {}, b"", "lost", stale=is_stale))

    # Called by the parser.

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers[name.lower()] = value

    def on_headers_complete(self) -> None:
        # The parser resets this flag at the end of the message.
        self._keep = self._parser.should_keep_alive()
        if self._asked is not None and self._asked.head:
            self._complete = True

    def on_body(self, data: bytes) -> None:
        self._body.append(data)

    def on_message_complete(self) -> None:
        self._complete = True

    def _renew(self) -> None:
        self._parser = HttpResponseParser(self)
        self._headers: dict[bytes, bytes] = {}
        self._body: list[bytes] = []
        self._complete = self._keep = self._begun = False

    def _finish(self) -> None:
        if self._asked is None:
            self._break_off()  # Unsolicited response.
            return
        response = Response(self._parser.get_status_code(), self._headers, b"".join(self._body))
        keep_alive = self._keep and len(self._idle) < IDLE_MAX
        self._renew()
        self._used = True
        if keep_alive:
            self._idle.append(self)
        else:
            self._over = True
            self.transport.loseConnection()
        self._answer(response)

    def _break_off(self) -> None:
        self._over = True
        if self in self._idle:
            self._idle.remove(self)
        self.transport.abortConnection()
        self._answer(Response(0, {}, b"", "lost"))
