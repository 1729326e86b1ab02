"""One connection to a target, which nobody can trust to answer soon, briefly, or in HTTP."""

from __future__ import annotations

from collections.abc import AsyncIterable, Callable
from math import inf
from typing import Any, NamedTuple

from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPushProducer
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.tcp import Connection
from twisted.python.failure import Failure
from zope.interface import implementer

from dynamo.delivery.targets import DeliveryFailed
from dynamo.replica.direct_write import write_now

IDLE_S = 30.0
"""Seconds after which an unused connection is closed."""

HEAD_BYTES_MAX = 64 * 1024
"""Bytes of an answer besides its body."""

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


@implementer(IPushProducer)
class TargetConnection(Protocol):
    """An open connection. It carries one request at a time, and waits in `idle` between."""

    transport: Any

    def __init__(
        self, idle: list[TargetConnection], seconds: Callable[[], float], timeout_s: float
    ) -> None:
        self._idle, self._seconds, self._timeout_s = idle, seconds, timeout_s
        self.is_closed = False
        self._deadline = inf
        self._answer: Deferred[TargetAnswer] | None = None
        self._writing: Deferred[None] | None = None
        """The work that writes a long body, until it has ended."""
        self._resumed: Deferred[None] | None = None
        """Fires when the target has taken what was written. None if there is room already."""
        self._fields: dict[bytes, bytes] = {}
        self._body: list[bytes] = []
        # The parser calls the attributes whose names begin with `on_`.
        self.on_body = self._body.append
        self._parser = HttpResponseParser(self)
        self._status = self._received = self._bytes_max = 0
        self._is_head = self._is_complete = self._is_kept = False

    def connectionMade(self) -> None:
        self.transport.setTcpNoDelay(True)

    def ask(
        self, head: bytes, body: bytes | AsyncIterable[bytes], bytes_max: int
    ) -> Deferred[TargetAnswer]:
        """Send a request. To cancel the Deferred breaks the connection."""
        answer = self._answer = Deferred(self._give_up)
        self._is_head, self._bytes_max = head.startswith(b"HEAD "), bytes_max
        self._deadline = self._seconds() + self._timeout_s
        if isinstance(body, bytes) and len(body) <= PIECE_BYTES:
            rest, transport = head + body, self.transport
            if isinstance(transport, Connection) and not transport.TLS:
                rest = write_now(transport, rest)
            if rest:
                transport.write(rest)
        else:
            writing = self._writing = Deferred.fromCoroutine(self._write(head, body))
            writing.addCallbacks(self._written, self.abort)
        return answer

    async def _write(self, head: bytes, body: bytes | AsyncIterable[bytes]) -> None:
        self.transport.write(head)
        self.transport.registerProducer(self, True)
        try:
            if isinstance(body, bytes):
                await self._write_pieces(body)
                return
            self._deadline = inf  # The time that this node needs to read a file does not count.
            async for data in body:
                await self._write_pieces(data)
                self._deadline = inf
        finally:
            self._deadline = self._seconds() + self._timeout_s
            if not self.is_closed:
                self.transport.unregisterProducer()

    async def _write_pieces(self, data: bytes) -> None:
        for at in range(0, len(data), PIECE_BYTES):
            self._deadline = self._seconds() + self._timeout_s
            if self._resumed is not None:
                await self._resumed
            self.transport.write(data[at : at + PIECE_BYTES])

    def _written(self, _: None) -> None:
        self._writing = self._resumed = None

    def pauseProducing(self) -> None:
        self._resumed = self._resumed or Deferred()

    def resumeProducing(self) -> None:
        resumed, self._resumed = self._resumed, None
        if resumed is not None:
            resumed.callback(None)

    def stopProducing(self) -> None:
        """Do nothing, because `connectionLost` follows."""

    def dataReceived(self, data: bytes) -> None:
        if self._answer is None:
            self._close()  # Nobody has asked for these bytes.
            return
        self._received += len(data)
        try:
            self._parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade):
            self._cut(DeliveryFailed("The answer is not HTTP.", is_down=True))
            return
        if self._is_complete:
            self._finish(is_cut=False)
        elif self._received > HEAD_BYTES_MAX + (self._bytes_max if self._status else 0):
            self._cut(DeliveryFailed("The headers of the answer do not end.", is_down=True))

    def on_header(self, name: bytes, value: bytes) -> None:
        self._fields[name.lower()] = value

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        if status >= 200 and not self._status:
            self._status, self._is_kept = status, self._parser.should_keep_alive()
            self._is_complete = self._is_head

    def on_message_complete(self) -> None:
        self._is_complete = bool(self._status)

    def end_if_late(self, now: float) -> None:
        """Close the connection if the target has had its time, or if nobody uses it."""
        if now > self._deadline and not self.is_closed:
            self._cut(DeliveryFailed(f"No answer came within {self._timeout_s:g} seconds."))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.is_closed = True
        if self._status and not {b"content-length", b"transfer-encoding"} & self._fields.keys():
            self._is_kept = False
            self._finish(is_cut=False)  # Such a body ends with its connection.
        else:
            self._cut(_explain_loss(reason))

    def abort(self, error: Exception | Failure) -> None:
        """Close the connection, and let its request fail with `error`."""
        answer, self._answer = self._answer, None
        self._close()
        if answer is not None:
            answer.errback(error)

    def _give_up(self, _: object) -> None:
        self._answer = None
        self._close()

    def _cut(self, error: DeliveryFailed) -> None:
        """End the request with as much of the answer as there is, or else with `error`."""
        if self._status:
            self._finish(is_cut=True)
        else:
            self.abort(error)

    def _finish(self, *, is_cut: bool) -> None:
        answer, self._answer = self._answer, None
        body = b"".join(self._body)
        is_cut = is_cut or len(body) > self._bytes_max
        result = TargetAnswer(self._status, self._fields, body[: self._bytes_max], is_cut)
        self._fields, self._status, self._received, self._is_complete = {}, 0, 0, False
        self._body.clear()
        if is_cut or not self._is_kept or self._writing is not None:
            self._close()
        else:
            if self._is_head:
                self._parser = HttpResponseParser(self)  # The old one waits for a body.
            self._deadline = self._seconds() + IDLE_S
            self._idle.append(self)
        if answer is not None:
            answer.callback(result)

    def _close(self) -> None:
        if self in self._idle:
            self._idle.remove(self)
        if not self.is_closed:
            self.is_closed = True
            self.transport.abortConnection()
        writing, self._writing = self._writing, None
        if writing is not None:
            writing.cancel()


def _explain_loss(reason: Failure) -> DeliveryFailed:
    """Return the error for a connection that has ended before an answer."""
    name, text = type(reason.value).__module__, str(reason.value)
    if "certificate verify failed" in text:
        return DeliveryFailed(
            "The certificate is not valid for this host, or no trusted authority has signed it. If "
            "the authority is your own, give the target its file as `ca`.",
            is_down=True,
        )
    if name.startswith("OpenSSL"):
        return DeliveryFailed("TLS has failed. Check whether the port speaks https.", is_down=True)
    return ClosedEarly("The connection was closed without an answer.")
