"""A port for connections with TLS and without. The first byte tells them apart."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from OpenSSL import SSL
from twisted.internet.interfaces import IOpenSSLContextFactory, IProtocolFactory
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.tcp import Connection

from dynamo.http.connections import Connections
from dynamo.http.response_channel import close_now
from dynamo.http.tls import TlsTransport

TLS_HANDSHAKE = 0x16
"""First byte of every TLS connection (RFC 8446 §5.1). No HTTP request begins with it."""

_ONLY_TLS_BODY = (
    b'{"status":401,"code":"not_private",'
    b'"detail":"This port only talks over TLS. Use https:// instead of http://."}'
)
ONLY_TLS = (
    b"HTTP/1.1 401 Unauthorized\r\nConnection: close\r\n"
    b"Content-Type: application/problem+json\r\nContent-Length: %d\r\n\r\n%b"
    % (len(_ONLY_TLS_BODY), _ONLY_TLS_BODY)
)
"""The answer to a plain connection where none is accepted."""

SILENT_S = 20.0
"""Seconds after which a connection is closed if its first byte does not come."""


class OptionalTls(Factory):
    """Accepts connections with TLS or without, and lets the factory `inside` serve both.

    Plain connections are only accepted while `takes_plain()`. `clock` is the reactor. Connections
    that are still silent count in `connections`, like those that `inside` serves.
    """

    noisy = False

    def __init__(
        self,
        inside: IProtocolFactory,
        tls: IOpenSSLContextFactory,
        clock: Any,
        takes_plain: Callable[[], bool],
        connections: Connections,
    ) -> None:
        self.inside, self.clock, self.takes_plain = inside, clock, takes_plain
        self.tls, self.connections = tls, connections

    def doStart(self) -> None:
        """Start the factory inside as well, because it has timers of its own."""
        super().doStart()
        self.inside.doStart()

    def doStop(self) -> None:
        """Stop the factory inside as well."""
        self.inside.doStop()
        super().doStop()

    def buildProtocol(self, addr: Any) -> Protocol:
        return _FirstByte(self, addr)


class _FirstByte(Protocol):
    """A connection until its first byte tells what it is. It is idle until then."""

    key_id = ""
    counted = 0
    is_busy = False

    def __init__(self, listener: OptionalTls, addr: Any) -> None:
        self._listener, self._addr = listener, addr
        self._timer: Any = None

    def connectionMade(self) -> None:
        self._timer = self._listener.clock.callLater(SILENT_S, self.abort)
        self._listener.connections.add_silent(self)

    def dataReceived(self, data: bytes) -> None:
        self._end_silence()
        transport: Any = self.transport
        is_tls = data[0] == TLS_HANDSHAKE
        if not is_tls and not self._listener.takes_plain():
            transport.write(ONLY_TLS)
            transport.loseConnection()
            return
        protocol: Any = self._listener.inside.buildProtocol(self._addr)
        if is_tls:
            tls = SSL.Connection(self._listener.tls.getContext(), None)
            tls.set_accept_state()
            protocol = TlsTransport(tls, protocol)
        transport.protocol = protocol
        protocol.makeConnection(transport)
        protocol.dataReceived(data)

    def connectionLost(self, reason: Any = None) -> None:
        self._end_silence()

    # Methods for `Connections`.

    def idle_since(self) -> float | None:
        """Return the time at which the connection was made."""
        at: float = self._timer.getTime() - SILENT_S
        return at

    def stalled_since(self, slow: bool) -> float | None:
        """Return None, because a silent client has no request."""
        return None

    def is_client_ahead(self) -> bool:
        """Return False, because a silent client has sent nothing."""
        return False

    def close_now(self) -> None:
        """Close the connection in this turn of the reactor."""
        if isinstance(self.transport, Connection):
            close_now(self.transport)
        else:
            self.abort()

    def abort(self) -> None:
        """Break off the connection."""
        self._end_silence()
        transport: Any = self.transport
        transport.abortConnection()

    give_up = close_when_done = abort

    def _end_silence(self) -> None:
        self._listener.connections.remove(self)
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
