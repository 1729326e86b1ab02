"""Keeps the connection alive during slow copies and multipart completions.

Clients and proxies drop idle connections after about a minute. A slow operation therefore sends
a status and periodic whitespace before its result is known. A later failure is reported in the
body, as on AWS.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import attrs
from twisted.internet.defer import CancelledError

from dynamo.http.errors import HttpResponse
from dynamo.http.request import Request
from dynamo.runtime.repeater import Repeater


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
    if request.head.http10:
        return await pending_response  # HTTP/1.0 has no chunked encoding.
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
    unsent_body = (
        response.body.removeprefix(early_response.body)
        if keepalive.prologue_sent
        else response.body
    )
    await request.send((_encode_chunk(unsent_body) if unsent_body else b"") + _encode_chunk(b""))
    return None


@attrs.define(eq=False, repr=False)
class _Keepalive:
    """The keepalive state of one response."""

    request: Request
    early_response: HttpResponse
    interval_s: float
    headers_sent: bool = False
    """True once a keepalive has sent the response headers."""

    prologue_sent: bool = False
    """True once the prologue is sent. Whitespace must not precede an XML declaration."""

    async def send(self) -> float | None:
        """Send a keepalive, and return the delay until the next one."""
        if not self.headers_sent:
            if self.request.startedWriting:
                return None  # The handler is sending its own response.
            headers = [*self.early_response.headers, (b"Transfer-Encoding", b"chunked")]
            self.request.begin(self.early_response.status, headers)
            self.headers_sent = True
        piece = b" " if self.prologue_sent else self.early_response.body or b" "
        self.prologue_sent |= self.request.try_send(_encode_chunk(piece))
        return self.interval_s


def _encode_chunk(data: bytes) -> bytes:
    """Frame data for chunked transfer encoding. An empty chunk ends the response."""
    return b"%x\r\n%b\r\n" % (len(data), data)
