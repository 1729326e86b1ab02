"""An HTTP request and its response.

A handler reads `request.body` and returns an `Answer`, or streams one:

    request.begin(200, headers)         # with Content-Length
    async for piece in pieces:
        await request.send(piece)       # waits while the client does not read
    request.finish()

If the handler raises an exception, the client gets the status from `dynamo.api.server.errors`. If
the response has already begun, the connection is broken off instead, so that the client does not
take a part for the whole. If the client disconnects, the handler is cancelled.
"""

from __future__ import annotations

from functools import cached_property
from typing import Any

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IAddress
from twisted.python.failure import Failure
from twisted.web.http_headers import Headers
from twisted.web.server import Request as WebRequest

from dynamo.api.server.access import EVERYTHING, RequestAccess
from dynamo.api.server.errors import Answer, status_of
from dynamo.api.server.port import NO_BODY, Port
from dynamo.api.server.request_body import BufferedBody, StreamingBody, incomplete
from dynamo.api.server.request_head import RequestHead
from dynamo.api.server.response_channel import FRESH_S, ResponseChannel
from dynamo.core.query import parse_query
from dynamo.log import make_logger

_log = make_logger()

NOTHING = BufferedBody(b"")
SEND_BYTES = 256 * 1024
"""Bytes that are written at once. Before the next bytes, the client must have room for them."""


class AuditNote(msgspec.Struct, frozen=True):
    """Remarks of a handler about its request, for the audit log."""

    action: str = ""
    """Name of the action, "" for the method and the route."""

    target: str = ""
    """Name of the file, bucket or key that the request is about, "" for the path."""

    is_change: bool = False
    """True if this changes access, buckets or the ring, and not only files."""


class Request(WebRequest):
    """An HTTP request, with the interface of `twisted.web` for handlers that need it.

    `twisted.web` builds two `Headers`, two addresses and a cookie jar for each request, which most
    handlers never use. Here these attributes are properties, built at the first use. The headers
    are always there in `head.fields`.
    """

    channel: Any
    site: Any
    transport: Any
    body: BufferedBody | StreamingBody = NOTHING
    running: Deferred[Any] | None = None
    """The handler's result while the handler runs, so that it can be cancelled."""

    route: str = ""
    """The rule that matched the path, such as `/v1/buckets/<bucket>`, for metrics."""

    access: RequestAccess = EVERYTHING
    """The rights of the client."""

    audit_note: AuditNote | None = None
    """Remarks for the audit log, if the path does not tell enough."""

    more_headers: tuple[tuple[bytes, bytes], ...] = ()
    """Headers that the response has besides those of the handler."""

    foreground: bool = False
    """True if a client waits for this request. A handler sets it before it waits for anything. The
    response times of such requests decide how much background work may run."""

    def __init__(self, channel: ResponseChannel, head: RequestHead) -> None:
        # This does not call super().__init__(), which would build what the class docstring lists.
        # It only sets the attributes that inherited methods need.
        self.channel = channel
        self.transport = channel.transport
        self.site = channel.site
        self.notifications = []
        self.cookies = []
        self.received_cookies = {}
        self.queued = False
        self._adapterCache: dict[Any, Any] = {}
        self.head = head
        self.method = head.method
        self.path = head.path
        self.uri = head.path + b"?" + head.query if head.query else head.path
        self.clientproto = b"HTTP/1.0" if head.http10 else b"HTTP/1.1"
        self.prepath = []
        self.postpath = []
        self.started = self.begun = channel.site.reactor.seconds()

    # Attributes of `twisted.web.server.Request`, built at the first use.

    @cached_property
    def requestHeaders(self) -> Headers:  # type: ignore[override]
        return Headers({name: [value] for name, value in self.head.fields.items()})

    @cached_property
    def responseHeaders(self) -> Headers:  # type: ignore[override]
        return Headers()

    @cached_property
    def args(self) -> dict[bytes, list[bytes]]:  # type: ignore[override]
        found: dict[bytes, list[bytes]] = {}
        for name, value in parse_query(self.head.query):
            found.setdefault(name, []).append(value)
        return found

    @property
    def client(self) -> IAddress:  # type: ignore[override]
        peer: IAddress = self.transport.getPeer()
        return peer

    @property
    def host(self) -> IAddress:  # type: ignore[override]
        host: IAddress = self.transport.getHost()
        return host

    def header(self, name: bytes) -> str | None:
        """Return a request header by its lower-case name. Each byte becomes one character."""
        value = self.head.fields.get(name)
        return None if value is None else value.decode("latin-1")

    @property
    def is_signed_for_s3(self) -> bool:
        """True if the client signs its requests as S3 clients do."""
        return self.head.fields.get(b"authorization", b"").startswith(b"AWS")

    def is_private(self) -> bool:
        """Return True if nobody on the network can read this connection."""
        if self.isSecure():
            return True
        host = getattr(self.transport.getPeer(), "host", "")
        return host.startswith("127.") or host in ("::1", "::ffff:127.0.0.1")

    def has_client_left(self, age: float = FRESH_S) -> bool:
        """Return True if the client no longer waits for the response.

        `age` is that of `ResponseChannel.has_client_left`. Handlers ask this just before a change.
        So it also raises `AccessDenied` if the client may not make the change any more.
        """
        if self.access.is_provisional:
            self.access.confirm()
        return self._disconnected or self.channel.has_client_left(age)

    # Answering.

    def answer(self, answer: Answer) -> None:
        """Send a whole response in one write."""
        status, body = answer.status, answer.body
        if status in NO_BODY:
            data = self.make_head(status, answer.headers)
        else:
            length = (b"Content-Length", b"%d" % len(body))
            data = self.make_head(status, [*answer.headers, length])
            if self.method != b"HEAD":
                data += body
        self.channel.send(data)
        if not self._disconnected:
            self.finished = 1
            self._cleanup()  # This is all that `finish` would do for such a response.

    def begin(self, status: int, headers: list[tuple[bytes, bytes]]) -> None:
        """Send the headers of a streamed response. They must include Content-Length."""
        self.channel.send(self.make_head(status, headers))

    def begin_endless(
        self, status: int, headers: list[tuple[bytes, bytes]], unheard_s: float
    ) -> None:
        """Send the headers of a response that ends with its connection.

        `unheard_s` is the time after which a client that acknowledges nothing counts as gone.
        """
        self.channel.persistent = 0
        self.channel.expect_acknowledgements(unheard_s)
        self.begin(status, headers)

    def offer(self, piece: bytes) -> bool:
        """Send a piece of the body if the client has read the last one. Return False if not."""
        if self._disconnected or self.channel.blocked:
            return False
        self.channel.send(piece)
        return True

    async def send(self, piece: bytes) -> None:
        """Send a piece of the body, and wait until the client has room for more."""
        for at in range(0, len(piece), SEND_BYTES):
            if self._disconnected:
                return
            channel = self.channel
            channel.send(piece[at : at + SEND_BYTES] if len(piece) > SEND_BYTES else piece)
            if channel.blocked:
                await channel.when_writable()

    def make_head(self, status: int, headers: list[tuple[bytes, bytes]]) -> bytes:
        """Begin the response, and return its head. The caller sends that at once."""
        assert not self.startedWriting, "a request is answered once"
        self.startedWriting = 1
        self.code = status
        site: Port = self.site
        if self.foreground and type(self.body) is BufferedBody and site.foreground is not None:
            now = site.reactor.seconds()
            site.foreground(now, now - self.begun)
        lines = [*map(b": ".join, (*headers, *self.more_headers))]
        if not self.channel.stays_open():
            lines.append(b"Connection: close")
        return site.status_line(status) + b"\r\n".join([*lines, b"\r\n"])

    def write(self, data: bytes) -> None:
        """Write a part of the response, for handlers that use the interface of `twisted.web`."""
        if not self.startedWriting and not self._disconnected:
            self.setHeader(b"Date", self.site.date())
            if not self.channel.stays_open():
                self.setHeader(b"Connection", b"close")
        super().write(data)

    def abort(self) -> None:
        """Break off the connection, because the response has begun and cannot be completed."""
        if self.channel is not None and not self.finished:
            self.channel.abort()

    def finish(self) -> None:
        """End the response."""
        if not (self._disconnected or self.finished):
            super().finish()

    # The end of the handler.

    def answer_result(self, result: Any) -> None:
        """Send what a handler returned or raised.

        That is an `Answer`, text, bytes, a `Failure`, or None if the handler has sent all itself.
        """
        self.running = None
        if isinstance(result, Failure):
            self._answer_failure(result)
        elif not (self.finished or self._disconnected):
            try:
                if type(result) is Answer:
                    self.answer(result)
                else:
                    self._finish_with(result.encode() if isinstance(result, str) else result)
            except Exception:
                self._answer_failure(Failure())

    def _finish_with(self, result: object) -> None:
        if isinstance(result, bytes):
            if not self.startedWriting:
                self.setHeader(b"Content-Length", b"%d" % len(result))
            self.write(result)
        self.finish()

    def _answer_failure(self, failure: Failure) -> None:
        """Send the error that a handler raised. Log it if it is unexpected."""
        error = failure.value
        assert error is not None
        if status_of(error) is None and not self._disconnected:
            _log.failure(
                "Unexpected error in a request for {path!r}. The client got status 500.",
                failure=failure,
                path=self.path,
            )
        self.answer_error(error)

    def answer_error(self, error: BaseException) -> None:
        """Send an error, or break off the connection if the response has already begun."""
        if self._disconnected or self.finished:
            return
        if self.startedWriting:
            self.abort()
        else:
            self.answer(self.site.describe_error(error, self.path))

    def connectionLost(self, reason: Failure) -> None:
        """Cancel the handler, because the client has disconnected."""
        super().connectionLost(reason)
        if isinstance(self.body, StreamingBody):
            self.body.fail(incomplete())
        running, self.running = self.running, None
        if running is not None:
            running.cancel()
