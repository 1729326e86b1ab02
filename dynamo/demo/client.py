"""The HTTP client of the demo."""

import json
from typing import Any
from urllib.parse import urlsplit

import attrs
from treq.client import HTTPClient
from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as DeferredTimeout
from twisted.internet.error import ConnectError, ConnectionClosed
from twisted.web.client import Agent, HTTPConnectionPool, RequestTransmissionFailed, ResponseFailed
from twisted.web.http_headers import Headers

from dynamo.runtime.node_reactor import INodeReactor
from dynamo.text.manage_header import manage_headers

CONNECT_SECONDS = 2.0
REQUEST_SECONDS = 15.0
"""The default request timeout."""


@attrs.frozen
class DemoResponse:
    """The result of a request, including network failures."""

    status: int
    """The HTTP status, or 0 if there was no response."""

    body: bytes
    """The response body, or the network error message."""

    @property
    def ok(self) -> bool:
        return 200 <= self.status < 300

    def __str__(self) -> str:
        detail = str(self.field("detail"))
        summary = detail or " ".join(self.body[:300].decode("utf-8", "replace").split())
        return f"{self.status} {summary}" if self.status else f"no response ({summary})"

    def field(self, name: str) -> Any:
        """Return a field of the JSON in the body, or "" if there is none."""
        try:
            return json.loads(self.body)[name]
        except ValueError, KeyError, TypeError:
            return ""


class DemoClient:
    """An HTTP client that opens a new connection for each request."""

    def __init__(self, reactor: INodeReactor) -> None:
        self._reactor = reactor
        pool = HTTPConnectionPool(reactor, persistent=False)
        self._http = HTTPClient(Agent(reactor, connectTimeout=CONNECT_SECONDS, pool=pool))

    async def request(
        self,
        method: str,
        url: str,
        body: bytes | None = None,
        timeout_s: float = REQUEST_SECONDS,
    ) -> DemoResponse:
        """Send a request and return the result. A timeout or a network error is a result too."""
        exchange = Deferred.fromCoroutine(self._exchange(method, url, body))
        try:
            return await exchange.addTimeout(timeout_s, self._reactor)
        except DeferredTimeout:
            return DemoResponse(0, b"it took longer than %d s" % timeout_s)
        except (ConnectError, ConnectionClosed, ResponseFailed, RequestTransmissionFailed) as error:
            return DemoResponse(0, str(error).encode())

    async def _exchange(self, method: str, url: str, body: bytes | None) -> DemoResponse:
        headers = Headers({n: [v] for n, v in manage_headers(method, urlsplit(url).path).items()})
        response = await self._http.request(method, url, headers=headers, data=body)
        return DemoResponse(response.code, await response.content())
