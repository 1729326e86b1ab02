"""An HTTP request and its response.

A handler reads `request.body` and returns an `Answer`, or streams one:

    request.begin(200, headers)         # with Content-Length
    async for piece in pieces:
        await request.send(piece)       # waits while the client does not read
    request.finish()

If the handler raises an exception, the error handlers answer (`dynamo.http.error_handlers`).
If the response has already begun, the connection is broken off instead, so that the client does not
take a part for the whole. If the client disconnects, the handler is cancelled.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import Any, Literal

import msgspec
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure
from twisted.web.http import Request as WebRequest
from twisted.web.http_headers import Headers

from dynamo.http.errors import Answer, status_of
from dynamo.http.port import NO_BODY, Port
from dynamo.http.query import parse_query
from dynamo.http.request_body import BufferedBody, StreamingBody, incomplete
from dynamo.http.request_head import RequestHead
from dynamo.http.response_channel import FRESH_S, ResponseChannel
from dynamo.http.route_description import UNDESCRIBED, RouteDescription
from dynamo.runtime.timeline import CLIENT, Timeline, waiting_for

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


class Deletion(msgspec.Struct):
    """The delete of one file, for the audit log. The handler does it inside `with`."""

    file: str
    """`BUCKET/KEY`."""

    version_id: str
    """The version that is deleted for good, or ""."""

    status: int = 0
    """The HTTP status of this delete alone, 0 while its outcome is not known."""

    def __enter__(self) -> None:
        """Begin the delete."""

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if error is None:
            self.status = 200
        elif not isinstance(error, CancelledError):
            self.status = status_of(error) or 500


class Identity:
    """The client of a request, as a `dynamo.http.gate.Gate` has found it.

    The defaults are those of a port without a gate. `dynamo.rest.permissions` adds what the
    client may do with buckets and files.
    """

    kind: Literal["everybody", "nobody", "key", "admin", "metrics"] = "everybody"
    """The kind of client: "everybody" if no client needs a key, "nobody" if this one has none."""

    key_id = ""
    """The client's access key, "" if it has none."""

    is_limited = False
    """True if this client has to prove its rights."""

    is_provisional = False
    """True if a handler must ask `confirm` just before it changes something."""

    def confirm(self) -> None:
        """Raise `AccessDenied` if the client has lost its key, its token or a right since it asked.

        A client can send a body so slowly that it has lost its right when the body is complete. And
        a request for a bucket that does not exist is allowed, so that its client learns this.
        Another client may have made the bucket since.
        """


EVERYBODY = Identity()


class Request(WebRequest):
    """An HTTP request, with the interface of `twisted.web` for handlers that need it.

    Most handlers read `head.fields`, so `requestHeaders` and `args` are built at their first use.
    """

    channel: Any
    site: Any
    transport: Any
    body: BufferedBody | StreamingBody = NOTHING
    running: Deferred[Any] | None = None
    """The handler's result while the handler runs, so that it can be cancelled."""

    is_disconnected: bool = False
    """True if the connection was lost before the response was complete."""

    route: str = ""
    """The rule that matched the path, such as `/v1/buckets/<bucket>`, for metrics."""

    description: RouteDescription = UNDESCRIBED
    """The description that stands at the route."""

    access: Identity = EVERYBODY
    """The client, as the gate has found it."""

    audit_note: AuditNote | None = None
    """Remarks for the audit log, if the path does not tell enough."""

    deletions: Sequence[Deletion] = ()
    """The results of `deleting`."""

    operation: str = ""
    """The name of the operation, if the route has several, as that of S3 has."""

    timeline: Timeline | None = None
    """The waits of a client's request since `begun`. A peer's has none."""

    more_headers: tuple[tuple[bytes, bytes], ...] = ()
    """Headers that the response has besides those of the handler."""

    foreground: bool = False
    """True if a client waits for this request. A handler sets it before it waits for anything. The
    response times of such requests decide how much background work may run."""

    def __init__(self, channel: ResponseChannel, head: RequestHead) -> None:
        super().__init__(channel, parsePOSTFormSubmission=False)  # type: ignore[arg-type]
        del self.requestHeaders  # The property below takes its place.
        self.site = channel.site
        self.head = head
        self.method = head.method
        self.path = head.path
        self.uri = head.path + b"?" + head.query if head.query else head.path
        self.clientproto = b"HTTP/1.0" if head.http10 else b"HTTP/1.1"
        self.started = self.begun = channel.site.reactor.seconds()

    @cached_property
    def requestHeaders(self) -> Headers:  # type: ignore[override]
        return Headers({name: [value] for name, value in self.head.fields.items()})

    @cached_property
    def args(self) -> dict[bytes, list[bytes]]:  # type: ignore[override]
        found: dict[bytes, list[bytes]] = {}
        for name, value in parse_query(self.head.query):
            found.setdefault(name, []).append(value)
        return found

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
        return self.isSecure() or self.is_local()

    def is_local(self) -> bool:
        """Return True if the client is on this machine."""
        host = getattr(self.client, "host", "")
        return host.startswith("127.") or host in ("::1", "::ffff:127.0.0.1")

    def has_client_left(self, age: float = FRESH_S) -> bool:
        """Return True if the client no longer waits for the response.

        `age` is that of `ResponseChannel.has_client_left`. Handlers ask this just before a change.
        So it also raises `AccessDenied` if the client may not make the change any more.
        """
        if self.access.is_provisional:
            self.access.confirm()
        return self.is_disconnected or self.channel.has_client_left(age)

    def deleting(self, bucket: str, key: str, version_id: str = "") -> Deletion:
        """Return the context in which to delete a file, so that the audit log names it."""
        deletion = Deletion(f"{bucket}/{key}", version_id)
        self.deletions = [*self.deletions, deletion]
        return deletion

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
        self.finish()

    def begin(self, status: int, headers: list[tuple[bytes, bytes]]) -> None:
        """Send the headers of a streamed response. They must include Content-Length."""
        self.channel.send(self.make_head(status, headers))

    def begin_endless(
        self, status: int, headers: list[tuple[bytes, bytes]], unheard_s: float
    ) -> None:
        """Send the headers of a response that ends with its connection.

        `unheard_s` is the time after which a client that acknowledges nothing counts as gone.
        """
        self.channel.persistent = False
        self.channel.expect_acknowledgements(unheard_s)
        self.begin(status, headers)

    def offer(self, piece: bytes) -> bool:
        """Send a piece of the body if the client has read the last one. Return False if not."""
        if self.is_disconnected or self.channel.blocked:
            return False
        self.channel.send(piece)
        return True

    async def send(self, piece: bytes, head: bytes = b"") -> None:
        """Send a piece of the body, and wait until the client has room for more.

        `head` is the result of `make_head`, which shares a write with the first piece.
        """
        for at in range(0, len(piece) or bool(head), SEND_BYTES):
            if self.is_disconnected:
                return
            channel = self.channel
            channel.send(head + piece[at : at + SEND_BYTES])  # Without a change, this is no copy.
            head = b""
            if channel.blocked:
                await waiting_for(CLIENT, channel.when_writable())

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
        if self.is_disconnected:
            return
        if not self.startedWriting:
            fields = self.responseHeaders
            headers = [(name, value) for name, each in fields.getAllRawHeaders() for value in each]
            if not fields.hasHeader(b"Content-Length"):
                self.channel.persistent = False
            self.begin(self.code, headers)
        if data and self.method != b"HEAD":
            self.channel.send(data)

    def abort(self) -> None:
        """Break off the connection, because the response has begun and cannot be completed."""
        if not (self.finished or self.is_disconnected):
            self.channel.abort()

    def finish(self) -> None:
        """End the response."""
        if not (self.is_disconnected or self.finished):
            super().finish()

    # The end of the handler.

    def answer_result(self, result: object) -> None:
        """Send what a handler has returned: an `Answer`, text, bytes, or None if it has sent all
        itself."""
        if self.finished or self.is_disconnected:
            return
        if type(result) is Answer:
            self.answer(result)
            return
        data = result.encode() if isinstance(result, str) else result
        if isinstance(data, bytes):
            if not self.startedWriting:
                self.setHeader(b"Content-Length", b"%d" % len(data))
            self.write(data)
        self.finish()

    def answer_error(self, error: BaseException) -> None:
        """Send an error, or break off the connection if the response has already begun."""
        if self.is_disconnected or self.finished:
            return
        if self.startedWriting:
            self.abort()
        else:
            self.answer(self.site.describe_error(error, self.path))

    def connectionLost(self, reason: Failure) -> None:
        """Cancel the handler, because the client has disconnected."""
        self.is_disconnected, is_unfinished = True, self.running is not None
        super().connectionLost(reason)
        if isinstance(self.body, StreamingBody):
            self.body.fail(incomplete())
        running, self.running = self.running, None
        if running is not None:
            running.cancel()
        if is_unfinished and self.site.audit is not None:
            self.site.audit(self)  # The handler may have done a part of its work.
