"""Keeps the connection alive during slow copies and multipart completions.

Clients and proxies drop idle connections after about a minute. A slow operation therefore sends
a status and periodic whitespace before its result is known. A later failure is reported in the
body, as on AWS.

nginx speaks HTTP/1.0 by default, which has no chunked encoding. If the end of the connection ended
the body, a crashed node would seem to have responded. So the body is padded to a fixed length.
"""

from collections.abc import Awaitable, Callable

import attrs
from twisted.internet.defer import CancelledError

from dynamo.http.errors import HttpResponse
from dynamo.http.request import Request
from dynamo.runtime.repeater import Repeater

PADDED_BYTES = 64 * 1024
"""The length of a body under HTTP/1.0. Keepalives may take half of it, which lasts for hours."""


async def respond_with_keepalive(
    request: Request,
    pending_response: Awaitable[HttpResponse | None],
    render_error: Callable[[Exception], HttpResponse],
    early_response: HttpResponse,
    interval_s: float,
) -> HttpResponse | None:
    """Await a response while sending keepalives. Return it, or None if already streamed.

    `render_error` converts an exception into a response. `early_response` has the status and
    headers of a slow response, and the prologue with which every body begins.
    """
    keepalive = _Keepalive(request, early_response, interval_s)
    timer = Repeater(request.site.reactor, keepalive.send)
    timer.wake(interval_s)
    try:
        response = await pending_response
    except Exception as error:
        if not keepalive.headers_sent or isinstance(error, CancelledError):
            raise
        response = render_error(error)
    finally:
        timer.stop()
    if not keepalive.headers_sent or response is None:
        return response
    await keepalive.finish(response.body)
    return None


@attrs.define(eq=False, repr=False)
class _Keepalive:
    """The keepalive state of one response."""

    request: Request
    early_response: HttpResponse
    interval_s: float
    headers_sent: bool = False
    """True once a keepalive has sent the response headers."""

    _sent_bytes: int = 0
    """They begin with the prologue, because whitespace must not precede an XML declaration."""

    async def send(self) -> float | None:
        """Send a keepalive, and return the delay until the next one."""
        if not self.headers_sent:
            if self.request.startedWriting:
                return None  # The handler is sending its own response.
            self._send_headers()
        is_padded = self.request.head.http10
        if is_padded and self._sent_bytes >= PADDED_BYTES // 2:
            return None
        piece = b" " if self._sent_bytes else self.early_response.body or b" "
        if self.request.try_send(piece if is_padded else _encode_chunk(piece)):
            self._sent_bytes += len(piece)
        return self.interval_s

    async def finish(self, body: bytes) -> None:
        """Send the result, and end the response."""
        if self._sent_bytes:
            body = body.removeprefix(self.early_response.body)
        if not self.request.head.http10:
            await self.request.send((_encode_chunk(body) if body else b"") + _encode_chunk(b""))
        elif self._sent_bytes + len(body) <= PADDED_BYTES:
            await self.request.send(body.ljust(PADDED_BYTES - self._sent_bytes))
        else:
            self.request.abort()

    def _send_headers(self) -> None:
        # By default, nginx would keep the whitespace from its client.
        headers = [*self.early_response.headers, (b"X-Accel-Buffering", b"no")]
        if self.request.head.http10:
            headers.append((b"Content-Length", b"%d" % PADDED_BYTES))
        else:
            headers.append((b"Transfer-Encoding", b"chunked"))
        self.request.begin(self.early_response.status, headers)
        self.headers_sent = True


def _encode_chunk(data: bytes) -> bytes:
    """Frame data for chunked transfer encoding. An empty chunk ends the response."""
    return b"%x\r\n%b\r\n" % (len(data), data)
