"""Answers to operations that may take long, such as joining 10,000 parts.

Clients and proxies close a connection on which nothing arrives for a minute or so. So the answer of
a slow operation begins before its outcome is known: with status 200, the first line of its XML, and
a blank now and then. If the operation fails after that, the XML describes an error in spite of the
status. S3 clients look for that in the answers to copies and completed uploads.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import attrs
from twisted.internet.defer import CancelledError

from dynamo.features.s3.errors import DECLARATION, XML
from dynamo.http.errors import Answer
from dynamo.http.request import Request
from dynamo.runtime.repeater import Repeater

BEAT_S = 15.0
"""Seconds of silence after which something is sent.

Other nodes have less time to answer (`request_timeout`). So if too few do, the status is still 503.
MinIO's client for Python takes every answer with status 200 for a success.
"""


async def answer_in_time(
    request: Request,
    work: Awaitable[Answer | None],
    describe: Callable[[Exception], Answer],
) -> Answer | None:
    """Return the result of `work`, or send it if the answer has begun already.

    `describe` returns the answer for an error.
    """
    if request.head.http10:
        return await work  # The client expects to be told the length of the answer.
    beat = _Beat(request)
    timer = Repeater(request.site.reactor, beat.send)
    timer.wake(BEAT_S)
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
class _Beat:
    """The timer that keeps the connection of a request alive."""

    request: Request
    has_begun: bool = False
    """True if the answer was begun here, before its outcome was known."""

    has_declared: bool = False
    """True if the first line of the XML was sent. Blanks may only follow it."""

    async def send(self) -> float | None:
        """Send a keepalive, and return the delay until the next one."""
        if not self.has_begun:
            if self.request.startedWriting:
                return None  # The operation sends its answer itself.
            self.request.begin(200, [XML, (b"Transfer-Encoding", b"chunked")])
            self.has_begun = True
        piece = b" " if self.has_declared else DECLARATION
        self.has_declared |= self.request.offer(_chunk(piece))
        return BEAT_S


def _chunk(data: bytes) -> bytes:
    """Return a chunk of a response in chunked coding. An empty one ends the response."""
    return b"%x\r\n%b\r\n" % (len(data), data)
