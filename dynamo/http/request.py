"""An HTTP request and its response.

A handler reads `request.body`, and either returns an `HttpResponse` or streams the response:

    request.begin(200, headers)         # with Content-Length
    async for piece in pieces:
        await request.send(piece)       # applies backpressure
    request.finish()

Exceptions go to `dynamo.http.error_handlers`. If the response has already begun, the connection is
aborted so that the client detects truncation. A client disconnect cancels the handler.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any, Literal

import msgspec
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure
from twisted.web.http import Request as WebRequest
from twisted.web.http_headers import Headers

from dynamo.http.errors import HttpResponse, error_status
from dynamo.http.forwarded import PROXY_HEADERS, RequestSource
from dynamo.http.link_page import is_link_in_browser, render_link_page
from dynamo.http.port import NO_BODY_STATUSES, Port
from dynamo.http.query import parse_query
from dynamo.http.request_body import BufferedBody, StreamingBody, incomplete_body_error
from dynamo.http.request_head import RequestHead
from dynamo.http.response_channel import ResponseChannel
from dynamo.http.route_description import UNDESCRIBED, RouteDescription
from dynamo.http.send_turns import SendAllowance
from dynamo.http.shared_caches import add_private_headers
from dynamo.http.usage_counter import PROGRESS_BYTES
from dynamo.runtime.timeline import CLIENT, RequestTimeline, begin_transfer, track_wait
from dynamo.text.setting_changes import ChangeWarning, SettingChange

EMPTY_BODY = BufferedBody(b"")

SEND_BYTES = 256 * 1024
"""Maximum bytes written between backpressure checks."""


class AuditNote(msgspec.Struct, frozen=True):
    """Details that a handler adds to its request's audit log entry."""

    action: str = ""
    """The action name; "" defaults to the method and route."""

    target: str = ""
    """The affected file, bucket or access key; "" defaults to the path."""

    is_change: bool = False
    """True to record a change, even if the route is exempt from the audit log."""

    is_notable: bool = False
    """True to record a request that is no change, whatever `log.audit_scope` is."""

    is_dry_run: bool = False
    """True if the client has asked an audited route to change nothing."""

    bucket: str = ""
    """The affected bucket, if only the body names it."""

    key: str = ""
    """The affected file in `bucket`, if only the body names it."""

    version_id: str = ""
    """The affected object version."""

    @classmethod
    def for_target(cls, target: str, **options: bool) -> AuditNote:
        """Name a target that only the body has, with the options that are set: `n3 (force)`."""
        names = ", ".join(name for name, is_set in options.items() if is_set)
        return cls(target=f"{target} ({names})" if names else target)


class DeletionAudit(msgspec.Struct):
    """A context manager that records the outcome of one file deletion for the audit log."""

    file: str
    """`BUCKET/KEY`."""

    version_id: str
    """The object version being permanently deleted, or ""."""

    status: int = 0
    """The HTTP status of this deletion; 0 while unknown."""

    def __enter__(self) -> None:
        """Begin the delete."""

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if error is None:
            self.status = 200
        elif not isinstance(error, CancelledError):
            self.status = error_status(error) or 500


class Identity:
    """A request's authenticated client, as set by `dynamo.http.gate.Gate`.

    The defaults apply without access control. `dynamo.rest.permissions` adds bucket permissions.
    """

    kind: Literal["everybody", "nobody", "key", "admin", "metrics"] = "everybody"
    """"everybody" means that authentication is off; "nobody" is an anonymous client."""

    key_id = ""
    """The client's access key, "" if it has none."""

    is_limited = False
    """True if the client is subject to permission checks."""

    @property
    def is_provisional(self) -> bool:
        """True if the handler must call `confirm` immediately before a write."""
        return False

    @property
    def is_observer(self) -> bool:
        """True if the client may see the state of the whole cluster, as the admin may too."""
        return True

    def require_observer(self) -> None:
        """Raise `AccessDenied` unless the client meets `needs="observe"`."""

    def confirm(self) -> None:
        """Recheck authorization, and raise `AccessDenied` if the client no longer has it.

        Credentials or permissions may be revoked during a slow upload. Also, a request for a
        missing bucket is admitted so that it gets a 404, but the bucket may have been created
        since.
        """


EVERYBODY = Identity()


class Request(WebRequest):
    """An HTTP request, with the interface of `twisted.web` for handlers that need it.

    Most handlers read `head.fields`, so `requestHeaders` and `args` are built at their first use.
    """

    channel: Any
    site: Any
    transport: Any
    body: BufferedBody | StreamingBody = EMPTY_BODY
    running: Deferred[Any] | None = None
    """The handler's result while the handler runs, so that it can be cancelled."""

    is_on_operator_port: bool = True
    """False on the API port of a node that has a separate admin port."""

    is_disconnected: bool = False
    """True if the connection was lost before the response was complete."""

    on_abandoned: Callable[[Request], None] | None = None
    """Called if the client closes or half-closes its connection before the response begins."""

    received_bytes = 0
    """The body bytes that have arrived so far. Those that follow the response do not count."""

    sent_bytes = 0
    """The body bytes that have been passed to the connection so far."""

    counted_bytes: tuple[int, int] | None = None
    """The received and sent bytes that `Port.usage` has counted before the request's end."""

    is_counted = False
    """True if `Port.usage` has counted the request's end, or if another process will."""

    charged_key = ""
    """The key in whose turn the request has waited, before its authentication."""

    route: str = ""
    """The rule that matched the path, such as `/v1/buckets/<bucket>`, for metrics."""

    path_variables: Mapping[str, str] = frozendict()
    """The route's variables, still percent-encoded."""

    description: RouteDescription = UNDESCRIBED

    access: Identity = EVERYBODY

    audit_note: AuditNote | None = None

    deletions: Sequence[DeletionAudit] = ()
    changes: Sequence[SettingChange] = ()
    warnings: Sequence[ChangeWarning] = ()

    operation: str = ""
    """The operation name, for routes that serve several operations, as in S3."""

    timeline: RequestTimeline | None = None
    """The request's latency breakdown, for tracing. None for inter-node requests."""

    extra_headers: tuple[tuple[bytes, bytes], ...] = ()
    """Response headers to send in addition to the handler's."""

    private_headers: tuple[tuple[bytes, bytes], ...] = ()
    """Response headers for a response that is not public. A `Cache-Control` among the handler's
    headers replaces theirs."""

    foreground: bool = False
    """True if this request's latency is used to throttle background work. Handlers set it before
    their first await."""

    is_long_poll: bool = False
    """True if the handler mostly waits for an event, and so does not count as load."""

    is_upload: bool = False
    """True if the body is a file or a part of one. A route with several operations sets it."""

    is_shed: bool = False
    """True if the node has dropped the request under load, before it had any effect."""

    def __init__(self, channel: ResponseChannel, head: RequestHead) -> None:
        super().__init__(channel, parsePOSTFormSubmission=False)  # type: ignore[arg-type]
        del self.requestHeaders  # Replaced by the lazy property below.
        self.site = channel.site
        self.head = head
        # Handlers may replace `head.fields`, for example with the fields of a form.
        self._received_fields = head.fields
        self._is_tls = channel.isSecure()
        self.method = head.method
        self.path = head.path
        self.uri = head.path + b"?" + head.query if head.query else head.path
        self.clientproto = b"HTTP/1.0" if head.http10 else b"HTTP/1.1"
        self.started = self.queued_at = channel.site.reactor.seconds()

    @cached_property
    def requestHeaders(self) -> Headers:  # type: ignore[override]
        return Headers({name: [value] for name, value in self.head.fields.items()})

    @cached_property
    def args(self) -> dict[bytes, list[bytes]]:  # type: ignore[override]
        arguments: dict[bytes, list[bytes]] = {}
        for name, value in parse_query(self.head.query):
            arguments.setdefault(name, []).append(value)
        return arguments

    @property
    def age_s(self) -> float:
        """The time since the request began here, or an upload at the proxy that buffered it."""
        may_be_buffered = self.head.length != 0 and b"x-forwarded-for" in self._received_fields
        proxy_s = self.source.buffered_s if may_be_buffered and self.is_upload else 0.0
        return float(self.site.reactor.seconds() - self.started) + proxy_s

    def header(self, name: bytes) -> str | None:
        """Return a request header by its lower-case name, decoded as Latin-1."""
        value = self.head.fields.get(name)
        return None if value is None else value.decode("latin-1")

    @property
    def user_agent(self) -> str:
        return self._received_fields.get(b"user-agent", b"").decode(errors="replace")

    @property
    def is_signed_for_s3(self) -> bool:
        """True if the Authorization header holds an AWS signature."""
        return self.head.fields.get(b"authorization", b"").startswith(b"AWS")

    @property
    def is_forwarded(self) -> bool:
        """True if the headers show a proxy, whether or not it is trusted."""
        return not PROXY_HEADERS.isdisjoint(self._received_fields)

    @cached_property
    def source(self) -> RequestSource:
        """The client's address and the public origin, also behind a proxy."""
        site: Port = self.site
        peer = getattr(self.client, "host", "")
        return site.trusted_proxies.find_source(peer, self._is_tls, self._received_fields)

    def is_tls_or_loopback(self) -> bool:
        """Return True for TLS and loopback connections. Behind a proxy, this is the last hop."""
        return self.isSecure() or self._is_loopback()

    def is_local(self) -> bool:
        """Return True if the client is on this machine. That of a forwarded request never is."""
        return self._is_loopback() and not (self.is_forwarded or self.head.http10)

    def _is_loopback(self) -> bool:
        host = getattr(self.client, "host", "")
        return host.startswith("127.") or host in ("::1", "::ffff:127.0.0.1")

    def check_client_left(self) -> bool:
        """Return True if the client has disconnected; see `ResponseChannel.has_client_left`.

        Handlers call this just before a write, so it also rechecks authorization and may raise
        `AccessDenied`.
        """
        if self.access.is_provisional:
            self.access.confirm()
        return self.is_disconnected or self.channel.has_client_left()

    def record_deletion(self, bucket: str, key: str, version_id: str = "") -> DeletionAudit:
        """Return a context manager that records a file deletion for the audit log."""
        deletion = DeletionAudit(f"{bucket}/{key}", version_id)
        self.deletions = [*self.deletions, deletion]
        return deletion

    def record_change(self, change: SettingChange) -> None:
        """Add values to the audit entry, in place of those of an earlier attempt.

        Call it before the write, which may take effect although the request fails.
        """
        if change.old != change.new:
            other_changes = [other for other in self.changes if other.setting != change.setting]
            self.changes = [*other_changes, change]

    def count_progress(self) -> None:
        """Count the bytes of a long transfer so far."""
        if self.site.usage is not None and not self.is_counted:
            self.site.usage.count_progress(self)

    def count_end(self, is_error: bool) -> None:
        """Count the request, unless that has been done."""
        if self.site.usage is not None and not self.is_counted:
            self.is_counted = True
            self.site.usage.count_end(self, is_error)

    # Responding.

    def response(self, response: HttpResponse) -> None:
        """Send a whole response in one write."""
        if response.error is not None and is_link_in_browser(self.head):
            response = render_link_page(response, response.error)
        status = response.status
        body = response.body
        if status in NO_BODY_STATUSES:
            data = self.make_head(status, response.headers)
        else:
            length_header = (b"Content-Length", b"%d" % len(body))
            data = self.make_head(status, [*response.headers, length_header])
            if self.method != b"HEAD":
                data += body
                self.sent_bytes = len(body)
        self.channel.send(data)
        self.finish()

    def begin(self, status: int, headers: list[tuple[bytes, bytes]]) -> None:
        """Send the headers of a streamed response. They must include Content-Length."""
        self.channel.send(self.make_head(status, headers))

    def begin_close_delimited(
        self, status: int, headers: list[tuple[bytes, bytes]], ack_timeout_s: float
    ) -> None:
        """Send the headers of a response that lasts until the connection closes.

        The client is disconnected if it acknowledges no data for `ack_timeout_s`.
        """
        self.channel.persistent = False
        self.channel.set_tcp_user_timeout(ack_timeout_s)
        self.begin(status, headers)

    def try_send(self, piece: bytes) -> bool:
        """Send body data without waiting. Return False if the connection is blocked or closed."""
        if self.is_disconnected or self.channel.blocked:
            return False
        self.sent_bytes += len(piece)
        if self.sent_bytes > PROGRESS_BYTES:
            self.count_progress()
        self.channel.send(piece)
        return True

    async def send(self, piece: bytes, head: bytes = b"") -> None:
        """Send body data with backpressure. `head` holds headers or framing to send first."""
        begin_transfer()
        for offset in range(0, len(piece) or bool(head), SEND_BYTES):
            if not self.is_disconnected and self._allowance.bytes_left <= 0:
                await self._allowance.renew()
            if self.is_disconnected:
                return
            channel = self.channel
            data = head + piece[offset : offset + SEND_BYTES]  # No copy for a whole piece.
            body_bytes = len(data) - len(head)
            self._allowance.bytes_left -= body_bytes
            self.sent_bytes += body_bytes
            if self.sent_bytes > PROGRESS_BYTES:
                self.count_progress()
            channel.send(data)
            head = b""
            if channel.blocked:
                await track_wait(CLIENT, channel.when_writable())

    @cached_property
    def _allowance(self) -> SendAllowance:
        allowance = SendAllowance(self.site.send_turns, self.channel.key_id)
        if self.timeline is not None:
            self.timeline.allowance = allowance
        return allowance

    def make_head(self, status: int, headers: list[tuple[bytes, bytes]]) -> bytes:
        """Mark the response as started, and return its headers for the caller to send
        immediately."""
        assert not self.startedWriting, "a request is answered once"
        self.startedWriting = 1
        self.code = status
        site: Port = self.site
        if self.foreground and type(self.body) is BufferedBody and site.foreground is not None:
            now = site.reactor.seconds()
            site.foreground(now, now - self.queued_at)
        all_headers = (*headers, *self.extra_headers)
        if self.private_headers:
            all_headers = add_private_headers(all_headers, self.private_headers)
        lines = [*map(b": ".join, all_headers)]
        if not self.channel.decide_keep_alive():
            lines.append(b"Connection: close")
        return site.status_line(status) + b"\r\n".join([*lines, b"\r\n"])

    def write(self, data: bytes) -> None:
        """Write a part of the response, for handlers that use the interface of `twisted.web`."""
        if self.is_disconnected:
            return
        if not self.startedWriting:
            fields = self.responseHeaders
            headers = [
                (name, value) for name, values in fields.getAllRawHeaders() for value in values
            ]
            if not fields.hasHeader(b"Content-Length"):
                self.channel.persistent = False
            self.begin(self.code, headers)
        if data and self.method != b"HEAD":
            self.sent_bytes += len(data)
            self.channel.send(data)

    def abort(self) -> None:
        """Reset the connection when a started response cannot be completed."""
        if not (self.finished or self.is_disconnected):
            self.count_end(is_error=True)
            self.channel.abort()

    def finish(self) -> None:
        if not (self.is_disconnected or self.finished):
            super().finish()

    # Handler completion.

    def respond_with_result(self, result: object) -> None:
        """Send a handler's result: an `HttpResponse`, text, bytes, or None if it has already
        responded."""
        if self.finished or self.is_disconnected:
            return
        if type(result) is HttpResponse:
            self.response(result)
            return
        data = result.encode() if isinstance(result, str) else result
        if isinstance(data, bytes):
            if not self.startedWriting:
                self.setHeader(b"Content-Length", b"%d" % len(data))
            self.write(data)
        self.finish()

    def respond_with_error(self, error: BaseException, status: int | None = None) -> None:
        """Send an error that no route has raised, or abort a response that has already begun."""
        if self.is_disconnected or self.finished:
            return
        if self.startedWriting:
            self.abort()
            return
        if self.site.refusal_cors is not None and b"origin" in self.head.fields:
            self.site.refusal_cors.add_headers(self)
        response = self.site.describe_error(error, self.path)
        self.response(msgspec.structs.replace(response, status=status or response.status))

    def connectionLost(self, reason: Failure) -> None:
        """Cancel the handler, because the client has disconnected."""
        self.is_disconnected = True
        is_unfinished = self.running is not None
        # A client may stop reading a download or a stream, and may give up a long poll.
        self.count_end(self.code >= 400 or not (self.startedWriting or self.is_long_poll))
        super().connectionLost(reason)
        if isinstance(self.body, StreamingBody):
            self.body.fail(incomplete_body_error())
        handler_result, self.running = self.running, None
        if handler_result is not None:
            handler_result.cancel()
        if is_unfinished and self.site.audit is not None:
            self.site.audit(self)  # The handler may have partially completed.
