"""Simulated UDP ports. Links may delay, drop, duplicate or reorder datagrams."""

from functools import partial
from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IListeningPort, IUDPTransport
from zope.interface import implementer

from sim.world.message_text import describe_datagram
from sim.world.network import SocketOwner

PAYLOAD_MAX = 65507
"""The longest payload of a UDP datagram over IPv4."""

BUFFER_BYTES = 212_992
"""Socket receive buffer size (Linux's `rmem_default`)."""
PACKET_BYTES = 768
"""Minimum buffer overhead per datagram (`SKB_TRUESIZE`)."""


@implementer(IListeningPort, IUDPTransport)
class DatagramPort:
    """An open UDP port, which is also the transport of its protocol."""

    def __init__(self, reactor: SocketOwner, port: int, protocol: Any) -> None:
        self._reactor = reactor
        self._machine = reactor.machine
        self._network = reactor.machine.network
        self._port = port
        self._protocol = protocol
        self._buffered_bytes = 0

    def startListening(self) -> None:
        self._machine.udp[self._port] = self
        self._protocol.makeConnection(self)

    def stopListening(self) -> Deferred[None]:
        if self._machine.udp.get(self._port) is self:
            del self._machine.udp[self._port]
            self._protocol.doStop()
        return succeed(None)

    def getHost(self) -> IPv4Address:
        return IPv4Address("UDP", self._machine.ip, self._port)

    def write(self, packet: bytes, addr: tuple[str, int] | None = None) -> None:
        assert addr is not None
        network = self._network
        host = addr[0]
        if len(packet) > PAYLOAD_MAX:
            raise OSError("message too long")
        if not isinstance(addr[1], int) or not 0 < addr[1] < 65536:
            raise OverflowError("port must be 0-65535")
        if self._reactor.dead or host not in network.machines:
            return
        self._machine.charge_message_cpu()
        path = network.path(self._machine.ip, host)
        if network.trace.on:
            name = network.machines[host].name
            network.trace.add(self._machine.name, f"udp > {name} {describe_datagram(packet)}")
        if path.cut or (path.loss and network.rng.random() < path.loss):
            return
        if path.holding:
            network.buffer_packet(path, partial(self._handle_arrival, packet, addr))
            return
        network.call_later(network.delay(path), self._handle_arrival, packet, addr)
        if path.duplication and network.rng.random() < path.duplication:
            # The second copy takes longer, so that later datagrams can overtake it.
            network.call_later(network.delay(path) * 3, self._handle_arrival, packet, addr)

    def _handle_arrival(self, packet: bytes, addr: tuple[str, int]) -> None:
        machine = self._network.machines[addr[0]]
        port = machine.udp.get(addr[1])
        if port is not None and machine.up:
            port.receive(packet, (self._machine.ip, self._port))

    def receive(self, packet: bytes, sender: tuple[str, int]) -> None:
        """Queue a datagram for the process, or drop it if the receive buffer is full."""
        size = len(packet) + PACKET_BYTES
        if self._buffered_bytes + size > BUFFER_BYTES:
            return
        self._buffered_bytes += size
        self._reactor.call_soon(self._deliver, packet, sender)

    def _deliver(self, packet: bytes, sender: tuple[str, int]) -> None:
        self._buffered_bytes -= len(packet) + PACKET_BYTES
        if self._machine.udp.get(self._port) is self:
            self._machine.charge_message_cpu()
            self._protocol.datagramReceived(packet, sender)

    def connect(self, host: str, port: int) -> None:
        raise NotImplementedError("A simulated UDP port cannot be connected.")

    def setBroadcastAllowed(self, enabled: bool) -> None:
        """Do nothing, because nodes do not broadcast."""

    def getBroadcastAllowed(self) -> bool:
        return False
