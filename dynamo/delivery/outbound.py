"""The only HTTP client with which a node calls anything but a member.

It calls only URLs that an operator has allowed, and never a port of this cluster. A member could
take the request for that of a trusted client. It follows no redirect, and gives up on a target that
is slow. Like `dynamo.replica.peer_agent`, it keeps its connections and does nothing that it does
not need, because a webhook gets a request for each write.
"""

from __future__ import annotations

from collections.abc import AsyncIterable, Callable, Iterable, Mapping
from math import inf
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.error import ConnectError, ConnectionRefusedError
from twisted.internet.interfaces import (
    IDelayedCall,
    IHostResolution,
    IReactorTime,
    IResolutionReceiver,
)
from twisted.internet.protocol import Factory
from zope.interface import implementer

from dynamo.core.delivery.addresses import (
    DELIVERY_HEADER,
    IpAddress,
    TargetUrl,
    can_reach,
    parse_url,
    read_ip,
)
from dynamo.delivery.connection import ClosedEarly, TargetAnswer, TargetConnection
from dynamo.delivery.targets import DeliveryFailed
from dynamo.delivery.trust import TargetTrust

CONNECT_S = 5.0
"""Seconds to look up a name, and again to connect to each of its addresses."""

NAME_S = 2.0
"""Seconds for which the addresses of a name are used again."""

ADDRESSES_MAX = 4
"""Addresses of one name that are tried."""

ANSWER_BYTES_MAX = 64 * 1024
TIMEOUT_S = 10.0
LOOK_S = 0.5
"""Seconds between two looks for connections whose time is over. A timer for each request would
cost more."""

_MARK = DELIVERY_HEADER + b": 1"


class Outbound:
    """Makes the clients of all targets of a node.

    `own_ports()` returns the host and the port of everything on which a member listens.
    """

    def __init__(self, reactor: Any, own_ports: Callable[[], Iterable[tuple[str, int]]]) -> None:
        self.reactor = reactor
        self._own_ports = own_ports
        self._open: dict[TargetConnection, None] = {}
        self._look_ups: dict[str, _LookUp] = {}
        self._look: IDelayedCall | None = None

    def make_client(self, url: str, *, ca: str = "", timeout_s: float = TIMEOUT_S) -> TargetClient:
        """Return the client for a URL that an operator has allowed.

        `ca` has the authorities to trust in place of the system's, in the PEM format. The target
        may be silent for `timeout_s` while it takes a request, and has as long for its whole
        answer. Raises `ValueError` if the URL or `ca` is not valid.
        """
        return TargetClient(self, parse_url(url), ca, timeout_s)

    def close(self) -> None:
        """Close all connections."""
        if self._look is not None:
            self._look.cancel()
            self._look = None
        for connection in list(self._open):
            connection.abort(DeliveryFailed("This node stops.", is_down=True))

    async def connect(self, url: TargetUrl, make: Callable[[], TargetConnection]) -> Any:
        """Return a connection to the first address of a target that takes one."""
        own = [host for host, port in self._own_ports() if port == url.port]
        listeners = [address for host in set(own) for address in await self._resolve(host)]
        why = f"The name {url.host} cannot be found."
        for address in await self._resolve(url.host):
            if address in listeners or address.is_unspecified:
                raise _own_port(url)
            kind: Any = TCP4ClientEndpoint if address.version == 4 else TCP6ClientEndpoint
            dial = Factory.forProtocol(make)
            dial.noisy = False
            try:
                connection = await kind(self.reactor, str(address), url.port, CONNECT_S).connect(
                    dial
                )
            except ConnectionRefusedError:
                why = f"Nothing listens at {url.authority}."
                continue
            except ConnectError:
                why = f"{url.authority} cannot be reached."
                continue
            caller = read_ip(connection.transport.getHost().host) or address
            if any(can_reach(listener, address, caller) for listener in listeners):
                connection.transport.abortConnection()
                raise _own_port(url)
            self._open[connection] = None
            self._look = self._look or self.reactor.callLater(LOOK_S, self._end_late)
            return connection
        raise DeliveryFailed(why, is_down=True)

    async def _resolve(self, host: str) -> list[IpAddress]:
        """Return the addresses of a host, or none if the name is not found in time."""
        if (address := read_ip(host)) is not None:
            return [address]
        look_up = self._look_ups.get(host)
        if look_up is None or look_up.good_until < self.reactor.seconds():
            look_up = self._look_ups[host] = _LookUp(self.reactor)
            self.reactor.nameResolver.resolveHostName(look_up, host)
        return await look_up.wait()

    def _end_late(self) -> None:
        now = self.reactor.seconds()
        for connection in list(self._open):
            connection.end_if_late(now)
            if connection.is_closed:
                del self._open[connection]
        self._look = self.reactor.callLater(LOOK_S, self._end_late) if self._open else None


class TargetClient:
    """Sends requests to one target. The caller limits how many run at once."""

    def __init__(self, outbound: Outbound, url: TargetUrl, ca: str, timeout_s: float) -> None:
        self.url = url
        self._outbound, self._timeout_s = outbound, timeout_s
        self._tls = TargetTrust(url.host, ca) if url.scheme == "https" else None
        self._host = url.authority.encode()
        self._idle: list[TargetConnection] = []

    async def request(
        self,
        method: bytes,
        path: bytes,
        headers: Mapping[bytes, bytes],
        body: bytes | AsyncIterable[bytes] = b"",
        *,
        length: int = 0,
        answer_bytes_max: int = ANSWER_BYTES_MAX,
    ) -> TargetAnswer:
        """Return the answer to a request, whatever its status. Raise `DeliveryFailed` without one.

        `path` is encoded, and includes the query. The client adds `Host` and `Content-Length`.
        `length` is that of a body that comes in pieces. These are taken as fast as the target reads
        them, and their errors are passed on.
        """
        size = len(body) if isinstance(body, bytes) else length
        lines = [b"%b %b HTTP/1.1" % (method, path), b"Host: " + self._host, _MARK]
        lines += map(b": ".join, headers.items())
        if size or method in (b"PUT", b"POST"):
            lines.append(b"Content-Length: %d" % size)
        head = b"\r\n".join(lines)
        if not head.count(b"\n") == head.count(b"\r") == len(lines) - 1:
            raise DeliveryFailed("A header of the request has a line break.")
        head += b"\r\n\r\n"
        if self._idle:
            try:
                return await self._idle.pop().ask(head, body, answer_bytes_max)
            except ClosedEarly:
                # The target may have closed the idle connection just when the request left.
                if not isinstance(body, bytes):
                    raise
        connection: TargetConnection = await self._outbound.connect(self.url, self._make_connection)
        if self._tls is not None:
            connection.transport.startTLS(self._tls)
        return await connection.ask(head, body, answer_bytes_max)

    def _make_connection(self) -> TargetConnection:
        return TargetConnection(self._idle, self._outbound.reactor.seconds, self._timeout_s)


@implementer(IResolutionReceiver)
class _LookUp:
    """The search for the addresses of a name, which all connections to that name share.

    A search takes one of few threads, and cannot be stopped. So a name server that hangs must not
    get a new one for each try.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._addresses: dict[IpAddress, None] = {}
        self._waiting: dict[Deferred[None], None] = {}
        self.good_until = inf

    async def wait(self) -> list[IpAddress]:
        """Return the addresses, or none if the name is not found in time."""
        if self.good_until == inf:
            done: Deferred[None] = Deferred(self._waiting.pop)
            self._waiting[done] = None
            await done.addTimeout(CONNECT_S, self._clock, lambda result, seconds: None)
        return list(self._addresses)[:ADDRESSES_MAX]

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:
        """Do nothing, because a search cannot be stopped."""

    def addressResolved(self, address: Any) -> None:
        if (found := read_ip(address.host)) is not None:
            self._addresses[found] = None

    def resolutionComplete(self) -> None:
        self.good_until = self._clock.seconds() + NAME_S
        while self._waiting:
            self._waiting.popitem()[0].callback(None)


def _own_port(url: TargetUrl) -> DeliveryFailed:
    return DeliveryFailed(
        f"{url.authority} is a port of this cluster, and nodes never send changes there. Give the "
        "target another URL.",
        is_down=True,
    )
