"""The server side of an HTTP connection.

Replaces `twisted.web.http.HTTPChannel`, which buffers every body before calling the handler. This
module receives requests; `dynamo.http.response_channel` sends responses.

- Bodies up to `BUFFERED_BODY_MAX` bytes are buffered. Larger or chunked ones are streamed with
  backpressure (`dynamo.http.request_body`).
- After an early response, the rest of the body is drained, up to a limit. Closing with unread data
  would reset the connection, and the client could lose the response.
- Every wait for the client has a timeout (`dynamo.http.channel_state`).
- Pipelined requests (RFC 9112 §9.3.2) are buffered. At most one starts per reactor iteration, and
  none while the client is not reading.
- All buffered bytes are charged to the port's memory budget (`dynamo.runtime.memory_budget`).
"""

from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import IHalfCloseableProtocol, ITCPTransport
from twisted.python.failure import Failure
from zope.interface import implementer

from dynamo.errors import BadRequest, DynamoError, Overloaded, TooLarge
from dynamo.http import request_head as heads
from dynamo.http.body_framing import BodyDecoder, ConnectionTimer
from dynamo.http.channel_state import BETWEEN_REQUESTS, RECEIVING, RESPONDING, ChannelState
from dynamo.http.client_progress import ClientProgress
from dynamo.http.connections import STALLED_S
from dynamo.http.forwarded import PROXY_HEADERS
from dynamo.http.port import Port
from dynamo.http.request import Request
from dynamo.http.request_body import UNREAD_MAX, BufferedBody, StreamingBody, incomplete_body_error
from dynamo.http.request_head import RequestHead
from dynamo.http.response_channel import (
    FRESH_S,
    READ_BYTES,
    RETRANSMITTED_S,
    ResponseChannel,
    close_now,
)
from dynamo.http.usage_counter import PROGRESS_BYTES
from dynamo.runtime import stalls

CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"

BUFFERED_BODY_MAX = 64 * 1024
"""Maximum size of a body that is buffered before the handler runs."""

CHARGED_BODY_MIN = 4 * 1024
"""Bodies up to this size are not charged to the memory budget if they arrive with the headers."""

STREAM_BYTES = 2 * UNREAD_MAX
"""Fixed memory charge per streamed body. Buffering more requires a lease from the budget."""

COSTLY_S = 0.003
"""A connection yields to others after a read that took longer than this to process."""

PIPELINED_MAX = 16 * 1024
"""Reading pauses when more than this many bytes of pipelined requests are buffered."""

# Every request passes through these two, and a global is faster than an attribute of an enum.
_IDLE = ChannelState.IDLE
_HANDLING = ChannelState.HANDLING

Audit = Callable[[Request], None]
"""Called for each request that completed, or whose client disconnected while the handler ran."""


def report_request(request: Request, audit: Audit | None) -> None:
    """Record a completed request in the metrics and the audit log."""
    site = request.site
    if site.observe is not None:
        method = request.method.decode()
        duration_s = site.reactor.seconds() - request.started
        site.observe(request.route or "none", method, request.code, duration_s, request.operation)
    if site.usage is not None:
        request.count_end(request.code >= 400)
    if audit is not None:
        audit(request)


def _report_abandonment(request: Request) -> None:
    on_abandoned, request.on_abandoned = request.on_abandoned, None
    if on_abandoned is not None and not (request.startedWriting or request.is_long_poll):
        on_abandoned(request)


@implementer(IHalfCloseableProtocol)
class Channel(ResponseChannel):
    """An incoming connection from a client or peer. Calls `serve` for each request."""

    def __init__(self, port: Port, serve: Callable[[Request], None], audit: Audit | None) -> None:
        super().__init__(port)
        self._serve = serve
        self._audit = audit
        self._state = _IDLE
        self._deadline = ConnectionTimer(port.reactor, self._handle_timeout)
        self._buffer = b""
        """Received bytes that have not been parsed yet."""
        self._partial_head: heads.PartialHead | None = None
        self.is_next_request_due = False
        self._reading = True
        self._awaits_turn = False
        """True while reading is paused to yield to other connections."""
        self.charged_bytes = 0
        """Bytes charged to the port's memory budget."""
        self._body_bytes = 0
        self._progress = ClientProgress()
        self._request: Request | None = None
        self._last_route = ""
        self._body_pieces: list[bytes] | None = None
        """The buffered parts of a small body; None if the body is streamed."""
        self._body_decoder: BodyDecoder | None = None
        self._awaits_continue = False
        """True if the client waits for "100 Continue" before it sends the body."""
        self._is_last = False
        """True if the connection is to be closed after the next response."""
        self._drained_bytes = 0
        self.key_id = ""
        """The access key that the connection is charged to. It is "" on an open node."""
        self.is_reported = False
        """True if the request was forwarded to another process, which counts and audits it."""

    def _enter_state(self, state: ChannelState) -> None:
        """Change to `state`, or stay in it, and restart the timeout."""
        self._state = state
        self._deadline.expire_in(state.timeout_s(self.site))

    # Events from the transport.

    def connectionMade(self) -> None:
        super().connectionMade()
        self._enter_state(_IDLE)
        self.guest = not self.site.connections.add(self)

    def dataReceived(self, data: bytes) -> None:
        started_at = self.site.reactor.seconds()
        state = self._state
        if self._partial_head is not None and state is ChannelState.HEAD:
            self._continue_head(self._partial_head, data)
        elif state is _IDLE and not self._buffer:
            self._buffer = data
            if not self.blocked:
                self._parse_head()
        elif state is _IDLE or state in RESPONDING:
            # Pipelined requests are served in order, one per reactor iteration.
            self._buffer_pipelined(data)
        elif state in RECEIVING:
            self._receive_body(data)
        elif state is ChannelState.DRAIN:
            self._drain(data)
        elapsed_s = self.site.reactor.seconds() - started_at
        if elapsed_s > COSTLY_S:
            route = self._last_route if self._request is None else self._request.route
            stalls.watch.record_call(route or "Channel.dataReceived", elapsed_s)
            if not self.site.for_peers:
                self._yield_to_others()

    def readConnectionLost(self) -> None:
        """Handle a half-close by the client, which may still read the response."""
        self._end_input()
        if self._request is not None:
            _report_abandonment(self._request)
        if self._state in BETWEEN_REQUESTS and not self.is_next_request_due:
            self._start_next_request()
        elif self._state in RECEIVING:
            self._fail_body(incomplete_body_error())
        elif self._state is ChannelState.DRAIN:
            self._close()
        elif self._state is _HANDLING:
            self._enter_response_state()
            self._cancel_if_client_closed()

    def writeConnectionLost(self) -> None:
        """Ignore the half-close initiated by `_begin_drain`."""

    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        self._state = ChannelState.CLOSED
        self.unsent = 0
        self._release_buffers()
        self._deadline.stop()
        request, self._request = self._request, None
        if request is not None:
            request.connectionLost(reason)
            _report_abandonment(request)
        self.cancel_write_waiter()
        self.site.connections.remove(self)

    def on_blocked_changed(self) -> None:
        """Update timeouts and flow control when the client stops or resumes reading."""
        if self.blocked:
            self._progress.since = self.site.reactor.seconds()
        else:
            self._progress.end_pause(self.site.reactor.seconds())
        self._charge_budget()
        if self._state in BETWEEN_REQUESTS:
            if not self.blocked and (self._buffer or self._end_of_input):
                self._schedule_next_request()
        elif self._state in RESPONDING:
            self._enter_response_state()
        self._sync_reading()

    def _enter_response_state(self) -> None:
        """Choose the state of a connection whose request is complete."""
        request = self._request
        if request is None:
            return
        if self.blocked:
            is_direct = PROXY_HEADERS.isdisjoint(request.head.fields)
            self._enter_state(ChannelState.BLOCKED if is_direct else ChannelState.BLOCKED_BY_PROXY)
        elif self._end_of_input and request.method in heads.SAFE_METHODS:
            # A write is not interrupted. It calls `check_client_left` before it takes effect.
            self._enter_state(ChannelState.HALF_CLOSED)
        else:
            self._enter_state(_HANDLING)

    def _cancel_if_client_closed(self) -> None:
        """Cancel a queued or running read if its client has closed, not just half-closed."""
        request = self._request
        if request is None or self._state is not ChannelState.HALF_CLOSED:
            return
        self._enter_state(ChannelState.HALF_CLOSED)
        if not request.startedWriting and self.site.reactor.seconds() - request.started >= FRESH_S:
            self.send_first_byte()
        if self.is_reset():
            self.abort()

    # Methods for `Request`.

    def decide_keep_alive(self) -> bool:
        """Return True for keep-alive. Responding before the body is complete disables it."""
        if self._state in RECEIVING:
            self.persistent = False
        return self.persistent

    def requestDone(self, request: Any) -> None:
        """Record the completed request, then start the next one or close the connection."""
        if self.is_reported:
            self.is_reported = False
        else:
            report_request(request, self._audit)
        self._request = None
        self._last_route = request.route
        if self.charged_bytes:
            self._body_bytes = 0
            self._charge_budget()
        if self._state in RECEIVING:
            self._begin_drain()
        elif self._state not in RESPONDING:
            return
        elif self.persistent:
            self._enter_state(_IDLE)
            if self.blocked or not self._reading:
                self._sync_reading()
            if self._buffer:
                self._schedule_next_request()
            elif self._end_of_input:
                self._start_next_request()
        elif self._buffer:
            self._body_decoder = None
            self._begin_drain()
        else:
            self._close()

    @property
    def is_busy(self) -> bool:
        return self._request is not None

    def close_when_done(self) -> None:
        """Close after the current response, or immediately if idle."""
        self.persistent = False
        self._is_last = True
        if self._state is _IDLE and not self._buffer:
            self._close()

    def abort(self) -> None:
        self._state = ChannelState.CLOSED
        super().abort()

    def loseConnection(self) -> None:
        self._close()

    # Methods for the body (`dynamo.http.request_body.BodySender`).

    def pause_sender(self) -> None:
        if self._state in RECEIVING:
            self._enter_state(ChannelState.PAUSED)
        self._sync_reading()

    def resume_sender(self) -> None:
        if self._state in RECEIVING:
            self._enter_state(ChannelState.BODY)
            self._progress.since = self.site.reactor.seconds()
        self._sync_reading()

    def send_continue(self) -> None:
        if self._state is ChannelState.QUEUED:
            self._enter_state(ChannelState.BODY)
        self._progress.since = self.site.reactor.seconds()
        if self._awaits_continue:
            self._awaits_continue = False
            self.send(CONTINUE)

    def expect_bytes(self, size: int) -> None:
        is_fragmented = self._body_decoder is not None and self._body_decoder.has_tiny_chunks
        # Allow for chunk framing and TLS overhead.
        self.set_read_size(
            self.read_bytes if is_fragmented else max(self.read_bytes, size + READ_BYTES)
        )

    # Request headers.

    def _schedule_next_request(self) -> None:
        """Schedule the next pipelined request on the fair queue."""
        if not self.is_next_request_due:
            self.is_next_request_due = True
            self.site.fair_queue.run_later(self.run_scheduled_request)

    def run_scheduled_request(self) -> None:
        self.is_next_request_due = False
        self._start_next_request()

    def _start_next_request(self) -> None:
        """Start the next request if it has arrived and the client reads its responses."""
        if self._state not in BETWEEN_REQUESTS or self.blocked:
            return
        if self._buffer:
            self._parse_head()
        if self._end_of_input and self._state in BETWEEN_REQUESTS and not self._buffer:
            if self._partial_head is not None:
                self._reject_malformed(heads.BadHead("The request headers are incomplete."))
            else:
                self._close()

    def _buffer_pipelined(self, data: bytes) -> None:
        """Buffer pipelined data while an earlier request is in progress."""
        self._buffer += data
        self._charge_budget()
        if len(self._buffer) > PIPELINED_MAX:
            self._sync_reading()

    def _parse_head(self) -> None:
        """Start the first buffered request if its headers are complete."""
        buffer = self._buffer
        if buffer[:2] == b"\r\n":
            # Some clients send an extra empty line after a body (RFC 9112 §2.2).
            buffer = buffer[2:]
        end = buffer.find(heads.END, 0, heads.BYTES_MAX + len(heads.END))
        if end < 0:
            self._buffer = b""
            if buffer:
                self._partial_head = heads.PartialHead()
                # One fixed deadline covers all headers, which defeats Slowloris attacks.
                self._progress.begin_message(self.site.reactor.seconds())
                self._enter_state(ChannelState.HEAD)
                self._continue_head(self._partial_head, buffer)
            return
        self._buffer = buffer[end + len(heads.END) :]
        if not self._reading:
            self._sync_reading()
        parse = heads.parse_cached if self.site.for_peers else heads.parse
        try:
            head = parse(buffer[:end])
        except BadRequest as error:
            self._reject_malformed(error, buffer[:end])
            return
        self._begin_request(head)

    def _continue_head(self, partial_head: heads.PartialHead, data: bytes) -> None:
        try:
            is_complete = partial_head.feed(data)
        except BadRequest as error:
            self._reject_malformed(error, bytes(partial_head.data))
            return
        if is_complete:
            self._partial_head = None
            self._buffer = bytes(partial_head.data)
            self._parse_head()
        self._charge_budget()

    def _reject_malformed(self, error: DynamoError, block: bytes = b"") -> None:
        """Respond to a malformed request and close the connection.

        `block` holds the bytes received so far; the path in it selects the error format.
        """
        response = self.site.describe_error(error, heads.guess_path(block))
        self.send(self.site.serialize_response(response, b"Connection: close\r\n"))
        self._release_buffers()
        self._body_decoder = None
        self._begin_drain()

    # Bodies.

    def _begin_request(self, head: RequestHead) -> None:
        """Start a request. The handler runs immediately, or once a small body is buffered."""
        request = self._request = Request(self, head)
        if request.started - self.earliest_sent_at >= RETRANSMITTED_S:
            self.send_quick_ack()
        self.persistent = head.keep_alive and not (self._is_last or self.guest or self.site.closing)
        length = head.length
        buffer = self._buffer
        is_streamed = length is None or length > BUFFERED_BODY_MAX or head.expects_continue
        if length is not None and len(buffer) >= length and (length == 0 or not is_streamed):
            self._state = _HANDLING  # As `_enter_state`, without reading the clock.
            self._deadline.clear()
            if head.expects_continue:
                # The body is empty, but without "100 Continue" botocore reuses this response for
                # its next request, and hangs.
                self.send(CONTINUE)
            request.body = BufferedBody(buffer[:length])
            request.received_bytes = length
            self._buffer = buffer[length:]
            if length > CHARGED_BODY_MIN:
                self._body_bytes = length
                self._charge_budget()
            self._serve(request)
            return
        self._enter_state(ChannelState.QUEUED if is_streamed else ChannelState.BODY)
        self._buffer = b""
        self._body_bytes = STREAM_BYTES if is_streamed else length or 0
        self._progress.begin_message(self.site.reactor.seconds())
        self._charge_budget()
        limit = self.site.body_limit
        self._body_decoder = BodyDecoder(length, limit)
        self._awaits_continue = head.expects_continue and not buffer
        self._body_pieces = None
        if length is not None and length > limit:
            request.respond_with_error(TooLarge("body", limit))
        elif is_streamed:
            request.body = StreamingBody(length, self, self.site.budget, self.site.spool)
        else:
            self._body_pieces = []
            self.set_read_size(BUFFERED_BODY_MAX)
        # Feed the already received bytes first: they may be the whole body.
        if self._state in RECEIVING:
            self._receive_body(buffer)
        elif self._state is ChannelState.DRAIN and buffer:
            self._drain(buffer)
        if is_streamed and not request.finished:
            self._serve(request)

    def _receive_body(self, data: bytes) -> None:
        """Append received bytes to the body, and buffer any excess for the next request."""
        self._enter_state(self._state)
        decoder = self._body_decoder
        request = self._request
        if decoder is None or request is None:
            return
        try:
            piece, excess = decoder.receive(data)
        except (BadRequest, TooLarge) as error:
            self._fail_body(error)
            return
        request.received_bytes += len(piece)
        if request.received_bytes > PROGRESS_BYTES:
            request.count_progress()
        self._progress.record_received(len(piece), self.site.reactor.seconds())
        if excess is not None:
            if self._body_pieces is not None:
                self.set_read_size(self.read_bytes)
            # Set the state first. The new bytes wake the handler, which may respond at once.
            self._enter_state(_HANDLING)
            self._buffer = excess
            if excess:
                self._charge_budget()
        if self._body_pieces is not None:
            self._body_pieces.append(piece)
            if excess is not None:
                request.body = BufferedBody(b"".join(self._body_pieces))
                self._body_pieces = None
                self._serve(request)
        elif isinstance(request.body, StreamingBody):
            body = request.body
            if piece:
                body.feed(piece)
            if excess is not None:
                body.end()

    def _fail_body(self, error: DynamoError) -> None:
        """Fail a body that cannot be completed. Whatever still arrives is discarded."""
        self.persistent = False
        self._deadline.clear()
        self._body_decoder = None
        request = self._request
        if request is None:
            return
        if self._body_pieces is not None:
            request.respond_with_error(error)
        elif isinstance(request.body, StreamingBody):
            request.body.fail(error)

    # Memory accounting and flow control.

    def _charge_budget(self) -> None:
        """Report to the memory budget how many bytes this connection holds."""
        size = self._body_bytes + len(self._buffer) + (self.unsent if self.blocked else 0)
        if self._partial_head is not None:
            size += len(self._partial_head.data)
        if size != self.charged_bytes:
            delta_bytes = size - self.charged_bytes
            self.charged_bytes = size
            self.site.budget.add(delta_bytes)

    def _release_buffers(self) -> None:
        self._buffer = b""
        self._partial_head = None
        self._body_bytes = 0
        self._charge_budget()

    def _sync_reading(self) -> None:
        """Pause or resume reading from the socket according to the connection's state."""
        if self._end_of_input or self._state is ChannelState.CLOSED:
            return
        state = self._state
        should_read = not (
            self._awaits_turn
            or state is ChannelState.PAUSED
            or (len(self._buffer) > PIPELINED_MAX and state in (*BETWEEN_REQUESTS, *RESPONDING))
            or (state in BETWEEN_REQUESTS and self.blocked)
        )
        if should_read is self._reading:
            return
        self._reading = should_read
        transport: Any = self.transport
        if should_read:
            transport.resumeProducing()
        else:
            transport.pauseProducing()

    def _yield_to_others(self) -> None:
        """Pause reading until the fair queue reschedules this connection."""
        if not self._awaits_turn:
            self._awaits_turn = True
            self._sync_reading()
            self.site.fair_queue.run_later(self._resume_after_yield)

    def _resume_after_yield(self) -> None:
        self._awaits_turn = False
        self._sync_reading()

    # Load shedding, called by `dynamo.http.connections`.

    def idle_since(self) -> float | None:
        """Return when the connection became idle, or None if it is in use.

        Derived from the deadline, so connections with a shorter timeout appear older.
        """
        if self._state in (ChannelState.DRAIN, ChannelState.CLOSED):
            # Allow the client a moment to read the response.
            is_unused = self.site.reactor.seconds() - self._progress.since >= STALLED_S
        else:
            is_unused = self._state is _IDLE and not self._buffer
        return (
            self._deadline.expires_at - self.site.idle if is_unused and not self.blocked else None
        )

    def stalled_since(self) -> float | None:
        """Return from when the client counts as stalled, or None if not waiting for the client."""
        if self._state in RECEIVING and self._request is not None:
            body = self._request.body
            is_waiting = body.is_awaited if isinstance(body, StreamingBody) else True
        elif self.blocked:
            return self._progress.reader_stalls_at(self.find_last_send_time())
        else:
            is_waiting = self._partial_head is not None
        return self._progress.sender_stalls_at() if is_waiting else None

    def close_now(self) -> None:
        """Close an idle connection synchronously."""
        if self._tcp is None:
            self._close()
        else:
            close_now(self._tcp)

    def evict(self) -> None:
        """Disconnect a stalled client, responding with `Overloaded` if it is still sending."""
        if self._state in RECEIVING:
            self._fail_body(Overloaded("memory for bodies"))
        elif self._partial_head is not None:
            self._reject_malformed(Overloaded("memory for requests"))
        else:
            self.abort()

    # Closing.

    def _begin_drain(self) -> None:
        """Start discarding input after the final response has been sent."""
        self._enter_state(ChannelState.DRAIN)
        self.persistent = False
        self._drained_bytes = 0
        self._progress.since = self.site.reactor.seconds()
        if self._end_of_input:
            self._close()
            return
        transport: Any = self.transport
        if ITCPTransport.providedBy(transport):
            transport.loseWriteConnection()
        self._sync_reading()

    def _drain(self, data: bytes) -> None:
        """Discard bytes. Close the connection at the end of the body, or if there are too many."""
        self._drained_bytes += len(data)
        has_ended = self._drained_bytes > self.site.drain_bytes
        if self._body_decoder is not None:
            try:
                has_ended = has_ended or self._body_decoder.receive(data)[1] is not None
            except BadRequest, TooLarge:
                has_ended = True
        if has_ended:
            self._close()

    def _close(self) -> None:
        if self._state is ChannelState.CLOSED:
            return
        self._enter_state(ChannelState.CLOSED)
        self._release_buffers()
        transport: Any = self.transport
        transport.unregisterProducer()
        self._progress.since = self.site.reactor.seconds()
        transport.loseConnection()

    def _handle_timeout(self) -> None:
        """Handle a timeout according to the connection's state."""
        timeout_error = BadRequest(
            "request_timeout", "Timed out waiting for the rest of the request.", 408
        )
        if self._state is ChannelState.HEAD:
            self._reject_malformed(timeout_error)
        elif self._state is ChannelState.BODY:
            self._fail_body(timeout_error)
        elif self._state is ChannelState.HALF_CLOSED:
            self._cancel_if_client_closed()
        elif self._state in (_IDLE, ChannelState.DRAIN):
            self._close()
        else:
            # The client does not read its response, or the connection does not close.
            self.abort()
