"""Simulated TCP endpoints, which act as Twisted transports.

- A segment for an unknown connection gets a reset. A powered-off machine sends nothing, which
  leaves the peer half-open.
- A paused process's OS still accepts connections and buffers data. As on Linux, the resumed process
  reads all data before it sees a FIN or reset.
- Close, half-close, abort and producers behave as in `twisted.internet.tcp`.
"""

from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionAborted, ConnectionDone, ConnectionLost
from twisted.internet.interfaces import (
    IConsumer,
    IHalfCloseableProtocol,
    IPushProducer,
    ITCPTransport,
)
from twisted.python.failure import Failure
from zope.interface import implementer

from sim.world.message_text import describe_segment
from sim.world.network import Machine, SocketOwner
from sim.world.tcp_pipe import FIN, RESET, WINDOW_BYTES, Pipe

READ_BYTES = 64 * 1024
"""Maximum bytes per `dataReceived` call, as in Twisted."""


@implementer(ITCPTransport, IConsumer, IPushProducer)
class TcpEndpoint:
    """One end of a simulated TCP connection."""

    peer: TcpEndpoint
    """The remote endpoint, set by `join()`."""
    outbound: Pipe
    """The outgoing byte stream."""

    def __init__(
        self, reactor: SocketOwner, local_address: IPv4Address, peer_address: IPv4Address
    ) -> None:
        self.reactor = reactor
        self.machine: Machine = reactor.machine
        self.network = self.machine.network
        self.peer_machine = self.network.machines[peer_address.host]
        self._local_address = local_address
        self._peer_address = peer_address
        self.protocol: Any = None
        self.connector: Any = None
        self.connected = False
        self.is_server = False
        self.is_in_backlog = False
        """True while the connection is in the accept queue."""
        self._was_reset = False
        """True if the queued `FIN` actually represents a reset."""
        self._has_read_fin = False
        """True once the protocol has read the `FIN`."""
        self.disconnecting = False
        self.unread_bytes = 0
        """Bytes in the receive buffer."""
        self._inbox: list[Any] = []
        self._reading = True
        self._closing_soon = False
        self._write_closed = False
        self._is_producer_paused = False
        self._producer: Any = None

    # Connection lifecycle.

    def attach_peer(self, peer: TcpEndpoint) -> None:
        self.peer = peer
        self.outbound = Pipe(self.network, self, peer)

    def open(self, protocol: Any) -> None:
        self.connected = True
        self.is_in_backlog = False
        self.protocol = protocol
        self.machine.endpoints[self] = None
        protocol.makeConnection(self)
        if self._inbox:
            self.reactor.call_soon(self._read)

    def discard(self) -> None:
        """Discard the endpoint of a dead process without notifying its protocol."""
        self.connected = self.is_in_backlog = False
        self._detach()

    def _detach(self) -> None:
        """Drop the unread data and remove this end from its machine."""
        self.machine.endpoints.pop(self, None)
        self._inbox.clear()
        self.unread_bytes = 0
        self.peer.outbound.reopen_window()

    def fail_connection(self, error: Exception) -> None:
        """Fail the connection, notifying the protocol in the next reactor iteration."""
        if self.is_in_backlog:
            self._was_reset = True
            self._inbox.append(FIN)
        elif self.connected:
            self.reactor.call_soon(self._notify_lost, error)

    def _notify_lost(self, error: Exception) -> None:
        if not self.connected:
            return
        self.connected = False
        self._detach()
        reason = Failure(error)
        producer, self._producer = self._producer, None
        if producer is not None:
            producer.stopProducing()
        if self.network.trace.on:
            local = self._local_address
            peer = self._peer_address
            message = f"tcp {local.host}:{local.port}-{peer.host}:{peer.port} is over for this side"
            self.network.trace.add(self.machine.name, f"{message}: {type(error).__name__}")
        # Twisted also informs the protocol first, and then the connector.
        connector = self.connector
        self.protocol.connectionLost(reason)
        if connector is not None:
            connector.connectionLost(reason)

    def failIfNotConnected(self, error: Exception) -> None:
        """Fail the attempt to connect, because it timed out or was cancelled."""
        connector, self.connector = self.connector, None
        if connector is not None and not self.connected:
            connector.connectionFailed(Failure(error))

    # Receiving.

    def receive_window(self) -> int:
        """Return the receive window in bytes; effectively unlimited while the process is
        reading."""
        if self.is_in_backlog or (self.connected and (self.machine.paused or not self._reading)):
            return WINDOW_BYTES - self.unread_bytes
        return WINDOW_BYTES * WINDOW_BYTES

    def receive_segment(self, data: bytes) -> None:
        """Receive a segment."""
        self.unread_bytes += len(data)
        self._enqueue(data)

    def receive_flag(self, flag: object) -> None:
        """Receive the end of the stream (`FIN`) or a reset (`RESET`)."""
        if flag is RESET and self.connected and not self._reading:
            # The protocol has paused reading. It learns of the reset at once and loses the unread
            # bytes.
            self._inbox.clear()
            self.fail_connection(ConnectionLost())
        else:
            self._was_reset = self._was_reset or flag is RESET
            self._enqueue(FIN)

    def _enqueue(self, segment: Any) -> None:
        if not self.connected and (not self.is_in_backlog or self.reactor.dead):
            # The connection no longer exists. A FIN needs no reset.
            if segment is not FIN:
                self._send_reset()
            return
        if self.network.trace.on and isinstance(segment, bytes):
            message = f"tcp < {self.peer_machine.name} {describe_segment(segment)}"
            self.network.trace.add(self.machine.name, message)
        self._inbox.append(segment)
        if self.connected and self._reading and len(self._inbox) == 1:
            self.reactor.call_soon(self._read)

    def _send_reset(self) -> None:
        """Send a reset for a connection that no longer exists on this machine."""
        if self.machine.up:
            self.outbound.drop()
            self.outbound.send_flag(RESET)

    def _read(self) -> None:
        has_delivered = False
        while self._inbox and self._reading and self.connected:
            segment = self._inbox[0]
            if has_delivered and segment is FIN:
                # A real reactor sees EOF only in its next poll, after the calls that the data
                # triggered.
                self.reactor.call_soon(self._read)
                return
            if segment is FIN:
                self._inbox.pop(0)
                self._handle_peer_close()
                continue
            if len(segment) > READ_BYTES:
                # A memoryview avoids repeatedly copying the remainder.
                view = memoryview(segment)
                self._inbox[0] = view[READ_BYTES:]
                segment = view[:READ_BYTES]
            else:
                self._inbox.pop(0)
            self.unread_bytes -= len(segment)
            self._send_window_update()
            has_delivered = True
            self.machine.charge_message_cpu()
            self.protocol.dataReceived(bytes(segment))

    def _handle_peer_close(self) -> None:
        self._has_read_fin = True
        half_closeable = IHalfCloseableProtocol(self.protocol, None)
        if self._was_reset:
            self._notify_lost(ConnectionLost())
        elif half_closeable is not None and not self._write_closed:
            half_closeable.readConnectionLost()
        else:
            self._notify_lost(ConnectionDone())

    def _send_window_update(self) -> None:
        """Send a window update to a blocked sender."""
        peer = self.peer
        peer.outbound.reopen_window()
        if peer._is_producer_paused and self.unread_bytes < WINDOW_BYTES // 2:
            delay_s = self.network.delay(self.network.path(self.machine.ip, peer.machine.ip))
            self.network.call_later(delay_s, peer.handle_window_update)

    def pauseProducing(self) -> None:
        self._reading = False

    def resumeProducing(self) -> None:
        if self.connected and not self._reading:
            self._reading = True
            if self._inbox:
                self.reactor.call_soon(self._read)

    def stopProducing(self) -> None:
        self.loseConnection()

    def getHandle(self) -> TcpEndpoint:
        """Return this endpoint, which also emulates the socket."""
        return self

    def recv(self, size: int, flags: int) -> bytes:
        """Emulate `recv` with `MSG_PEEK`. Return b"" at EOF."""
        if not self._inbox:
            if self.connected and self._has_read_fin:
                return b""
            raise BlockingIOError if self.connected else ConnectionResetError
        return b"" if self._inbox[0] is FIN else bytes(self._inbox[0][:size])

    def setsockopt(self, level: int, option: int, value: int) -> None:
        """Ignore socket options: the simulated TCP has no delayed ACKs."""

    # Sending.

    def write(self, data: bytes) -> None:
        assert isinstance(data, bytes | bytearray | memoryview), type(data)
        if not data or not self.connected or self._write_closed or self.reactor.dead:
            return
        self.machine.charge_message_cpu()
        self.outbound.write(bytes(data))
        if (
            self._producer is not None
            and not self._is_producer_paused
            and self._bytes_in_flight() > WINDOW_BYTES
        ):
            self._is_producer_paused = True
            self._producer.pauseProducing()

    def writeSequence(self, iovec: Any) -> None:
        self.write(b"".join(iovec))

    def _bytes_in_flight(self) -> int:
        """Return how many bytes are sent and not read yet."""
        queued_bytes = sum(
            sum(map(len, segment))
            for _, segment in self.outbound.queue
            if isinstance(segment, list)
        )
        return queued_bytes + self.peer.unread_bytes

    def handle_window_update(self) -> None:
        """Resume the producer after a window update."""
        if self._is_producer_paused and self.connected:
            self.reactor.call_soon(self._resume_producer)

    def _resume_producer(self) -> None:
        if self._is_producer_paused and self.connected and self._producer is not None:
            self._is_producer_paused = False
            self._producer.resumeProducing()

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        assert streaming, "only push producers are supported"
        if self._producer is not None:
            raise RuntimeError("Another producer is registered.")
        if not self.connected:
            producer.stopProducing()
            return
        self._producer = producer
        self._is_producer_paused = False

    def unregisterProducer(self) -> None:
        self._producer = None
        self._is_producer_paused = False
        if self.disconnecting:
            self._close_soon()

    def loseConnection(self) -> None:
        if self.connected and not self.disconnecting:
            self.disconnecting = True
            if self._producer is None:
                self._close_soon()

    def _close_soon(self) -> None:
        if not self._closing_soon:
            self._closing_soon = True
            self.reactor.call_soon(self._close)

    def _close(self) -> None:
        if self.connected:
            if not self._write_closed:
                self.outbound.send_flag(FIN)
            self._notify_lost(ConnectionDone())

    def loseWriteConnection(self) -> None:
        if self.connected and not self._write_closed:
            self._write_closed = True
            self.outbound.send_flag(FIN)
            half_closeable = IHalfCloseableProtocol(self.protocol, None)
            if half_closeable is not None:
                self.reactor.call_soon(half_closeable.writeConnectionLost)

    def abortConnection(self) -> None:
        if self.connected and not self.reactor.dead:
            self.disconnecting = True
            self.outbound.abandon()
            self.outbound.send_flag(RESET)
            self.fail_connection(ConnectionAborted())

    # Addresses and options.

    def getHost(self) -> IPv4Address:
        return self._local_address

    def getPeer(self) -> IPv4Address:
        return self._peer_address

    def setTcpNoDelay(self, enabled: bool) -> None:
        """Do nothing: Nagle's algorithm is not simulated."""

    def getTcpNoDelay(self) -> bool:
        return True

    def setTcpKeepAlive(self, enabled: bool) -> None:
        """Do nothing, because the simulated kernel does not probe idle connections."""

    def getTcpKeepAlive(self) -> bool:
        return False
