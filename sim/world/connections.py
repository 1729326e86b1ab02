"""Simulated TCP connection setup: listening ports, connectors and the handshake."""

from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import ConnectionLost, ConnectionRefusedError, TimeoutError, UserError
from twisted.internet.interfaces import IConnector, IDelayedCall, IListeningPort
from twisted.python.failure import Failure
from zope.interface import implementer

from dynamo.common.bounds import backoff
from sim.world.network import Link, SocketOwner
from sim.world.tcp import TcpEndpoint
from sim.world.tcp_pipe import RESET


@implementer(IConnector)
@attrs.define(eq=False, repr=False)
class Connector:
    """An outgoing connection attempt, and the connection once established."""

    reactor: SocketOwner
    _host: str
    _port: int
    _factory: Any
    _timeout_s: float
    _transport: Any = None
    _timer: IDelayedCall | None = None
    """The connect timeout; None when no attempt is in progress."""

    def getDestination(self) -> IPv4Address:
        return IPv4Address("TCP", self._host, self._port)

    def connect(self) -> None:
        self._factory.doStart()
        self._transport = self._dial()
        fail_attempt = self._transport.failIfNotConnected
        self._timer = self.reactor.callLater(self._timeout_s, fail_attempt, TimeoutError())
        self._factory.startedConnecting(self)

    def stopConnecting(self) -> None:
        if self._timer is not None:
            self._transport.failIfNotConnected(UserError())

    def disconnect(self) -> None:
        if self._timer is not None:
            self.stopConnecting()
        elif self._transport is not None:
            self._transport.loseConnection()

    def buildProtocol(self, address: IPv4Address) -> Any:
        self._end_attempt()
        return self._factory.buildProtocol(address)

    def connectionFailed(self, reason: Failure) -> None:
        self._end_attempt()
        self._transport = None
        self._factory.clientConnectionFailed(self, reason)
        self._factory.doStop()

    def connectionLost(self, reason: Failure) -> None:
        self._factory.clientConnectionLost(self, reason)
        self._factory.doStop()

    def _end_attempt(self) -> None:
        timer, self._timer = self._timer, None
        if timer is not None and timer.active():
            timer.cancel()

    def _dial(self) -> Any:
        reactor = self.reactor
        machine = reactor.machine
        if self._host not in machine.network.machines:
            # No machine has this address, so the packets vanish and the attempt times out.
            return _BlackHoleTransport(self)
        local_address = IPv4Address("TCP", machine.ip, machine.ephemeral_port())
        endpoint = TcpEndpoint(reactor, local_address, self.getDestination())
        endpoint.connector = self
        _Handshake(endpoint).send_syn()
        return endpoint


@attrs.define(eq=False)
class _BlackHoleTransport:
    """The transport for connecting to a nonexistent address, which always times out."""

    _connector: Connector | None

    def failIfNotConnected(self, error: Exception) -> None:
        connector, self._connector = self._connector, None
        if connector is not None:
            connector.connectionFailed(Failure(error))


SYN_RETRY_DELAYS_S = tuple(backoff(retries, 1.0) for retries in range(6))
"""SYN retransmission delays (RFC 6298), for Linux's default `tcp_syn_retries` of 6."""


class _Handshake:
    """A TCP handshake: SYN, then SYN-ACK or RST, with retransmission over blocked links."""

    def __init__(self, client: TcpEndpoint) -> None:
        self._network = client.network
        self._client = client
        self._retry_delays = iter(SYN_RETRY_DELAYS_S)

    def send_syn(self) -> None:
        """Send the SYN, unless the client has given up or is dead."""
        if self._client.connector is not None and not self._client.reactor.dead:
            self._network.call_later(self._network.delay(self._path()), self._receive_syn)

    def _path(self) -> Link:
        return self._network.path(self._client.machine.ip, self._client.peer_machine.ip)

    def _return_path(self) -> Link:
        return self._network.path(self._client.peer_machine.ip, self._client.machine.ip)

    def _receive_syn(self) -> None:
        client = self._client
        path = self._path()
        if self._buffer_if_holding(path, self._receive_syn):
            return
        if path.is_blocked or not client.peer_machine.up or path.firewall == "drop":
            self._retransmit(self.send_syn)
            return
        return_path = self._return_path()
        port = client.peer_machine.tcp.get(client.getPeer().port)
        if port is None or path.firewall:
            self._network.call_later(self._network.delay(return_path), self._receive_reset)
            return
        if port.is_full:
            self._retransmit(self.send_syn)
            return
        server = TcpEndpoint(port.reactor, client.getPeer(), client.getHost())
        client.attach_peer(server)
        server.attach_peer(client)
        port.enqueue(server)
        self._network.call_later(self._network.delay(return_path), self._receive_syn_ack)

    def _buffer_if_holding(self, path: Link, deliver: Callable[[], None]) -> bool:
        """If the link is buffering packets, queue `deliver` on it and return True."""
        if path.holding and not path.cut:
            self._network.buffer_packet(path, deliver)
            return True
        return False

    def _receive_reset(self) -> None:
        path = self._return_path()
        if self._buffer_if_holding(path, self._receive_reset):
            return
        if path.is_blocked:
            self._retransmit(self.send_syn)
        else:
            error = ConnectionRefusedError("Connection refused")
            self._client.reactor.call_soon(self._client.failIfNotConnected, error)

    def _receive_syn_ack(self) -> None:
        path = self._return_path()
        if self._buffer_if_holding(path, self._receive_syn_ack):
            return
        if not path.is_blocked:
            self._client.reactor.call_soon(self._finish_connecting)
        elif not self._retransmit(self._receive_syn_ack):
            # The SYN-ACK retries are exhausted, so the server drops the connection.
            self._client.peer.fail_connection(ConnectionLost())

    def _retransmit(self, send_packet: Callable[[], None]) -> bool:
        """Schedule `send_packet` as a retransmission. Return False if the retries are exhausted."""
        delay_s = next(self._retry_delays, None)
        if delay_s is not None:
            self._network.call_later(delay_s, send_packet)
        return delay_s is not None

    def _finish_connecting(self) -> None:
        client = self._client
        # Without a connector, the client has given up meanwhile.
        protocol = client.connector and client.connector.buildProtocol(client.getPeer())
        if protocol is None:
            client.outbound.send_flag(RESET)
        else:
            client.open(protocol)


@implementer(IListeningPort)
class StreamPort:
    """A listening TCP port."""

    def __init__(self, reactor: SocketOwner, port: int, factory: Any, backlog: int = 50) -> None:
        self.reactor = reactor
        self._machine = reactor.machine
        self._port = port
        self._factory = factory
        self._backlog = backlog
        self._queued_count = 0

    def startListening(self) -> None:
        self._factory.doStart()
        self._machine.tcp[self._port] = self

    def stopListening(self) -> Deferred[None]:
        if self._machine.tcp.get(self._port) is self:
            del self._machine.tcp[self._port]
            self._factory.doStop()
        return succeed(None)

    def getHost(self) -> IPv4Address:
        return IPv4Address("TCP", self._machine.ip, self._port)

    @property
    def is_full(self) -> bool:
        """True if the accept queue is full."""
        return self._queued_count >= self._backlog

    def enqueue(self, endpoint: TcpEndpoint) -> None:
        """Add a connection to the accept queue, and wake the process."""
        self._queued_count += 1
        endpoint.is_in_backlog = endpoint.is_server = True
        self._machine.endpoints[endpoint] = None
        self.reactor.call_soon(self._accept, endpoint)

    def _accept(self, endpoint: TcpEndpoint) -> None:
        """Hand a queued connection to the protocol factory, or reset it if rejected."""
        self._queued_count -= 1
        protocol = None
        if self._machine.tcp.get(self._port) is self:
            protocol = self._factory.buildProtocol(endpoint.getPeer())
        if protocol is None:
            endpoint.discard()
            endpoint.outbound.send_flag(RESET)
        else:
            endpoint.open(protocol)
