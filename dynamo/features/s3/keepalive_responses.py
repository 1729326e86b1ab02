"""Keeps the connection alive during slow copies and multipart completions.

Clients and proxies drop idle connections after about a minute. A slow operation therefore sends
status 200, the XML declaration and periodic whitespace before its result is known. A later failure
is reported in the XML body, as on AWS.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import attrs
from twisted.internet.defer import CancelledError

from dynamo.features.s3.errors import DECLARATION, XML
from dynamo.http.errors import Answer
from dynamo.http.request import Request
from dynamo.runtime.repeater import Repeater

KEEPALIVE_S = 15.0
"""Keepalive interval. It exceeds `request_timeout`, so that a missed quorum still returns 503.
MinIO's Python client treats every 200 as success."""


async def respond_with_keepalive(
    request: Request,
    work: Awaitable[Answer | None],
    describe: Callable[[Exception], Answer],
) -> Answer | None:
    """Await `work` while sending keepalives. Return its response, or None if already streamed.

    `describe` converts an exception into a response.
    """
    if request.head.http10:
        return await work  # HTTP/1.0 has no chunked encoding.
    beat = _Keepalive(request)
    timer = Repeater(request.site.reactor, beat.send)
    timer.wake(KEEPALIVE_S)
    try:
        answer = await work
    except Exception as error:
        if not beat.has_begun or isinstance(error, CancelledError):
            raise
        answer = describe(error)
    finally:
        timer.stop()
    if not beat.has_begun or answer is None:
        return answer
    rest = answer.body.removeprefix(DECLARATION) if beat.has_declared else answer.body
    await request.send((_chunk(rest) if rest else b"") + _chunk(b""))
    return None


@attrs.define(eq=False)
class _Keepalive:
    """The keepalive state of one response."""

    request: Request
    has_begun: bool = False
    """True once a keepalive has sent the response headers."""

    has_declared: bool = False
    """True once the XML declaration is sent. Whitespace must not precede it."""

    async def send(self) -> float | None:
        """Send a keepalive, and return the delay until the next one."""
        if not self.has_begun:
            if self.request.startedWriting:
                return None  # The handler is sending its own response.
            self.request.begin(200, [XML, (b"Transfer-Encoding", b"chunked")])
            self.has_begun = True
        piece = b" " if self.has_declared else DECLARATION
        self.has_declared |= self.request.offer(_chunk(piece))
        return KEEPALIVE_S


def _chunk(data: bytes) -> bytes:
    """Frame data for chunked transfer encoding. An empty chunk ends the response."""
    return b"%x\r\n%b\r\n" % (len(data), data)
