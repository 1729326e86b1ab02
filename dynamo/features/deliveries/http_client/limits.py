"""The limits on one request to a target, which nobody can trust to answer soon or briefly.

Twisted's client waits for ever, reads headers without end, and closes a connection politely. So
each connection has a `GuardedTransport` below the HTTP protocol, by which its `LimitedRequest` sees
and ends it.
"""

from __future__ import annotations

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

from dynamo.features.deliveries.http_client.tls import Untrusted
from dynamo.features.deliveries.interfaces import DeliveryFailed

HEAD_BYTES_MAX = 64 * 1024
"""Bytes of an answer before its body."""

PIECE_BYTES = 128 * 1024
"""Bytes of a body that the target has to take within its timeout."""


class TargetAnswer(NamedTuple):
    """The answer of a target."""

    status: int
    headers: dict[bytes, bytes]
    """The headers, by their names in lower case."""

    body: bytes
    is_cut: bool
    """True if the body was too long or too slow, or broke off. `body` is its beginning."""


class ClosedEarly(DeliveryFailed):
    """A connection that ended before the status of an answer."""


class NoAnswer(DeliveryFailed):
    """A request whose time is over. The target may still work on it."""


class RequestLimits(NamedTuple):
    """The time and the bytes that a target may take."""

    piece_s: float
    """Seconds for each piece of the request."""

    answer_s: float
    """Seconds for the whole answer."""

    answer_bytes: int

    ahead: int = 0
    """Other requests that the target may do first. Their time does not count."""


class GuardedTransport(ProtocolWrapper):
    """The transport of Twisted's HTTP protocol."""

    exchange: LimitedRequest | None = None
    """The request that uses the connection, None while it is idle."""

    uses = 0
    is_closed = False

    def dataReceived(self, data: bytes) -> None:
        exchange = self.exchange
        if exchange is None:
            self.loseConnection()  # Nobody has asked for these bytes.
        elif not self.is_closed:
            super().dataReceived(data)
            exchange.count_head(len(data))

    def pauseProducing(self) -> None:
        """Go on reading, or a refusal that comes in the middle of an upload would stay unread."""

    def loseConnection(self) -> None:
        """Close at once, because a polite close waits for the target."""
        if not self.is_closed:
            self.is_closed = True
            self.transport.abortConnection()  # type: ignore[union-attr]

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.is_closed = True
        if self.exchange is not None:
            self.exchange.note_loss(reason)
        super().connectionLost(reason)


class LimitedRequest(Protocol):
    """One request and its answer. As a protocol, it receives the body of the answer."""

    def __init__(self, clock: IReactorTime, limits: RequestLimits) -> None:
        self._clock, self.limits = clock, limits
        self.is_on_old_connection = False
        self._done: Deferred[TargetAnswer] = Deferred(lambda _: self._end(closes=True))
        self._is_over = False
        self._responding: Deferred[Any] | None = None
        self._guard: GuardedTransport | None = None
        self._upload: _Upload | None = None
        self._timer: IDelayedCall | None = None
        self._status = self._head_bytes = 0
        self._ahead = limits.ahead
        self._headers: dict[bytes, bytes] = {}
        self._body = bytearray()

    def make_producer(self, body: bytes | AsyncIterable[bytes], length: int) -> IBodyProducer:
        """Return the producer of the request's body."""
        self._upload = _Upload(self, body, length)
        return self._upload

    def follow(self, responding: Deferred[Any]) -> Deferred[TargetAnswer]:
        """Return the answer of the request that treq has begun. Cancel it to end the request."""
        self._responding = responding
        responding.addCallbacks(lambda response: response.deliverBody(self), self._explain)
        return self._done

    def use(self, guard: GuardedTransport) -> None:
        """Take the connection that the pool has given to the request."""
        self._guard, self.is_on_old_connection = guard, bool(guard.uses)
        guard.exchange = self
        guard.uses += 1
        self.allow(self.limits.answer_s)

    def allow(self, seconds: float | None) -> None:
        """Give the target this time from now on. With None, the time does not count."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        if seconds is not None and not self._is_over:
            self._timer = self._clock.callLater(seconds, self._end_late, seconds)

    def note_other_answer(self, took_s: float) -> None:
        """Add the time of another request, behind which this one may have waited."""
        timer = self._timer
        if self._ahead and not self._status and timer is not None and timer.active():
            self._ahead -= 1
            left_s = timer.getTime() - self._clock.seconds()
            timer.reset(min(left_s + took_s, self.limits.answer_s))

    def _end_late(self, seconds: float) -> None:
        self._cut(NoAnswer(f"No response within {seconds:g} seconds."))

    def count_head(self, size: int) -> None:
        """End the request if bytes come and come, but no answer."""
        self._head_bytes += size
        if not self._status and self._head_bytes > HEAD_BYTES_MAX:
            self.fail(DeliveryFailed("The response headers are too large.", is_down=True))

    def note_head(self, response: IResponse) -> None:
        """Keep the status and the headers as the target has sent them."""
        self._status = response.code
        self._headers = {name.lower(): v[-1] for name, v in response.headers.getAllRawHeaders()}

    def note_loss(self, reason: Failure) -> None:
        """Fail if the connection has ended before an answer."""
        if not self._status:
            self.fail(explain_loss(reason))

    def dataReceived(self, data: bytes) -> None:
        self._body += data
        if len(self._body) > self.limits.answer_bytes:
            self._finish(is_cut=True)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        # A body without a length ends with its connection.
        self._finish(is_cut=not reason.check(ResponseDone, PotentialDataLoss))

    def fail(self, error: Exception | Failure) -> None:
        """Close the connection, and let the request fail with `error`."""
        if not self._is_over:
            self._end(closes=True)
            self._done.errback(error)

    def _explain(self, failure: Failure) -> None:
        if failure.check(ResponseFailed):
            self.fail(DeliveryFailed("The response is not HTTP.", is_down=True))
        elif failure.check(RequestGenerationFailed):
            self.fail(DeliveryFailed("The request body does not match its Content-Length."))
        else:
            self.fail(failure)

    def _cut(self, error: DeliveryFailed) -> None:
        """End the request with as much of the answer as there is, or else with `error`."""
        if self._status:
            self._finish(is_cut=True)
        else:
            self.fail(error)

    def _finish(self, *, is_cut: bool) -> None:
        if not self._is_over:
            self._end(closes=is_cut)
            body = bytes(self._body[: self.limits.answer_bytes])
            self._done.callback(TargetAnswer(self._status, self._headers, body, is_cut))

    def _end(self, *, closes: bool) -> None:
        self._is_over = True
        self.allow(None)
        if self._upload is not None:
            self._upload.stopProducing()
        if self._guard is not None:
            self._guard.exchange = None
            if closes:
                self._guard.loseConnection()
        elif self._responding is not None:
            self._responding.cancel()  # It still connects.


@implementer(IBodyProducer)
class _Upload:
    """The body of a request. It is read as fast as the target takes it."""

    def __init__(
        self, exchange: LimitedRequest, body: bytes | AsyncIterable[bytes], length: int
    ) -> None:
        self.length = length
        self._exchange, self._body = exchange, body
        self._is_stopped = False
        self._writing: Deferred[None] | None = None
        self._resumed: Deferred[None] | None = None
        """Fires when the target has taken what was written. None if there is room already."""

    def startProducing(self, consumer: IConsumer) -> Deferred[None]:
        written: Deferred[None] = Deferred()

        def end(failure: Failure | None) -> None:
            if self._is_stopped:
                return  # The interface forbids to fire `written` now.
            if failure is None:
                self._exchange.allow(self._exchange.limits.answer_s)
                written.callback(None)
            else:
                self._exchange.fail(failure)

        self._writing = Deferred.fromCoroutine(self._write(consumer)).addBoth(end)
        return written

    async def _write(self, consumer: IConsumer) -> None:
        if isinstance(self._body, bytes):
            await self._write_pieces(consumer, self._body)
            return
        self._exchange.allow(None)  # The time that this node needs to read a file does not count.
        async for data in self._body:
            await self._write_pieces(consumer, data)
            self._exchange.allow(None)

    async def _write_pieces(self, consumer: IConsumer, data: bytes) -> None:
        for at in range(0, len(data), PIECE_BYTES):
            if self._resumed is not None:
                self._exchange.allow(self._exchange.limits.piece_s)
                await self._resumed
            consumer.write(data[at : at + PIECE_BYTES])

    def pauseProducing(self) -> None:
        self._resumed = self._resumed or Deferred()

    def resumeProducing(self) -> None:
        resumed, self._resumed = self._resumed, None
        if resumed is not None:
            resumed.callback(None)

    def stopProducing(self) -> None:
        self._is_stopped = True
        if self._writing is not None:
            self._writing.cancel()


def explain_loss(reason: Failure) -> DeliveryFailed:
    """Return the error for a connection that has ended before an answer."""
    if isinstance(reason.value, Untrusted):
        return DeliveryFailed(reason.value.why, is_down=True)
    if reason.check(SSL.Error):
        return DeliveryFailed(
            "The TLS handshake failed. Check that the port serves https.", is_down=True
        )
    return ClosedEarly("The connection was closed without a response.")
