"""Simulated TCP endpoints, which act as Twisted transports.

- A segment for an unknown connection gets a reset. A powered-off machine sends nothing, which
  leaves the peer half-open.
- A paused process's OS still accepts connections and buffers data. As on Linux, the resumed process
  reads all data before it sees a FIN or reset.
- Close, half-close, abort and producers behave as in `twisted.internet.tcp`.
"""

from __future__ import annotations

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

from dynamo.sim.world.message_text import stream_text
from dynamo.sim.world.network import Machine, SocketOwner
from dynamo.sim.world.tcp_pipe import FIN, RESET, WINDOW_BYTES, Pipe

READ_BYTES = 64 * 1024
"""Maximum bytes per `dataReceived` call, as in Twisted."""


@implementer(ITCPTransport, IConsumer, IPushProducer)
class TcpEndpoint:
    """One end of a simulated TCP connection."""

    far: TcpEndpoint
    """The remote endpoint, set by `join()`."""
    out: Pipe
    """The outgoing byte stream."""

    def __init__(
        self, reactor: SocketOwner, local_address: IPv4Address, peer_address: IPv4Address
    ) -> None:
        self.reactor = reactor
        self.machine: Machine = reactor.machine
        self.network = self.machine.network
        self.far_machine = self.network.machines[peer_address.host]
        self._here = local_address
        self._there = peer_address
        self.protocol: Any = None
        self.connector: Any = None
        self.connected = False
        self.is_server = False
        self.accepted = False
        """True while the connection is in the accept queue."""
        self._was_reset = False
        """True if the queued `FIN` actually represents a reset."""
        self._was_ended = False
        """True once the protocol has read the `FIN`."""
        self.disconnecting = False
        self.unread = 0
        """Bytes in the receive buffer."""
        self._inbox: list[Any] = []
        self._reading = True
        self._closing_soon = False
        self._write_closed = False
        self._told_full = False
        self._producer: Any = None

    # Connection lifecycle.

    def join(self, peer: TcpEndpoint) -> None:
        self.far = peer
        self.out = Pipe(self.network, self, peer)

    def open(self, protocol: Any) -> None:
        self.connected = True
        self.accepted = False
        self.protocol = protocol
        self.machine.ends[self] = None
        protocol.makeConnection(self)
        if self._inbox:
            self.reactor.soon(self._read)

    def vanish(self) -> None:
        """Discard the endpoint of a dead process without notifying its protocol."""
        self.connected = self.accepted = False
        self._forget()

    def _forget(self) -> None:
        """Drop the unread data and remove this end from its machine."""
        self.machine.ends.pop(self, None)
        self._inbox.clear()
        self.unread = 0
        self.far.out.widen()

    def lost(self, error: Exception) -> None:
        """Fail the connection, notifying the protocol in the next reactor iteration."""
        if self.accepted:
            self._was_reset = True
            self._inbox.append(FIN)
        elif self.connected:
            self.reactor.soon(self._lose, error)

    def _lose(self, error: Exception) -> None:
        if not self.connected:
            return
        self.connected = False
        self._forget()
        reason = Failure(error)
        producer, self._producer = self._producer, None
        if producer is not None:
            producer.stopProducing()
        if self.network.trace.on:
            local = self._here
            peer = self._there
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

    def room(self) -> int:
        """Return the receive window in bytes; effectively unlimited while the process is
        reading."""
        if self.accepted or (self.connected and (self.machine.paused or not self._reading)):
            return WINDOW_BYTES - self.unread
        return WINDOW_BYTES * WINDOW_BYTES

    def arrived(self, data: bytes) -> None:
        """Receive a segment."""
        self.unread += len(data)
        self._take(data)

    def marked(self, flag: object) -> None:
        """Receive the end of the stream (`FIN`) or a reset (`RESET`)."""
        if flag is RESET and self.connected and not self._reading:
            # The protocol has paused reading. It learns of the reset at once and loses the unread
            # bytes.
            self._inbox.clear()
            self.lost(ConnectionLost())
        else:
            self._was_reset = self._was_reset or flag is RESET
            self._take(FIN)

    def _take(self, segment: Any) -> None:
        if not self.connected and (not self.accepted or self.reactor.dead):
            # The connection no longer exists. A FIN needs no reset.
            if segment is not FIN:
                self._refuse()
            return
        if self.network.trace.on and isinstance(segment, bytes):
            message = f"tcp < {self.far_machine.name} {stream_text(segment)}"
            self.network.trace.add(self.machine.name, message)
        self._inbox.append(segment)
        if self.connected and self._reading and len(self._inbox) == 1:
            self.reactor.soon(self._read)

    def _refuse(self) -> None:
        """Send a reset for a connection that no longer exists on this machine."""
        if self.machine.up:
            self.out.drop()
            self.out.send(RESET)

    def _read(self) -> None:
        has_delivered = False
        while self._inbox and self._reading and self.connected:
            segment = self._inbox[0]
            if has_delivered and segment is FIN:
                # A real reactor sees EOF only in its next poll, after the calls that the data
                # triggered.
                self.reactor.soon(self._read)
                return
            if segment is FIN:
                self._inbox.pop(0)
                self._far_closed()
                continue
            if len(segment) > READ_BYTES:
                # A memoryview avoids repeatedly copying the remainder.
                view = memoryview(segment)
                self._inbox[0] = view[READ_BYTES:]
                segment = view[:READ_BYTES]
            else:
                self._inbox.pop(0)
            self.unread -= len(segment)
            self._send_window_update()
            has_delivered = True
            self.machine.charge_message()
            self.protocol.dataReceived(bytes(segment))

    def _far_closed(self) -> None:
        self._was_ended = True
        half_closeable = IHalfCloseableProtocol(self.protocol, None)
        if self._was_reset:
            self._lose(ConnectionLost())
        elif half_closeable is not None and not self._write_closed:
            half_closeable.readConnectionLost()
        else:
            self._lose(ConnectionDone())

    def _send_window_update(self) -> None:
        """Send a window update to a blocked sender."""
        peer = self.far
        peer.out.widen()
        if peer._told_full and self.unread < WINDOW_BYTES // 2:
            delay_s = self.network.delay(self.network.path(self.machine.ip, peer.machine.ip))
            self.network.later(delay_s, peer.has_room)

    def pauseProducing(self) -> None:
        self._reading = False

    def resumeProducing(self) -> None:
        if self.connected and not self._reading:
            self._reading = True
            if self._inbox:
                self.reactor.soon(self._read)

    def stopProducing(self) -> None:
        self.loseConnection()

    def getHandle(self) -> TcpEndpoint:
        """Return this endpoint, which also emulates the socket."""
        return self

    def recv(self, size: int, flags: int) -> bytes:
        """Emulate `recv` with `MSG_PEEK`. Return b"" at EOF."""
        if not self._inbox:
            if self.connected and self._was_ended:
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
        self.machine.charge_message()
        self.out.write(bytes(data))
        if (
            self._producer is not None
            and not self._told_full
            and self._bytes_in_flight() > WINDOW_BYTES
        ):
            self._told_full = True
            self._producer.pauseProducing()

    def writeSequence(self, iovec: Any) -> None:
        self.write(b"".join(iovec))

    def _bytes_in_flight(self) -> int:
        """Return how many bytes are sent and not read yet."""
        queued_bytes = sum(
            sum(map(len, segment)) for _, segment in self.out.queue if isinstance(segment, list)
        )
        return queued_bytes + self.far.unread

    def has_room(self) -> None:
        """Resume the producer after a window update."""
        if self._told_full and self.connected:
            self.reactor.soon(self._resume_producer)

    def _resume_producer(self) -> None:
        if self._told_full and self.connected and self._producer is not None:
            self._told_full = False
            self._producer.resumeProducing()

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        assert streaming, "only push producers are supported"
        if self._producer is not None:
            raise RuntimeError("Another producer is registered.")
        if not self.connected:
            producer.stopProducing()
            return
        self._producer = producer
        self._told_full = False

    def unregisterProducer(self) -> None:
        self._producer = None
        self._told_full = False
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
            self.reactor.soon(self._close)

    def _close(self) -> None:
        if self.connected:
            if not self._write_closed:
                self.out.send(FIN)
            self._lose(ConnectionDone())

    def loseWriteConnection(self) -> None:
        if self.connected and not self._write_closed:
            self._write_closed = True
            self.out.send(FIN)
            half_closeable = IHalfCloseableProtocol(self.protocol, None)
            if half_closeable is not None:
                self.reactor.soon(half_closeable.writeConnectionLost)

    def abortConnection(self) -> None:
        if self.connected and not self.reactor.dead:
            self.disconnecting = True
            self.out.abandon()
            self.out.send(RESET)
            self.lost(ConnectionAborted())

    # Addresses and options.

    def getHost(self) -> IPv4Address:
        return self._here

    def getPeer(self) -> IPv4Address:
        return self._there

    def setTcpNoDelay(self, enabled: bool) -> None:
        """Do nothing: Nagle's algorithm is not simulated."""

    def getTcpNoDelay(self) -> bool:
        return True

    def setTcpKeepAlive(self, enabled: bool) -> None:
        """Do nothing, because the simulated kernel does not probe idle connections."""

    def getTcpKeepAlive(self) -> bool:
        return False
