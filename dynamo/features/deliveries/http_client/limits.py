"""Time and size limits for requests to untrusted targets.

Twisted's client has no response timeout or header limit, and only closes gracefully. A
`MonitoredTransport` below the HTTP protocol lets `LimitedRequest` monitor and abort the connection.
"""

from collections.abc import AsyncIterable
from typing import Any, NamedTuple

from OpenSSL import SSL
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IConsumer, IDelayedCall, IReactorTime
from twisted.internet.protocol import Protocol, connectionDone
from twisted.protocols.policies import ProtocolWrapper
from twisted.python.failure import Failure
from twisted.web.client import RequestGenerationFailed, ResponseDone, ResponseFailed
from twisted.web.http import PotentialDataLoss
from twisted.web.iweb import IBodyProducer, IResponse
from zope.interface import implementer

from dynamo.features.deliveries.http_client.tls import UntrustedCertificate
from dynamo.features.deliveries.interfaces import DeliveryFailed

HEAD_BYTES_MAX = 64 * 1024
"""Maximum size of the response headers."""

PIECE_BYTES = 128 * 1024
"""Request body bytes that the target must read within each timeout."""


class TargetResponse(NamedTuple):
    """An HTTP response from a webhook or mirror target."""

    status: int
    headers: dict[bytes, bytes]
    """The headers, by their names in lower case."""

    body: bytes
    is_truncated: bool
    """True if `body` is truncated, because of a size limit, timeout or lost connection."""


class ConnectionClosedEarly(DeliveryFailed):
    """The connection closed before a response status arrived."""


class ResponseTimeout(DeliveryFailed):
    """The request timed out. The target may still be processing it."""


class RequestLimits(NamedTuple):
    piece_timeout_s: float
    """Timeout for sending each `PIECE_BYTES` of the request."""

    response_timeout_s: float
    """Timeout for the whole response."""

    response_bytes_max: int

    requests_ahead: int = 0
    """Number of requests that the target may serve first. Their duration extends the timeout."""


class MonitoredTransport(ProtocolWrapper):
    """A transport wrapper that reports received bytes and disconnects to the current request."""

    exchange: LimitedRequest | None = None
    """The request that uses the connection, None while it is idle."""

    uses = 0
    is_closed = False

    def dataReceived(self, data: bytes) -> None:
        exchange = self.exchange
        if exchange is None:
            self.loseConnection()  # Unsolicited data.
        elif not self.is_closed:
            super().dataReceived(data)
            exchange.count_header_bytes(len(data))

    def pauseProducing(self) -> None:
        """Keep reading, so that an error response during an upload is noticed."""

    def loseConnection(self) -> None:
        """Abort the connection, because a graceful close would wait for the target."""
        if not self.is_closed:
            self.is_closed = True
            self.transport.abortConnection()  # type: ignore[union-attr]

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.is_closed = True
        if self.exchange is not None:
            self.exchange.on_connection_lost(reason)
        super().connectionLost(reason)


class LimitedRequest(Protocol):
    """Enforces the limits on one request, and collects the response body."""

    def __init__(self, clock: IReactorTime, limits: RequestLimits) -> None:
        self._clock = clock
        self.limits = limits
        self.is_on_old_connection = False
        self._result: Deferred[TargetResponse] = Deferred(
            lambda _: self._release_connection(closes=True)
        )
        self._is_over = False
        self._pending_response: Deferred[Any] | None = None
        self._guard: MonitoredTransport | None = None
        self._upload: _BodyProducer | None = None
        self._timer: IDelayedCall | None = None
        self._status = self._head_bytes = 0
        self._requests_ahead = limits.requests_ahead
        self._headers: dict[bytes, bytes] = {}
        self._body = bytearray()

    def make_producer(self, body: bytes | AsyncIterable[bytes], length: int) -> IBodyProducer:
        self._upload = _BodyProducer(self, body, length)
        return self._upload

    def collect_response(self, pending_response: Deferred[Any]) -> Deferred[TargetResponse]:
        """Return a Deferred for the full response. Cancelling it aborts the request."""
        self._pending_response = pending_response
        pending_response.addCallbacks(lambda response: response.deliverBody(self), self._on_failure)
        return self._result

    def attach_connection(self, guard: MonitoredTransport) -> None:
        """Attach the pooled connection, and start the timeout."""
        self._guard = guard
        self.is_on_old_connection = bool(guard.uses)
        guard.exchange = self
        guard.uses += 1
        self.set_timeout(self.limits.response_timeout_s)

    def set_timeout(self, seconds: float | None) -> None:
        """Restart the timeout with this duration, or suspend it if None."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        if seconds is not None and not self._is_over:
            self._timer = self._clock.callLater(seconds, self._on_timeout, seconds)

    def extend_timeout(self, duration_s: float) -> None:
        """Extend the timeout by the duration of a request that this one may have queued behind."""
        timer = self._timer
        if self._requests_ahead and not self._status and timer is not None and timer.active():
            self._requests_ahead -= 1
            remaining_s = timer.getTime() - self._clock.seconds()
            timer.reset(min(remaining_s + duration_s, self.limits.response_timeout_s))

    def _on_timeout(self, seconds: float) -> None:
        reason = f"No response within {seconds:g} seconds."
        self._truncate_or_fail(ResponseTimeout(reason, is_down=True))

    def count_header_bytes(self, size: int) -> None:
        """Count received bytes, and abort if the response headers are too large."""
        self._head_bytes += size
        if not self._status and self._head_bytes > HEAD_BYTES_MAX:
            self.fail(DeliveryFailed("The response headers are too large.", is_down=True))

    def on_headers(self, response: IResponse) -> None:
        """Save the response status and the unmodified headers."""
        self._status = response.code
        self._headers = {
            name.lower(): values[-1] for name, values in response.headers.getAllRawHeaders()
        }

    def on_connection_lost(self, reason: Failure) -> None:
        """Fail the request if the connection was lost before a response."""
        if not self._status:
            self.fail(connection_loss_error(reason))

    def dataReceived(self, data: bytes) -> None:
        self._body += data
        if len(self._body) > self.limits.response_bytes_max:
            self._finish(is_truncated=True)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        # A body without a length ends with its connection.
        self._finish(is_truncated=not reason.check(ResponseDone, PotentialDataLoss))

    def fail(self, error: Exception | Failure) -> None:
        """Close the connection, and let the request fail with `error`."""
        if not self._is_over:
            self._release_connection(closes=True)
            self._result.errback(error)

    def _on_failure(self, failure: Failure) -> None:
        if failure.check(ResponseFailed):
            self.fail(DeliveryFailed("The response is not HTTP.", is_down=True))
        elif failure.check(RequestGenerationFailed):
            self.fail(DeliveryFailed("The request body does not match its Content-Length."))
        else:
            self.fail(failure)

    def _truncate_or_fail(self, error: DeliveryFailed) -> None:
        """Finish with the partial response, or fail with `error` if there is none."""
        if self._status:
            self._finish(is_truncated=True)
        else:
            self.fail(error)

    def _finish(self, *, is_truncated: bool) -> None:
        if not self._is_over:
            self._release_connection(closes=is_truncated)
            body = bytes(self._body[: self.limits.response_bytes_max])
            self._result.callback(TargetResponse(self._status, self._headers, body, is_truncated))

    def _release_connection(self, *, closes: bool) -> None:
        self._is_over = True
        self.set_timeout(None)
        if self._upload is not None:
            self._upload.stopProducing()
        if self._guard is not None:
            self._guard.exchange = None
            if closes:
                self._guard.loseConnection()
        elif self._pending_response is not None:
            self._pending_response.cancel()  # The connection is still being established.


@implementer(IBodyProducer)
class _BodyProducer:
    """Produces a request body with backpressure."""

    def __init__(
        self, exchange: LimitedRequest, body: bytes | AsyncIterable[bytes], length: int
    ) -> None:
        self.length = length
        self._exchange = exchange
        self._body = body
        self._is_stopped = False
        self._writing: Deferred[None] | None = None
        self._resumed: Deferred[None] | None = None
        """Fires when the transport resumes this producer. None unless paused."""

    def startProducing(self, consumer: IConsumer) -> Deferred[None]:
        completion: Deferred[None] = Deferred()

        def on_finished(failure: Failure | None) -> None:
            if self._is_stopped:
                return  # IBodyProducer forbids firing `completion` after a stop.
            if failure is None:
                self._exchange.set_timeout(self._exchange.limits.response_timeout_s)
                completion.callback(None)
            else:
                self._exchange.fail(failure)

        self._writing = Deferred.fromCoroutine(self._write(consumer)).addBoth(on_finished)
        return completion

    async def _write(self, consumer: IConsumer) -> None:
        if isinstance(self._body, bytes):
            await self._write_pieces(consumer, self._body)
            return
        self._exchange.set_timeout(None)  # Time spent reading the local file does not count.
        async for data in self._body:
            await self._write_pieces(consumer, data)
            self._exchange.set_timeout(None)

    async def _write_pieces(self, consumer: IConsumer, data: bytes) -> None:
        for offset in range(0, len(data), PIECE_BYTES):
            if self._resumed is not None:
                self._exchange.set_timeout(self._exchange.limits.piece_timeout_s)
                await self._resumed
            consumer.write(data[offset : offset + PIECE_BYTES])

    def pauseProducing(self) -> None:
        self._resumed = self._resumed or Deferred()

    def resumeProducing(self) -> None:
        waiter, self._resumed = self._resumed, None
        if waiter is not None:
            waiter.callback(None)

    def stopProducing(self) -> None:
        self._is_stopped = True
        if self._writing is not None:
            self._writing.cancel()


def connection_loss_error(reason: Failure) -> DeliveryFailed:
    """Return the error for a connection lost before a response."""
    if isinstance(reason.value, UntrustedCertificate):
        return DeliveryFailed(reason.value.explanation, is_down=True)
    if reason.check(SSL.Error):
        return DeliveryFailed(
            "The TLS handshake failed. Check that the port serves https.", is_down=True
        )
    return ConnectionClosedEarly("The connection was closed without a response.", is_down=True)
