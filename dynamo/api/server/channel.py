"""A client connection.

`twisted.web.http.HTTPChannel` collects every body before a handler sees the request, whatever its
size. This class keeps how Twisted sends responses (`dynamo.api.server.response_channel`), and
replaces how requests are received:

- A body of up to `COLLECT_MAX` bytes is collected first. A larger or chunked one is streamed to the
  handler (`dynamo.api.server.request_body`). While the handler does not read, the client is paused.
- If the response is ready before the whole body has arrived, it is sent at once. The rest of the
  body is read and discarded, up to a limit. A connection closed with unread data would be reset,
  and the client could lose the response.
- Whenever this node waits for the client, a deadline runs.
- One turn of the reactor starts at most one request of a connection, and none while the client does
  not read its responses.
- All bytes that the connection holds count in the memory budget of its port
  (`dynamo.coordinator.memory_budget`).

A connection passes through these states:

    HEAD --head--> BODY --last byte--> WAIT --answered--> HEAD
                     |                                     |
                     '---- answered early, or refused -----'--> DRAIN --> CLOSED
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.interfaces import IHalfCloseableProtocol, ITCPTransport
from twisted.python.failure import Failure
from zope.interface import implementer

from dynamo.api.server import request_head as heads
from dynamo.api.server.body_framing import Framing
from dynamo.api.server.connections import STALLED_S
from dynamo.api.server.request import Request
from dynamo.api.server.request_body import UNREAD_MAX, BufferedBody, StreamingBody, incomplete
from dynamo.api.server.request_channel import BODY, CLOSED, DRAIN, HEAD, WAIT, RequestChannel
from dynamo.api.server.request_head import RequestHead
from dynamo.api.server.response_channel import TRANSFER_BYTES
from dynamo.errors import BadRequest, DynamoError, Overloaded, TooLarge

if TYPE_CHECKING:
    from dynamo.api.server.site import Site

COLLECT_MAX = 64 * 1024
"""Bytes of the largest body that is collected before the handler runs."""

COUNTED_MIN = 4 * 1024
"""A body up to this size is not counted in the budget if it arrives together with its head."""

STREAM_BYTES = 2 * UNREAD_MAX
"""Bytes counted for each streamed body. It can hold as many without taking room in the budget."""

COSTLY_S = 0.003
"""If decoding a client's bytes takes longer than this, other clients have their turn first."""

PROGRESS_BYTES = 1024
"""A client must send this many bytes of a body to count as making progress."""


@implementer(IHalfCloseableProtocol)
class Channel(RequestChannel):
    """The server's side of one TCP connection to a client or another node."""

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self._request: Request | None = None
        self._collected: list[bytes] | None = None
        """The pieces of a small body until it is complete, None if the body is streamed."""
        self._framing: Framing | None = None
        self._uninvited = False
        """True if the client waits for "100 Continue" before it sends the body."""
        self._is_last = False
        """True if the connection is to be closed after the next response."""
        self._drained = 0
        self._came = 0
        """Bytes of the body since the client last counted as making progress."""
        self.key_id = ""
        """The access key that the client has proved, for `Connections`."""
        self._is_secure = False
        self.guest = False
        """True if the connection is one too many, and may only ask for the node's health."""

    # Events from the transport.

    def connectionMade(self) -> None:
        super().connectionMade()
        self._is_secure = super().isSecure()
        self._deadline.expire_in(self.site.idle)
        self.guest = not self.site.connections.add(self)

    def isSecure(self) -> bool:
        """Return True if the connection uses TLS. Twisted finds that out anew each time."""
        return self._is_secure

    def dataReceived(self, data: bytes) -> None:
        seconds = self.site.reactor.seconds
        began = seconds()
        self._receive(data)
        if seconds() - began > COSTLY_S and not self.site.for_peers:
            self._rest()

    def _receive(self, data: bytes) -> None:
        state = self._state
        if state is HEAD:
            if self._partial is not None:
                self._more_of_head(self._partial, data)
            elif self._buffer:
                # Earlier requests in the buffer come first, each in its own turn of the reactor.
                self._wait_in_line(data)
            else:
                self._buffer = data
                self._pump()
        elif state is BODY:
            self._deadline.expire_in(self.site.silence)
            self._body_data(data)
        elif state is WAIT:
            self._wait_in_line(data)
        elif state is DRAIN:
            self._drain(data)

    def readConnectionLost(self) -> None:
        """Handle the end of the client's data. The client may still read the response."""
        self._end_of_input = True
        if self._state is HEAD and not self._pump_due:
            self._pump()
        elif self._state is BODY:
            self._break_body(incomplete())
        elif self._state is DRAIN:
            self._close()

    def writeConnectionLost(self) -> None:
        """Do nothing, because `_begin_drain` itself has closed this side."""

    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        self._state = CLOSED
        self.unsent = 0
        self._forget_bytes()
        self._deadline.stop()
        request, self._request = self._request, None
        if request is not None:
            request.connectionLost(reason)
        self.release()
        self.site.connections.remove(self)

    def blocked_changed(self) -> None:
        """Act on a client that has stopped reading its responses, or has begun to read again."""
        self._asked = self._went_on = self.site.reactor.seconds()
        self._count()
        if self._state is HEAD:
            if not self.blocked and (self._buffer or self._end_of_input):
                self._pump_soon()
        elif self._state is WAIT:
            if self.blocked:
                self._deadline.expire_in(self.site.idle)
            else:
                self._deadline.clear()
        self._sync_reading()

    # Methods for `Request`.

    def stays_open(self) -> bool:
        """Return True if another request may follow on this connection.

        If the response begins before the body is complete, the connection closes after it.
        """
        if self._state is BODY:
            self.persistent = 0
        return bool(self.persistent)

    def requestDone(self, request: Any) -> None:
        """Continue after a response: with the next request, or by closing the connection."""
        self._request = None
        if self.counted:
            self._body_bytes = 0
            self._count()
        if self._state is BODY:
            self._begin_drain()
        elif self._state is not WAIT:
            return
        elif self.persistent:
            self._state = HEAD
            self._deadline.expire_in(self.site.idle)
            if self.blocked or not self._reading:
                self._sync_reading()
            if self._buffer:
                self._pump_soon()
            elif self._end_of_input:
                self._pump()
        elif self._buffer:
            self._framing = None
            self._begin_drain()
        else:
            self._close()

    @property
    def is_busy(self) -> bool:
        """Return True while a request is being handled."""
        return self._request is not None

    def close_when_done(self) -> None:
        """Close after the response to the current request, or at once if there is no request."""
        self.persistent = 0
        self._is_last = True
        if self._state is HEAD and not self._buffer and self._partial is None:
            self._close()

    def abort(self) -> None:
        """Break off the connection without sending the rest."""
        self._state = CLOSED
        transport: Any = self.transport
        transport.unregisterProducer()
        transport.abortConnection()

    def loseConnection(self) -> None:
        """Close the connection after everything that was written has been sent."""
        self._close()

    # Methods for the body (`dynamo.api.server.request_body.Sender`).

    def pause_sender(self) -> None:
        self._sender_paused = True
        if self._state is BODY:
            self._deadline.clear()
        self._sync_reading()

    def resume_sender(self) -> None:
        self._sender_paused = False
        if self._state is BODY:
            self._deadline.expire_in(self.site.silence)
        self._sync_reading()

    def invite_sender(self) -> None:
        self._asked = self._went_on = self.site.reactor.seconds()
        if self._uninvited:
            self._uninvited = False
            self.send(b"HTTP/1.1 100 Continue\r\n\r\n")

    def widen(self, wide: bool) -> None:
        crumbs = self._framing is not None and self._framing.in_crumbs
        self.read_at_once(TRANSFER_BYTES if wide and not crumbs else self.read_bytes)

    def _refuse_bytes(self, error: DynamoError, block: bytes = b"") -> None:
        """Send an error for bytes that are not a valid request, and close the connection.

        `block` has the head as far as it arrived. If its path begins with `/v1`, the error has the
        format of that API.
        """
        answer = self.site.describe_error(error, heads.target(block))
        self.send(self.site.response_bytes(answer, b"Connection: close\r\n"))
        self._forget_bytes()
        self._framing = None
        self._begin_drain()

    # Bodies.

    def _begin(self, head: RequestHead) -> None:
        """Start a request whose head is complete. Run its handler now or when the body is here."""
        request = self._request = Request(self, head)
        self.acknowledge_old_request()
        self.persistent = head.keep_alive and not (self._is_last or self.site.closing)
        length, buffer = head.length, self._buffer
        streamed = length is None or length > COLLECT_MAX or head.expects_continue
        if length is not None and len(buffer) >= length and (length == 0 or not streamed):
            self._state = WAIT
            request.body = BufferedBody(buffer[:length])
            self._buffer = buffer[length:]
            if length > COUNTED_MIN:
                self._body_bytes = length
                self._count()
            request.process()
            return
        self._state = BODY
        self._buffer = b""
        self._body_bytes = STREAM_BYTES if streamed else length or 0
        self._asked = self._went_on = self.site.reactor.seconds()
        self._count()
        limit = self.site.body_limit
        self._framing = Framing(length, limit)
        self._uninvited = head.expects_continue and not buffer
        self._collected = None
        if length is not None and length > limit:
            request.answer_error(TooLarge("body", limit))
        elif streamed:
            request.body = StreamingBody(length, self, self.site.budget, self.site.spool)
        else:
            self._collected = []
            self.read_at_once(COLLECT_MAX)
        if self._state is BODY:
            self._deadline.expire_in(self.site.silence)
        if buffer:
            # Take the bytes that came with the head before the handler runs. They may already be
            # the whole body.
            self._receive(buffer)
        if streamed and not request.finished:
            request.process()

    def _body_data(self, data: bytes) -> None:
        """Add bytes to the body. If it is complete, keep what follows for the next request."""
        framing, request = self._framing, self._request
        if framing is None or request is None:
            return
        try:
            piece, rest = framing.receive(data)
        except (BadRequest, TooLarge) as error:
            self._break_body(error)
            return
        self._came += len(piece)
        if self._came >= PROGRESS_BYTES:
            self._came = 0
            self._went_on = self.site.reactor.seconds()
        if rest is not None:
            if self._collected is not None:
                self.read_at_once(self.read_bytes)
            # Set the state first. The new bytes wake the handler, which may respond at once.
            self._state = WAIT
            self._deadline.clear()
            self._buffer = rest
            if rest:
                self._count()
        if self._collected is not None:
            self._collected.append(piece)
            if rest is not None:
                request.body = BufferedBody(b"".join(self._collected))
                self._collected = None
                request.process()
        elif isinstance(request.body, StreamingBody):
            body = request.body
            if piece:
                body.feed(piece)
            if rest is not None:
                body.end()

    def _break_body(self, error: DynamoError) -> None:
        """Fail a body that cannot be completed. Whatever still arrives is discarded."""
        self.persistent = 0
        self._deadline.clear()
        self._framing = None
        request = self._request
        if request is None:
            return
        if self._collected is not None:
            request.answer_error(error)
        elif isinstance(request.body, StreamingBody):
            request.body.fail(error)

    # Methods for `dynamo.api.server.connections`, for when memory or connections run short.

    def idle_since(self) -> float | None:
        """Return the time since which the connection is unused, or None if it is in use.

        If it would be closed sooner than an idle one, the time is earlier by as much.
        """
        if self._state in (DRAIN, CLOSED):
            # The client has got its response, unless that was sent just now.
            unused = self.site.reactor.seconds() - self._went_on >= STALLED_S
        else:
            unused = self._state is HEAD and not self._buffer and self._partial is None
        return self._deadline.expire_at - self.site.idle if unused and not self.blocked else None

    def stalled_since(self, slow: bool) -> float | None:
        """Return since when the client has made no progress, or None if nothing is expected of it.

        If `slow`, ignore progress, and return since when this node has waited for the client.
        """
        if self._state is BODY and self._request is not None:
            body = self._request.body
            waits = body.is_awaited if isinstance(body, StreamingBody) else True
        else:
            waits = self.blocked or self._partial is not None
        if not waits:
            return None
        return self._asked if slow else self._went_on

    def give_up(self) -> None:
        """Give up on a client that stalls. If it is sending a request, answer `Overloaded`."""
        if self._state is BODY:
            self._break_body(Overloaded("memory for bodies"))
        elif self._partial is not None:
            self._refuse_bytes(Overloaded("memory for requests"))
        else:
            self.abort()

    # The end of the connection.

    def _begin_drain(self) -> None:
        """Discard what the client still sends, because the response has already been sent."""
        self._state = DRAIN
        self.persistent = 0
        self._drained = 0
        self._went_on = self.site.reactor.seconds()
        if self._end_of_input:
            self._close()
            return
        self._deadline.expire_in(self.site.drain_seconds)
        transport: Any = self.transport
        if ITCPTransport.providedBy(transport) and not self.is_inside_tls:
            transport.loseWriteConnection()
        self._sync_reading()

    def _drain(self, data: bytes) -> None:
        """Discard bytes. Close the connection at the end of the body, or if there are too many."""
        self._drained += len(data)
        ended = self._drained > self.site.drain_bytes
        if self._framing is not None:
            try:
                ended = ended or self._framing.receive(data)[1] is not None
            except (BadRequest, TooLarge):
                ended = True
        if ended:
            self._close()

    def _close(self) -> None:
        if self._state is CLOSED:
            return
        self._state = CLOSED
        self._forget_bytes()
        transport: Any = self.transport
        transport.unregisterProducer()
        self._went_on = self.site.reactor.seconds()
        self._deadline.expire_in(self.site.idle)
        self.close_when_sent()

    def _late(self) -> None:
        """Act on a deadline that has passed. What is late depends on the state."""
        silence = BadRequest("request_timeout", "The rest of the request did not come in time.")
        if self._state is HEAD:
            if self._partial is not None:
                self._refuse_bytes(silence)
            else:
                self._close()
        elif self._state is BODY:
            self._break_body(silence)
        elif self._state is DRAIN:
            self._close()
        else:
            # The client does not read its response, or the connection does not close.
            self.abort()
