"""The HTTP/1.1 client of the simulated clients.

It keeps connections open and sends one request at a time over each. It never sends a request again
by itself, because a request without an answer may have been executed. The caller must know that.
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

from dynamo.sim.world.history import Farewell
from dynamo.sim.world.reactor import Reactor

LOOK_S = 0.25
HELD_S = 30.0
"""Seconds for which a client that went on leaves some connections open."""

Ending = Literal["reset", "close", "hold"]
"""The ways for a client to end a connection on which it gets no answer: reset it, close it (FIN),
or leave it open for `HELD_S` while it goes on elsewhere."""

IDLE_MAX = 4
"""Most idle connections that are kept to one node."""

Word = Literal["", "refused", "lost", "timeout"]


@attrs.frozen
class Response:
    """The outcome of a request: an answer, or the way in which it failed."""

    status: int
    """The HTTP status, or 0 without an answer."""

    headers: dict[bytes, bytes]
    """The headers by their names in lower case."""

    body: bytes

    failed: Word = ""
    """The reason for a missing answer: "refused" (no process listens), "lost" (the connection
    broke) or "timeout"."""

    sent: bool = True
    """True if the node may have received any part of the request."""

    stale: bool = False
    """True if the request was lost on a connection that earlier requests had used. This happens if
    the node was restarted meanwhile."""

    again: bool = False
    """True if the client had sent the same request before and had no answer."""

    farewell: Farewell | None = None
    """The end of the connection, if the client gave up."""

    def header(self, name: bytes) -> str:
        """Return the value of a header, or "" if there is none."""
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
    """Return a complete request. A `Content-Length` is added if it is needed."""
    lines = [method + b" " + target + b" HTTP/1.1\r\nHost: localhost"]
    lines += [name + b": " + value for name, value in headers]
    if body or method in (b"PUT", b"POST"):
        lines.append(b"Content-Length: %d" % len(body))
    return b"\r\n".join(lines) + b"\r\n\r\n" + body


class HttpClient:
    """The connections of one client to all nodes."""

    def __init__(self, reactor: Reactor) -> None:
        self._reactor = reactor
        self._idle: dict[tuple[str, int], list[_Line]] = {}

    def ask(
        self,
        address: tuple[str, int],
        request: bytes,
        *,
        head: bool = False,
        seconds: float,
        ending: Ending = "reset",
    ) -> Deferred[Response]:
        """Send `request` to the node at `address` (IP address and port). The Deferred never fails.

        `head` says that the answer has no body, whatever its `Content-Length`. After `seconds`
        without an answer the client gives up, and ends the connection as `ending` says.
        """
        idle = self._idle.setdefault(address, [])
        if idle:
            line = idle.pop()
        else:
            line = _Line(self._reactor, idle)
            line.connect(address, seconds)
        asked = _Asked(request, head, ending, self._reactor.callLater(seconds, line.give_up))
        line.carry(asked)
        return asked.answer


@attrs.define(eq=False)
class _Asked:
    """A request, and the Deferred for its answer."""

    request: bytes
    head: bool
    ending: Ending
    timer: IDelayedCall
    answer: Deferred[Response] = attrs.field(factory=Deferred)


class _Factory(ClientFactory):
    noisy = False

    def __init__(self, line: _Line) -> None:
        self._line = line

    def buildProtocol(self, addr: Any) -> Protocol:
        return self._line

    def clientConnectionFailed(self, connector: Any, reason: Failure) -> None:
        self._line.not_made(reason)


class _Line(Protocol):
    """A connection, and the request that it carries at present."""

    transport: Any

    def __init__(self, reactor: Reactor, idle: list[_Line]) -> None:
        self._reactor = reactor
        self._idle = idle
        self._asked: _Asked | None = None
        self._connector: Any = None
        self._open = self._over = self._used = False
        self._renew()

    def connect(self, address: tuple[str, int], seconds: float) -> None:
        """Begin to connect."""
        self._connector = self._reactor.connectTCP(*address, _Factory(self), seconds + 1.0)

    def carry(self, asked: _Asked) -> None:
        """Send a request as soon as the connection is open."""
        self._asked = asked
        if self._open:
            self.transport.write(asked.request)

    def _answer(self, answer: Response) -> None:
        """End the request that the connection carries, if there is one."""
        asked, self._asked = self._asked, None
        if asked is not None:
            if asked.timer.active():
                asked.timer.cancel()
            asked.answer.callback(answer)

    def give_up(self) -> None:
        """End the connection, because the client has waited long enough."""
        assert self._asked is not None
        sent, self._over, ending = self._open, True, self._asked.ending
        farewell = Farewell() if sent else None
        if not self._open:
            self._connector.stopConnecting()  # This answers with a timeout, too.
        elif ending == "hold":
            self._reactor.callLater(HELD_S, self._end, farewell)
        elif ending == "close":
            self.transport.loseConnection()
        else:
            self.transport.abortConnection()
        if farewell is not None and ending != "hold":
            self._reactor.callLater(LOOK_S, self._look_for, farewell)
        self._answer(Response(0, {}, b"", "timeout", sent, farewell=farewell))

    def _end(self, farewell: Farewell) -> None:
        """End a connection that the client has left open."""
        self.transport.loseConnection()
        self._look_for(farewell)

    def _look_for(self, farewell: Farewell) -> None:
        """Record when the end of the connection has reached the node."""
        if self.transport.out.queue:
            self._reactor.callLater(LOOK_S, self._look_for, farewell)
        else:
            farewell.at = self._reactor.seconds()

    def not_made(self, reason: Failure) -> None:
        """Answer that the connection could not be opened."""
        self._over = True
        refused = reason.check(ConnectionRefusedError) is not None
        self._answer(Response(0, {}, b"", "refused" if refused else "timeout", False))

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
        self._open, self._over = False, True
        if self in self._idle:
            self._idle.remove(self)
        if self._asked is None:
            return
        stale = self._used and not self._begun
        if stale:
            # The node was probably restarted, so its other connections are dead too.
            for line in list(self._idle):
                line._break_off()
        self._answer(Response(0, {}, b"", "lost", stale=stale))

    # Called by the parser.

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers[name.lower()] = value

    def on_headers_complete(self) -> None:
        # The parser only knows this until the end of the message.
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
            self._break_off()  # This is an answer without a request.
            return
        answer = Response(self._parser.get_status_code(), self._headers, b"".join(self._body))
        keep = self._keep and len(self._idle) < IDLE_MAX
        self._renew()
        self._used = True
        if keep:
            self._idle.append(self)
        else:
            self._over = True
            self.transport.loseConnection()
        self._answer(answer)

    def _break_off(self) -> None:
        self._over = True
        if self in self._idle:
            self._idle.remove(self)
        self.transport.abortConnection()
        self._answer(Response(0, {}, b"", "lost"))
