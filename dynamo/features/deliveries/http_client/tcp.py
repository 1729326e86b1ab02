"""Connects to targets and proxies, but never to this cluster's own ports (SSRF protection).

A member could mistake such a request for a trusted client's. Hostnames are resolved here, so the
connection uses exactly the address that was checked.
"""

from collections.abc import Iterable
from math import inf
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.error import ConnectError, ConnectionRefusedError
from twisted.internet.interfaces import (
    IHostResolution,
    IProtocolFactory,
    IReactorTime,
    IResolutionReceiver,
)
from zope.interface import implementer

from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.deliveries.rules.addresses import IpAddress, can_reach, parse_ip_literal
from dynamo.runtime.node_reactor import INodeReactor
from dynamo.text.urls import TargetUrl

CONNECT_TIMEOUT_S = 5.0
"""Timeout for DNS resolution, and for connecting to each address."""

DNS_CACHE_S = 2.0
"""How long DNS results are cached."""

ADDRESSES_MAX = 4
"""Maximum addresses tried per hostname."""


class TcpConnector:
    """Opens outbound TCP connections to any address except `own_ports`."""

    def __init__(self, reactor: INodeReactor, own_ports: Iterable[tuple[str, int]]) -> None:
        self._reactor = reactor
        self._own_ports = own_ports
        self._lookups: dict[str, _DnsLookup] = {}

    async def connect(self, url: TargetUrl, factory: IProtocolFactory) -> Any:
        """Connect to the first reachable address of a URL, and return the protocol."""
        listeners = await self._find_listeners(url.port)
        reason = f"The hostname {url.host} cannot be resolved."
        for address in await self._resolve(url.host):
            if address in listeners or address.is_unspecified:
                raise _own_port_error(url)
            endpoint_type: Any = TCP4ClientEndpoint if address.version == 4 else TCP6ClientEndpoint
            endpoint = endpoint_type(self._reactor, str(address), url.port, CONNECT_TIMEOUT_S)
            try:
                protocol = await endpoint.connect(factory)
            except ConnectionRefusedError:
                reason = f"Connection refused by {url.authority}."
                continue
            except ConnectError:
                reason = f"{url.authority} cannot be reached."
                continue
            local_address = parse_ip_literal(protocol.transport.getHost().host) or address
            if any(can_reach(listener, address, local_address) for listener in listeners):
                protocol.transport.abortConnection()
                raise _own_port_error(url)
            return protocol
        raise DeliveryFailed(reason, is_down=True)

    async def refuse_own_port(self, url: TargetUrl) -> None:
        """Raise `DeliveryFailed` if a proxied URL is known to point at a member.

        This is best effort, since possibly only the proxy can resolve the hostname.
        """
        listeners = await self._find_listeners(url.port)
        for address in await self._resolve(url.host) if listeners else ():
            is_local = address.is_loopback and any(
                listener.is_unspecified for listener in listeners
            )
            if address in listeners or address.is_unspecified or is_local:
                raise _own_port_error(url)

    async def _find_listeners(self, port: int) -> list[IpAddress]:
        """Return the addresses at which members listen on a port."""
        hosts = sorted({host for host, own_port in self._own_ports if own_port == port})
        return [address for host in hosts for address in await self._resolve(host)]

    async def _resolve(self, host: str) -> list[IpAddress]:
        """Return a host's IP addresses, or an empty list if resolution fails or times out."""
        if (address := parse_ip_literal(host)) is not None:
            return [address]
        lookup = self._lookups.get(host)
        if lookup is None or lookup.expires_at < self._reactor.seconds():
            lookup = self._lookups[host] = _DnsLookup(self._reactor)
            self._reactor.nameResolver.resolveHostName(lookup, host)
        return await lookup.wait()


@implementer(IResolutionReceiver)
class _DnsLookup:
    """A DNS lookup shared by all connections to one hostname.

    Lookups occupy a thread and cannot be cancelled, so retries must not start new ones.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._addresses: dict[IpAddress, None] = {}
        self._waiters: dict[Deferred[None], None] = {}
        self.expires_at = inf

    async def wait(self) -> list[IpAddress]:
        if self.expires_at == inf:
            waiter: Deferred[None] = Deferred(self._waiters.pop)
            self._waiters[waiter] = None
            await waiter.addTimeout(CONNECT_TIMEOUT_S, self._clock, lambda result, seconds: None)
        return list(self._addresses)[:ADDRESSES_MAX]

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:
        """Do nothing, because a lookup cannot be cancelled."""

    def addressResolved(self, address: Any) -> None:
        if (ip_address := parse_ip_literal(address.host)) is not None:
            self._addresses[ip_address] = None

    def resolutionComplete(self) -> None:
        self.expires_at = self._clock.seconds() + DNS_CACHE_S
        while self._waiters:
            self._waiters.popitem()[0].callback(None)


def _own_port_error(url: TargetUrl) -> DeliveryFailed:
    return DeliveryFailed(
        f"{url.authority} is a port of this cluster, which cannot be a target. Use another URL.",
        is_down=True,
    )
