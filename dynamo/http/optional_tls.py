"""Serves TLS and plaintext on the same port, distinguished by the first byte."""

from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.interfaces import IProtocolFactory, IReactorTime
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.tcp import Connection

from dynamo.http.connections import ConnectionTracker
from dynamo.http.response_channel import close_now
from dynamo.http.tls import TlsAcceptor

TLS_HANDSHAKE = 0x16
"""First byte of every TLS connection (RFC 8446 §5.1). No HTTP request begins with it."""

_TLS_REQUIRED_BODY = (
    b'{"status":401,"code":"not_private",'
    b'"detail":"This port only talks over TLS. Use https:// instead of http://."}'
)
TLS_REQUIRED_RESPONSE = (
    b"HTTP/1.1 401 Unauthorized\r\nConnection: close\r\n"
    b"Content-Type: application/problem+json\r\nContent-Length: %d\r\n\r\n%b"
    % (len(_TLS_REQUIRED_BODY), _TLS_REQUIRED_BODY)
)
"""The response to a plaintext request when TLS is required."""

FIRST_BYTE_TIMEOUT_S = 20.0
"""Timeout for the first byte of a connection."""


@attrs.define(eq=False, repr=False, slots=False)
class OptionalTlsFactory(Factory):
    """Wraps a factory to accept TLS, and also plaintext while `accepts_plaintext()`.

    Connections count toward the limit in `connections` even before their first byte.
    """

    wrapped_factory: IProtocolFactory
    tls: TlsAcceptor
    clock: IReactorTime
    accepts_plaintext: Callable[[], bool]
    connections: ConnectionTracker

    noisy = False

    def doStart(self) -> None:
        """Also start the wrapped factory, which has its own timers."""
        super().doStart()
        self.wrapped_factory.doStart()

    def doStop(self) -> None:
        self.wrapped_factory.doStop()
        super().doStop()

    def buildProtocol(self, addr: Any) -> Protocol:
        return _TlsDetector(self, addr)


class _TlsDetector(Protocol):
    """The protocol of a new connection until its first byte arrives. Counts as idle."""

    key_id = ""
    charged_bytes = 0
    is_busy = False

    def __init__(self, listener: OptionalTlsFactory, addr: Any) -> None:
        self._listener = listener
        self._addr = addr
        self._timer: Any = None

    def connectionMade(self) -> None:
        self._timer = self._listener.clock.callLater(FIRST_BYTE_TIMEOUT_S, self.abort)
        self._listener.connections.add_silent(self)

    def dataReceived(self, data: bytes) -> None:
        self._stop_waiting()
        transport: Any = self.transport
        is_tls = data[0] == TLS_HANDSHAKE
        if not is_tls and not self._listener.accepts_plaintext():
            transport.write(TLS_REQUIRED_RESPONSE)
            transport.loseConnection()
            return
        protocol: Any = self._listener.wrapped_factory.buildProtocol(self._addr)
        if is_tls:
            protocol = self._listener.tls.accept(protocol)
        transport.protocol = protocol
        protocol.makeConnection(transport)
        protocol.dataReceived(data)

    def connectionLost(self, reason: Any = None) -> None:
        self._stop_waiting()

    # Methods for `ConnectionTracker`.

    def idle_since(self) -> float | None:
        connected_at: float = self._timer.getTime() - FIRST_BYTE_TIMEOUT_S
        return connected_at

    def stalled_since(self) -> float | None:
        return None

    def is_client_ahead(self) -> bool:
        return False

    def close_now(self) -> None:
        if isinstance(self.transport, Connection):
            close_now(self.transport)
        else:
            self.abort()

    def abort(self) -> None:
        self._stop_waiting()
        transport: Any = self.transport
        transport.abortConnection()

    evict = close_when_done = abort

    def _stop_waiting(self) -> None:
        self._listener.connections.remove(self)
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
