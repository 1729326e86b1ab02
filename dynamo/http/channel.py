"""A client connection.

`twisted.web.http.HTTPChannel` collects every body before a handler sees the request, whatever its
size. This class stands in its place. It sends responses as `dynamo.http.response_channel`
does, and receives requests like this:

- A body of up to `COLLECT_MAX` bytes is collected first. A larger or chunked one is streamed to the
  handler (`dynamo.http.request_body`). While the handler does not read, the client is paused.
- If the response is ready before the whole body has arrived, it is sent at once. The rest of the
  body is read and discarded, up to a limit. A connection closed with unread data would be reset,
  and the client could lose the response.
- Whenever this node waits for the client, a deadline runs.
- Requests that a client sends without waiting for responses (pipelining, RFC 9112 §9.3.2) wait in a
  buffer. One turn of the reactor starts at most one, and none while the client does not read.
- All bytes that the connection holds count in the memory budget of its port
  (`dynamo.runtime.memory_budget`).

A connection passes through these states:

    HEAD --head--> BODY --last byte--> WAIT --answered--> HEAD
                     |                                     |
                     '---- answered early, or refused -----'--> DRAIN --> CLOSED
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import IHalfCloseableProtocol, ITCPTransport
from twisted.python.failure import Failure
from zope.interface import implementer

from dynamo.errors import BadRequest, DynamoError, Overloaded, TooLarge
from dynamo.http import request_head as heads
from dynamo.http.body_framing import Deadline, Framing
from dynamo.http.connections import STALLED_S
from dynamo.http.port import Port
from dynamo.http.request import Request
from dynamo.http.request_body import UNREAD_MAX, BufferedBody, StreamingBody, incomplete
from dynamo.http.request_head import RequestHead
from dynamo.http.response_channel import FRESH_S, READ_BYTES, ResponseChannel
from dynamo.runtime import stalls

CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"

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

PIPELINED_MAX = 16 * 1024
"""If more bytes than this wait behind the current request, the client is paused."""

HEAD, BODY, WAIT, DRAIN, CLOSED = range(5)
"""The states of a connection, which the module's docstring shows."""


Audit = Callable[[Request], None]
"""A callback for each request that was answered, or whose client has left it to its handler."""


def report_request(request: Request, audit: Audit | None) -> None:
    """Count an answered request in the metrics, and record it in the audit log."""
    site = request.site
    if site.observe is not None:
        method, seconds = request.method.decode(), site.reactor.seconds() - request.started
        site.observe(request.route or "none", method, request.code, seconds, request.operation)
    if audit is not None:
        audit(request)


@implementer(IHalfCloseableProtocol)
class Channel(ResponseChannel):
    """The server's side of one TCP connection to a client or another node.

    It calls `serve` with each request when the handler can begin.
    """

    def __init__(self, port: Port, serve: Callable[[Request], None], audit: Audit | None) -> None:
        super().__init__(port)
        self._serve, self._audit = serve, audit
        self._state = HEAD
        self._deadline = Deadline(port.reactor, self._act_on_deadline)
        self._buffer = b""
        """Bytes that belong to no request yet."""
        self._partial: heads.Partial | None = None
        """A head that has arrived in part."""
        self._is_next_request_due = False
        self._end_of_input = False
        self._sender_paused = False
        self._reading = True
        self._awaits_turn = False
        """True if this client waits for its turn, because its last bytes took long to decode."""
        self.counted = 0
        """Bytes of this connection that are counted in the port's memory budget."""
        self._body_bytes = 0
        self._waiting_since = self._progressed_at = 0.0
        """Times when this node began to wait for the client, and when the client made progress."""
        self._request: Request | None = None
        self._last_route = ""
        self._collected: list[bytes] | None = None
        """The pieces of a small body until it is complete, None if the body is streamed."""
        self._framing: Framing | None = None
        self._awaits_continue = False
        """True if the client waits for "100 Continue" before it sends the body."""
        self._is_last = False
        """True if the connection is to be closed after the next response."""
        self._drained = 0
        self._unnoted_bytes = 0
        """Bytes of the body since the client last counted as making progress."""
        self.key_id = ""
        """The access key that the client has proved, for `Connections`."""
        self.is_reported = False
        """True if another process has served the current request, and has reported it."""

    # Events from the transport.

    def connectionMade(self) -> None:
        super().connectionMade()
        self._deadline.expire_in(self.site.idle)
        self.guest = not self.site.connections.add(self)

    def dataReceived(self, data: bytes) -> None:
        began, state = self.site.reactor.seconds(), self._state
        if state is HEAD and self._partial is not None:
            self._more_of_head(self._partial, data)
        elif state is HEAD and not self._buffer:
            self._buffer = data
            if not self.blocked:
                self._take_head()
        elif state is HEAD or state is WAIT:
            # Earlier requests come first, each in its own turn of the reactor.
            self._wait_in_line(data)
        elif state is BODY:
            self._body_data(data)
        elif state is DRAIN:
            self._drain(data)
        took = self.site.reactor.seconds() - began
        if took > COSTLY_S:
            route = self._last_route if self._request is None else self._request.route
            stalls.watch.note(route or "Channel.dataReceived", took)
            if not self.site.for_peers:
                self._let_others_go_first()

    def readConnectionLost(self) -> None:
        """Handle the end of the client's data. The client may still read the response."""
        self._end_of_input = True
        if self._state is HEAD and not self._is_next_request_due:
            self._next_request()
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
        self._waiting_since = self._progressed_at = self.site.reactor.seconds()
        self._count()
        if self._state is HEAD:
            if not self.blocked and (self._buffer or self._end_of_input):
                self._next_request_soon()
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
            self.persistent = False
        return self.persistent

    def requestDone(self, request: Any) -> None:
        """Report a complete response. Then go on with the next request, or close."""
        if self.is_reported:
            self.is_reported = False
        else:
            report_request(request, self._audit)
        self._request, self._last_route = None, request.route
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
                self._next_request_soon()
            elif self._end_of_input:
                self._next_request()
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
        self.persistent = False
        self._is_last = True
        if self._state is HEAD and not self._buffer and self._partial is None:
            self._close()

    def abort(self) -> None:
        """Break off the connection without sending the rest."""
        self._state = CLOSED
        super().abort()

    def loseConnection(self) -> None:
        """Close the connection after everything that was written has been sent."""
        self._close()

    # Methods for the body (`dynamo.http.request_body.Sender`).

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
        self._waiting_since = self._progressed_at = self.site.reactor.seconds()
        if self._awaits_continue:
            self._awaits_continue = False
            self.send(CONTINUE)

    def expect(self, size: int) -> None:
        crumbs = self._framing is not None and self._framing.in_crumbs
        # Framing and TLS add bytes of their own.
        self.read_at_once(self.read_bytes if crumbs else max(self.read_bytes, size + READ_BYTES))

    # Heads.

    def _next_request_soon(self) -> None:
        """Look for the next request in a later turn, so that other clients have theirs first."""
        if not self._is_next_request_due:
            self._is_next_request_due = True
            self.site.turns.run_later(self._next_request_now)

    def _next_request_now(self) -> None:
        self._is_next_request_due = False
        self._next_request()

    def _next_request(self) -> None:
        """Start the next request if it has arrived and the client reads its responses."""
        if self._state is not HEAD or self.blocked:
            return
        if self._buffer:
            self._take_head()
        if self._end_of_input and self._state is HEAD and not self._buffer:
            if self._partial is not None:
                self._refuse_bytes(heads.BadHead("The request ended inside its head."))
            else:
                self._close()

    def _wait_in_line(self, data: bytes) -> None:
        """Keep bytes that arrive while an earlier request is being handled."""
        self._buffer += data
        self._count()
        if len(self._buffer) > PIPELINED_MAX:
            self._sync_reading()

    def _take_head(self) -> None:
        """Start the request at the beginning of the buffer if its head is complete."""
        buffer = self._buffer
        if buffer[:2] == b"\r\n":
            # Some clients send an extra empty line after a body (RFC 9112 §2.2).
            buffer = buffer[2:]
        end = buffer.find(heads.END, 0, heads.BYTES_MAX + len(heads.END))
        if end < 0:
            self._buffer = b""
            if buffer:
                self._partial = heads.Partial()
                # The deadline is for the whole head. It does not move when more bytes arrive, so
                # that a client cannot hold a connection by sending byte after byte (Slowloris).
                self._waiting_since = self._progressed_at = self.site.reactor.seconds()
                self._deadline.expire_in(self.site.silence)
                self._more_of_head(self._partial, buffer)
            return
        self._buffer = buffer[end + len(heads.END) :]
        if not self._reading:
            self._sync_reading()
        self._deadline.clear()
        try:
            head = heads.parse(buffer[:end])
        except BadRequest as error:
            self._refuse_bytes(error, buffer[:end])
            return
        self._begin(head)

    def _more_of_head(self, partial: heads.Partial, data: bytes) -> None:
        try:
            complete = partial.feed(data)
        except BadRequest as error:
            self._refuse_bytes(error, bytes(partial.data))
            return
        if complete:
            self._partial = None
            self._buffer = bytes(partial.data)
            self._take_head()
        self._count()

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
        if request.started - self.silent_at >= FRESH_S:
            self.acknowledge_old_request()
        self.persistent = head.keep_alive and not (self._is_last or self.guest or self.site.closing)
        length, buffer = head.length, self._buffer
        streamed = length is None or length > COLLECT_MAX or head.expects_continue
        if length is not None and len(buffer) >= length and (length == 0 or not streamed):
            self._state = WAIT
            if head.expects_continue:
                # There is no body to ask for. But if botocore gets the response in place of this,
                # it takes that for the response to its next request too, and hangs.
                self.send(CONTINUE)
            request.body = BufferedBody(buffer[:length])
            self._buffer = buffer[length:]
            if length > COUNTED_MIN:
                self._body_bytes = length
                self._count()
            self._serve(request)
            return
        self._state = BODY
        self._buffer = b""
        self._body_bytes = STREAM_BYTES if streamed else length or 0
        self._waiting_since = self._progressed_at = self.site.reactor.seconds()
        self._count()
        limit = self.site.body_limit
        self._framing = Framing(length, limit)
        self._awaits_continue = head.expects_continue and not buffer
        self._collected = None
        if length is not None and length > limit:
            request.answer_error(TooLarge("body", limit))
        elif streamed:
            request.body = StreamingBody(length, self, self.site.budget, self.site.spool)
        else:
            self._collected = []
            self.read_at_once(COLLECT_MAX)
        # Take the bytes that came with the head before the handler runs. They may be all.
        if self._state is BODY:
            self._body_data(buffer)
        elif self._state is DRAIN and buffer:
            self._drain(buffer)
        if streamed and not request.finished:
            self._serve(request)

    def _body_data(self, data: bytes) -> None:
        """Add bytes to the body. If it is complete, keep what follows for the next request."""
        self._deadline.expire_in(self.site.silence)
        framing, request = self._framing, self._request
        if framing is None or request is None:
            return
        try:
            piece, rest = framing.receive(data)
        except (BadRequest, TooLarge) as error:
            self._break_body(error)
            return
        self._unnoted_bytes += len(piece)
        if self._unnoted_bytes >= PROGRESS_BYTES:
            self._unnoted_bytes = 0
            self._progressed_at = self.site.reactor.seconds()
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
                self._serve(request)
        elif isinstance(request.body, StreamingBody):
            body = request.body
            if piece:
                body.feed(piece)
            if rest is not None:
                body.end()

    def _break_body(self, error: DynamoError) -> None:
        """Fail a body that cannot be completed. Whatever still arrives is discarded."""
        self.persistent = False
        self._deadline.clear()
        self._framing = None
        request = self._request
        if request is None:
            return
        if self._collected is not None:
            request.answer_error(error)
        elif isinstance(request.body, StreamingBody):
            request.body.fail(error)

    # The memory and the time that the client takes.

    def _count(self) -> None:
        """Report to the memory budget how many bytes this connection holds."""
        size = self._body_bytes + len(self._buffer) + (self.unsent if self.blocked else 0)
        if self._partial is not None:
            size += len(self._partial.data)
        if size != self.counted:
            change, self.counted = size - self.counted, size
            self.site.budget.add(change)

    def _forget_bytes(self) -> None:
        self._buffer = b""
        self._partial = None
        self._body_bytes = 0
        self._count()

    def _sync_reading(self) -> None:
        """Pause or resume reading from the client, depending on whether its bytes are wanted."""
        if self._end_of_input or self._state is CLOSED:
            return
        state = self._state
        wanted = not (
            self._awaits_turn
            or (state is BODY and self._sender_paused)
            or (state in (WAIT, HEAD) and len(self._buffer) > PIPELINED_MAX)
            or (state is HEAD and self.blocked)
        )
        if wanted is self._reading:
            return
        self._reading = wanted
        transport: Any = self.transport
        if wanted:
            transport.resumeProducing()
        else:
            transport.pauseProducing()

    def _let_others_go_first(self) -> None:
        """Stop reading from this client until clients that cost less time have had their turn."""
        if not self._awaits_turn:
            self._awaits_turn = True
            self._sync_reading()
            self.site.turns.run_later(self._take_turn)

    def _take_turn(self) -> None:
        self._awaits_turn = False
        self._sync_reading()

    # Methods for `dynamo.http.connections`, for when memory or connections run short.

    def idle_since(self) -> float | None:
        """Return the time since which the connection is unused, or None if it is in use.

        If it would be closed sooner than an idle one, the time is earlier by as much.
        """
        if self._state in (DRAIN, CLOSED):
            # The client has got its response, unless that was sent just now.
            unused = self.site.reactor.seconds() - self._progressed_at >= STALLED_S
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
        return self._waiting_since if slow else self._progressed_at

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
        self.persistent = False
        self._drained = 0
        self._progressed_at = self.site.reactor.seconds()
        if self._end_of_input:
            self._close()
            return
        self._deadline.expire_in(self.site.drain_seconds)
        transport: Any = self.transport
        if ITCPTransport.providedBy(transport):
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
        self._progressed_at = self.site.reactor.seconds()
        self._deadline.expire_in(self.site.idle)
        transport.loseConnection()

    def _act_on_deadline(self) -> None:
        """Act on a deadline that has passed. What is late depends on the state."""
        silence = BadRequest(
            "request_timeout", "The rest of the request did not come in time.", 408
        )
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
