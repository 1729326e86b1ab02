"""Connects to a target, directly or through a proxy, with or without TLS."""

import re
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IReactorTime
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.protocols.policies import WrappingFactory
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.python.failure import Failure

from dynamo.features.deliveries.http_client.limits import HEAD_BYTES_MAX, MonitoredTransport
from dynamo.features.deliveries.http_client.tcp import TcpConnector
from dynamo.features.deliveries.http_client.tls import TlsConnectionCreator
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.deliveries.rules.proxies import Proxy
from dynamo.text.urls import TargetUrl

TUNNEL_TIMEOUT_S = 15.0
"""Timeout for a proxy's CONNECT response."""

_Connect = Callable[[IProtocolFactory], Coroutine[Any, Any, Any]]
"""Opens a connection for a factory, and returns its protocol."""


@attrs.frozen(repr=False)
class TargetConnector:
    tcp: TcpConnector
    clock: IReactorTime
    url: TargetUrl
    tls_creator: TlsConnectionCreator | None
    """Creates the TLS connections. None for plain HTTP."""

    proxy: Proxy | None

    @property
    def forward_proxy(self) -> Proxy | None:
        """The forward proxy for plain HTTP, or None. HTTPS uses a CONNECT tunnel instead."""
        return self.proxy if self.tls_creator is None else None

    async def connect(self, factory: IProtocolFactory) -> Any:
        """Connect the factory's protocol over a `MonitoredTransport`, or raise `DeliveryFailed`."""
        connect: _Connect = partial(self.tcp.connect, self.url)
        if self.proxy is not None:
            await self.tcp.refuse_own_port(self.url)
            connect = partial(
                self._connect_to_proxy if self.forward_proxy else self._open_tunnel, self.proxy
            )
        guard_factory: Any = WrappingFactory(factory)
        guard_factory.protocol = MonitoredTransport
        guard_factory.noisy = guard_factory.wrappedFactory.noisy = False
        return (
            await self._connect_with_tls(connect, self.tls_creator, guard_factory)
        ).wrappedProtocol

    async def _connect_with_tls(
        self, connect: _Connect, tls_creator: TlsConnectionCreator | None, factory: IProtocolFactory
    ) -> Any:
        """Connect the factory's protocol, over TLS if `tls_creator` is given."""
        if tls_creator is None:
            return await connect(factory)
        tls = await connect(TLSMemoryBIOFactory(tls_creator, True, factory, self.clock))
        return tls.wrappedProtocol

    async def _connect_to_proxy(self, proxy: Proxy, factory: IProtocolFactory) -> Any:
        tls_creator = (
            TlsConnectionCreator(proxy.url.host, "") if proxy.url.scheme == "https" else None
        )
        try:
            return await self._connect_with_tls(
                partial(self.tcp.connect, proxy.url), tls_creator, factory
            )
        except DeliveryFailed as error:
            reason = f"The proxy in the node's variable {proxy.variable} cannot be used. {error}"
            raise DeliveryFailed(reason, is_down=True) from None

    async def _open_tunnel(self, proxy: Proxy, factory: IProtocolFactory) -> Any:
        tunnel_factory = Factory.forProtocol(_ProxyTunnelProtocol)
        tunnel_factory.noisy = False
        tunnel: _ProxyTunnelProtocol = await self._connect_to_proxy(proxy, tunnel_factory)
        pending_status = tunnel.open(self.url, proxy.authorization)
        status = await pending_status.addTimeout(
            TUNNEL_TIMEOUT_S, self.clock, lambda result, seconds: 0
        )
        if not 200 <= status < 300:
            tunnel.transport.abortConnection()
            raise proxy_refusal_error(proxy, self.url, status)
        tunnel.inner = protocol = factory.buildProtocol(tunnel.transport.getPeer())
        assert protocol is not None
        protocol.makeConnection(tunnel.transport)
        return protocol


def proxy_refusal_error(proxy: Proxy, target: TargetUrl, status: int) -> DeliveryFailed:
    """Return the error for a proxy's failure status. Status 0 means no response."""
    reason = f"The proxy {proxy.url.authority} "
    if status == 407:
        reason += "rejected the credentials" if proxy.authorization else "requires a password"
        reason += f". Set {proxy.variable} of the node to {proxy.url.scheme}://USER:PASSWORD@"
        reason += f"{proxy.url.authority}, and restart the node."
    else:
        reason += f"returned {status}" if status else "did not respond"
        reason += f" when asked for {target.authority}. If that host needs no proxy, add it to "
        reason += "no_proxy of the node."
    return DeliveryFailed(reason, is_down=True)


class _ProxyTunnelProtocol(Protocol):
    """Asks a proxy for a tunnel (RFC 9110 §9.3.6). Twisted's agents cannot do that."""

    transport: Any
    inner: IProtocol | None = None
    """The protocol that uses the tunnel, once it is open."""

    _head = b""
    _opened: Deferred[int] | None = None

    def open(self, target: TargetUrl, authorization: bytes) -> Deferred[int]:
        """Send CONNECT, and return the proxy's status, or 0 if it does not respond."""
        authority = target.host_and_port.encode()
        auth_header = b"Proxy-Authorization: %b\r\n" % authorization if authorization else b""
        self.transport.write(
            b"CONNECT %b HTTP/1.1\r\nHost: %b\r\n%b\r\n" % (authority, authority, auth_header)
        )
        self._opened = Deferred(lambda _: self.transport.abortConnection())
        return self._opened

    def dataReceived(self, data: bytes) -> None:
        if self.inner is not None:
            self.inner.dataReceived(data)
            return
        self._head += data
        if re.search(rb"\n\r?\n", self._head) or len(self._head) > HEAD_BYTES_MAX:
            match = re.match(rb"HTTP/1\.[01] (\d{3})\b", self._head)
            self._report_status(int(match[1]) if match else 0)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._report_status(0)
        if self.inner is not None:
            self.inner.connectionLost(reason)

    def _report_status(self, status: int) -> None:
        if self._opened is not None and not self._opened.called:
            self._opened.callback(status)
