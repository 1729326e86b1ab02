"""The HTTP client for all requests that leave the cluster.

It calls only URLs configured by an operator, and never this cluster's ports (`tcp`). Redirects,
cookies and decompression are disabled, and slow targets time out (`limits`).
"""

from collections.abc import AsyncIterable, Iterable, Mapping
from functools import cached_property
from typing import Any
from weakref import WeakKeyDictionary

import attrs
from treq.client import HTTPClient
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IProtocolFactory, IReactorTime, IStreamClientEndpoint
from twisted.web.client import URI, Agent, HTTPConnectionPool, ProxyAgent
from twisted.web.http_headers import Headers, InvalidHeaderName
from twisted.web.iweb import IAgent, IAgentEndpointFactory, IBodyProducer, IResponse
from zope.interface import implementer

from dynamo.config.schema import Proxies
from dynamo.features.deliveries.http_client.connector import TargetConnector, proxy_refusal_error
from dynamo.features.deliveries.http_client.limits import (
    ConnectionClosedEarly,
    LimitedRequest,
    RequestLimits,
    TargetResponse,
)
from dynamo.features.deliveries.http_client.tcp import TcpConnector
from dynamo.features.deliveries.http_client.tls import TlsConnectionCreator
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.deliveries.rules.proxies import find_proxy
from dynamo.http.browser_guard import DELIVERY_HEADER
from dynamo.runtime.node_reactor import INodeReactor
from dynamo.text.urls import TargetUrl, parse_url

RESPONSE_BYTES_MAX = 64 * 1024
TIMEOUT_S = 10.0

IDLE_TIMEOUT_S = 30
"""Seconds after which an unused connection is closed."""

IDLE_CONNECTIONS_MAX = 256
"""Maximum idle connections per target, equal to the highest allowed concurrency."""

_ANY_ORIGIN = b"http://target"
"""Placeholder origin passed to treq, which rejects IPv6 literals and hostnames with `_`."""

_NO_PROXIES = Proxies()


class HttpClientFactory:
    """Creates a node's outbound clients, which must not connect to `own_ports`."""

    def __init__(
        self,
        reactor: INodeReactor,
        own_ports: Iterable[tuple[str, int]],
        proxies: Proxies = _NO_PROXIES,
    ) -> None:
        self.reactor = reactor
        self.proxies = proxies
        self.tcp = TcpConnector(reactor, own_ports)
        self._pools: WeakKeyDictionary[_Pool, None] = WeakKeyDictionary()

    def make_client(self, url: str, *, ca: str = "", timeout_s: float = TIMEOUT_S) -> TargetClient:
        """Return a client for a URL. Raise `ValueError` if the URL or `ca` is invalid.

        `ca` (PEM) replaces the system trust store. `timeout_s` limits both upload stalls and the
        total response time.
        """
        pool = _Pool(self.reactor)
        self._pools[pool] = None
        return TargetClient(self, pool, parse_url(url), ca, timeout_s)

    def close(self) -> None:
        """Abort all requests, and close all connections."""
        for pool in list(self._pools):
            for exchange in list(pool.exchanges):
                exchange.fail(DeliveryFailed("This node is shutting down.", is_down=True))
            pool.closeCachedConnections()


class TargetClient:
    """Sends requests to one target. The caller limits how many run at once."""

    def __init__(
        self, http: HttpClientFactory, pool: _Pool, url: TargetUrl, ca: str, timeout_s: float
    ) -> None:
        self.url = url
        self._http = http
        self._pool = pool
        self._timeout_s = timeout_s
        self._tls_creator = TlsConnectionCreator(url.host, ca) if url.scheme == "https" else None

    async def request(
        self,
        method: bytes,
        path: bytes,
        headers: Mapping[bytes, bytes],
        body: bytes | AsyncIterable[bytes] = b"",
        *,
        length: int = 0,
        response_bytes_max: int = RESPONSE_BYTES_MAX,
        response_timeout_s: float | None = None,
        requests_ahead: int = 0,
    ) -> TargetResponse:
        """Return the response, whatever its status. Raise `DeliveryFailed` if there is none.

        `path` is encoded and includes the query. `Host` and `Content-Length` are added. A streamed
        `body` needs `length`, is read with backpressure, and propagates its errors.
        `response_timeout_s` overrides the response timeout. `requests_ahead` is how many requests
        the target may serve first.
        """
        connector = self._connector
        fields = _make_headers(connector, headers)
        limits = RequestLimits(
            self._timeout_s,
            response_timeout_s or self._timeout_s,
            response_bytes_max,
            requests_ahead,
        )
        size = len(body) if isinstance(body, bytes) else length
        started_at = connector.clock.seconds()
        while True:
            exchange = LimitedRequest(connector.clock, limits)
            producer = exchange.make_producer(body, size) if size else None
            try:
                response = await self._send(exchange, method, path, fields, producer)
                break
            except ConnectionClosedEarly:
                # The target may have closed an idle connection just as it was reused.
                if not (exchange.is_on_old_connection and isinstance(body, bytes)):
                    raise
                self._pool.closeCachedConnections()
        for other_exchange in self._pool.exchanges:
            other_exchange.extend_timeout(connector.clock.seconds() - started_at)
        if connector.forward_proxy is not None and response.status == 407:
            raise proxy_refusal_error(connector.forward_proxy, self.url, response.status)
        return response

    async def _send(
        self,
        exchange: LimitedRequest,
        method: bytes,
        path: bytes,
        headers: Headers,
        producer: IBodyProducer | None,
    ) -> TargetResponse:
        connector = self._connector
        endpoint = _Endpoint(connector, exchange, path)
        if connector.forward_proxy is None:
            agent = Agent.usingEndpointFactory(connector.clock, endpoint, self._pool)
        else:
            agent = ProxyAgent(endpoint, connector.clock, self._pool)
        pending_response = HTTPClient(_VerbatimAgent(agent, self.url, exchange)).request(
            method.decode(),
            _ANY_ORIGIN + path,
            headers=headers,
            data=producer,
            allow_redirects=False,
            unbuffered=True,
            reactor=self._http.reactor,  # type: ignore[arg-type]
        )
        self._pool.exchanges[exchange] = None
        try:
            return await exchange.collect_response(pending_response)
        finally:
            del self._pool.exchanges[exchange]

    def close_idle(self) -> None:
        self._pool.closeCachedConnections()

    @cached_property
    def _connector(self) -> TargetConnector:
        http = self._http
        try:
            proxy = find_proxy(http.proxies, self.url)
        except ValueError as error:
            raise DeliveryFailed(str(error), is_down=True) from None
        return TargetConnector(http.tcp, http.reactor, self.url, self._tls_creator, proxy)


def _make_headers(connector: TargetConnector, headers: Mapping[bytes, bytes]) -> Headers:
    fields = {b"host": connector.url.authority.encode(), b"accept-encoding": b"identity", **headers}
    fields[DELIVERY_HEADER] = b"1"
    if connector.forward_proxy is not None and connector.forward_proxy.authorization:
        fields[b"proxy-authorization"] = connector.forward_proxy.authorization
    if any(b"\r" in value or b"\n" in value for value in fields.values()):
        raise DeliveryFailed("A header of the request has a line break.")
    try:
        return Headers({name: [value] for name, value in fields.items()})
    except InvalidHeaderName as error:
        name = error.args[0].decode(errors="replace")
        raise DeliveryFailed(f"{name!r} is not a valid HTTP header name.") from None


@implementer(IAgent)
@attrs.frozen
class _VerbatimAgent:
    """An agent wrapper that disables treq's gzip and cookie handling, which have no options."""

    agent: IAgent
    url: TargetUrl
    exchange: LimitedRequest

    def request(
        self,
        method: bytes,
        uri: bytes,
        headers: Headers | None = None,
        bodyProducer: IBodyProducer | None = None,
    ) -> Deferred[IResponse]:
        assert headers is not None
        encodings = headers.getRawHeaders(b"accept-encoding", [])
        headers.setRawHeaders(b"accept-encoding", encodings[:1])  # Drop the gzip that treq added.
        uri = self.url.origin.encode() + uri.removeprefix(_ANY_ORIGIN)
        return self.agent.request(method, uri, headers, bodyProducer).addCallback(
            self._hide_headers
        )

    def _hide_headers(self, response: IResponse) -> IResponse:
        self.exchange.on_headers(response)
        for name in (b"content-encoding", b"set-cookie", b"set-cookie2"):
            response.headers.removeHeader(name)
        return response


@implementer(IAgentEndpointFactory, IStreamClientEndpoint)
@attrs.frozen(repr=False)
class _Endpoint:
    """The endpoint of one request, and its factory."""

    connector: TargetConnector
    exchange: LimitedRequest
    path: bytes

    def endpointForURI(self, uri: URI) -> IStreamClientEndpoint:
        return self

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[Any]:
        return Deferred.fromCoroutine(self.connector.connect(protocolFactory))


@attrs.frozen
class _PathFixingConnection:
    """Restores a path that begins with `//`, to which `Agent` adds two slashes."""

    protocol: Any
    path: bytes

    def request(self, request: Any) -> Any:
        if request.uri.startswith(b"//"):
            request.uri = self.path
        return self.protocol.request(request)


class _Pool(HTTPConnectionPool):
    """A connection pool for one target that tells each request which connection it uses."""

    maxPersistentPerHost = IDLE_CONNECTIONS_MAX
    cachedConnectionTimeout = IDLE_TIMEOUT_S
    retryAutomatically = False

    def __init__(self, reactor: IReactorTime) -> None:
        super().__init__(reactor)
        self.exchanges: dict[LimitedRequest, None] = {}

    def getConnection(self, key: object, endpoint: Any) -> Deferred[Any]:
        def assign_connection(protocol: Any) -> Any:
            guard = protocol.transport
            if guard.is_closed and guard.uses:
                return self.getConnection(key, endpoint)
            endpoint.exchange.attach_connection(guard)
            return _PathFixingConnection(protocol, endpoint.path)

        return super().getConnection("the target", endpoint).addCallback(assign_connection)
