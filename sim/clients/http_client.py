"""A minimal keep-alive HTTP/1.1 client for simulations.

It never retries by itself: the caller must know that an unanswered request may have been executed.
"""

from typing import Any, Literal

import attrs
from httptools import HttpParserError, HttpResponseParser
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionRefusedError
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.protocol import ClientFactory, Protocol
from twisted.python.failure import Failure

from dynamo.text.manage_header import manage_headers
from sim.world.history import ClientDisconnect
from sim.world.reactor import Reactor

DISCONNECT_POLL_S = 0.25
HOLD_OPEN_S = 30.0
"""How long a timed-out connection stays open if the client does not close it immediately."""

CloseMode = Literal["reset", "close", "hold"]
"""How to end a timed-out connection: send RST, send FIN, or leave it open for `HOLD_OPEN_S`."""

IDLE_MAX = 4
"""Maximum number of idle connections per node."""

TransportErrorName = Literal["", "refused", "lost", "timeout"]


@attrs.frozen
class Response:
    """An HTTP response or a transport error."""

    status: int
    """The HTTP status, or 0 without a response."""

    headers: dict[bytes, bytes]
    """Response headers, by lower-case name."""

    body: bytes

    failed: TransportErrorName = ""
    """The transport error, or "" if a response arrived."""

    sent: bool = True
    """True if the node may have received any part of the request."""

    stale: bool = False
    """True if the request was lost on a reused connection, typically after a node restart."""

    again: bool = False
    """True if an earlier, failed attempt may also have reached a node."""

    farewell: ClientDisconnect | None = None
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
    """Serialize an HTTP request, adding `Content-Length` and `Dynamo-Manage` if needed."""
    lines = [method + b" " + target + b" HTTP/1.1\r\nHost: localhost"]
    lines += [name + b": " + value for name, value in headers]
    names = {name.decode().title() for name, _ in headers}
    manage = manage_headers(method.decode(), target.decode("latin-1"))
    lines += [f"{name}: {value}".encode() for name, value in manage.items() if name not in names]
    if body or method in (b"PUT", b"POST", b"PATCH"):
        lines.append(b"Content-Length: %d" % len(body))
    return b"\r\n".join(lines) + b"\r\n\r\n" + body


class HttpClient:
    """One simulated client's connection pool."""

    def __init__(self, reactor: Reactor) -> None:
        self._reactor = reactor
        self._idle_connections: dict[tuple[str, int], list[_Connection]] = {}

    def send(
        self,
        address: tuple[str, int],
        request: bytes,
        *,
        head: bool = False,
        timeout_s: float,
        ending: CloseMode = "reset",
    ) -> Deferred[Response]:
        """Send `request` to an (IP, port) address. Errors are returned in the `Response`.

        With `head`, no body is expected. After `timeout_s`, `ending` determines how the
        connection is closed.
        """
        idle_connections = self._idle_connections.setdefault(address, [])
        if idle_connections:
            connection = idle_connections.pop()
        else:
            connection = _Connection(self._reactor, idle_connections)
            connection.connect(address, timeout_s)
        pending_request = _PendingRequest(
            request, head, ending, self._reactor.callLater(timeout_s, connection.time_out)
        )
        connection.send_request(pending_request)
        return pending_request.deferred


@attrs.define(eq=False)
class _PendingRequest:
    request: bytes
    head: bool
    ending: CloseMode
    timer: IDelayedCall
    deferred: Deferred[Response] = attrs.field(factory=Deferred)


class _ConnectionFactory(ClientFactory):
    noisy = False

    def __init__(self, connection: _Connection) -> None:
        self._connection = connection

    def buildProtocol(self, addr: Any) -> Protocol:
        return self._connection

    def clientConnectionFailed(self, connector: Any, reason: Failure) -> None:
        self._connection.fail_connect(reason)


class _Connection(Protocol):
    """A client connection with at most one request in flight."""

    transport: Any

    def __init__(self, reactor: Reactor, idle_connections: list[_Connection]) -> None:
        self._reactor = reactor
        self._idle_connections = idle_connections
        self._pending_request: _PendingRequest | None = None
        self._connector: Any = None
        self._is_open = self._is_finished = self._is_reused = False
        self._reset_parser()

    def connect(self, address: tuple[str, int], timeout_s: float) -> None:
        self._connector = self._reactor.connectTCP(
            *address, _ConnectionFactory(self), timeout_s + 1.0
        )

    def send_request(self, pending_request: _PendingRequest) -> None:
        """Send a request as soon as the connection is open."""
        self._pending_request = pending_request
        if self._is_open:
            self.transport.write(pending_request.request)

    def _complete_request(self, response: Response) -> None:
        """Complete the pending request, if any."""
        pending_request, self._pending_request = self._pending_request, None
        if pending_request is not None:
            if pending_request.timer.active():
                pending_request.timer.cancel()
            pending_request.deferred.callback(response)

    def time_out(self) -> None:
        """Time out the pending request and dispose of the connection."""
        assert self._pending_request is not None
        was_sent = self._is_open
        self._is_finished = True
        ending = self._pending_request.ending
        disconnect = ClientDisconnect() if was_sent else None
        if not self._is_open:
            self._connector.stopConnecting()  # Also completes the request with a timeout.
        elif ending == "hold":
            self._reactor.callLater(HOLD_OPEN_S, self._close_after_timeout, disconnect)
        elif ending == "close":
            self.transport.loseConnection()
        else:
            self.transport.abortConnection()
        if disconnect is not None and ending != "hold":
            self._reactor.callLater(DISCONNECT_POLL_S, self._poll_disconnect, disconnect)
        self._complete_request(Response(0, {}, b"", "timeout", was_sent, farewell=disconnect))

    def _close_after_timeout(self, disconnect: ClientDisconnect) -> None:
        """Close a connection that was left open after a timeout."""
        self.transport.loseConnection()
        self._poll_disconnect(disconnect)

    def _poll_disconnect(self, disconnect: ClientDisconnect) -> None:
        """Poll until the disconnect has reached the node, and record the time."""
        if self.transport.outbound.queue:
            self._reactor.callLater(DISCONNECT_POLL_S, self._poll_disconnect, disconnect)
        else:
            disconnect.arrived_at = self._reactor.seconds()

    def fail_connect(self, reason: Failure) -> None:
        """Fail the pending request after a connection error."""
        self._is_finished = True
        is_refused = reason.check(ConnectionRefusedError) is not None
        self._complete_request(Response(0, {}, b"", "refused" if is_refused else "timeout", False))

    # Called by the transport.

    def connectionMade(self) -> None:
        self._is_open = True
        if self._pending_request is not None:
            self.transport.write(self._pending_request.request)

    def dataReceived(self, data: bytes) -> None:
        if self._is_finished:
            return
        self._has_response_data = True
        try:
            self._parser.feed_data(data)
        except HttpParserError:
            self._abort()
            return
        if self._is_complete:
            self._finish_response()

    def connectionLost(self, reason: Failure = Failure(Exception())) -> None:  # noqa: B008
        self._is_open = False
        self._is_finished = True
        if self in self._idle_connections:
            self._idle_connections.remove(self)
        if self._pending_request is None:
            return
        is_stale = self._is_reused and not self._has_response_data
        if is_stale:
            # The node was probably restarted, so its other connections are dead too.
            for connection in list(self._idle_connections):
                connection._abort()
        self._complete_request(Response(0, {}, b"", "lost", stale=is_stale))

    # Called by the parser.

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers[name.lower()] = value

    def on_headers_complete(self) -> None:
        # The parser resets this flag at the end of the message.
        self._keep_alive = self._parser.should_keep_alive()
        if self._pending_request is not None and self._pending_request.head:
            self._is_complete = True

    def on_body(self, data: bytes) -> None:
        self._body.append(data)

    def on_message_complete(self) -> None:
        self._is_complete = True

    def _reset_parser(self) -> None:
        self._parser = HttpResponseParser(self)
        self._headers: dict[bytes, bytes] = {}
        self._body: list[bytes] = []
        self._is_complete = self._keep_alive = self._has_response_data = False

    def _finish_response(self) -> None:
        if self._pending_request is None:
            self._abort()  # Unsolicited response.
            return
        response = Response(self._parser.get_status_code(), self._headers, b"".join(self._body))
        keep_alive = self._keep_alive and len(self._idle_connections) < IDLE_MAX
        self._reset_parser()
        self._is_reused = True
        if keep_alive:
            self._idle_connections.append(self)
        else:
            self._is_finished = True
            self.transport.loseConnection()
        self._complete_request(response)

    def _abort(self) -> None:
        self._is_finished = True
        if self in self._idle_connections:
            self._idle_connections.remove(self)
        self.transport.abortConnection()
        self._complete_request(Response(0, {}, b"", "lost"))
