"""The sending half of an HTTP connection, with backpressure and disconnect detection."""

import fcntl
import select
import socket
import struct
import sys
import termios
from contextlib import suppress
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IAddress, IPushProducer
from twisted.internet.protocol import Protocol
from twisted.internet.tcp import Connection
from twisted.python.failure import Failure
from zope.interface import implementer

from dynamo.http.port import Port
from dynamo.http.tls import TlsTransport, unwrap_tls
from dynamo.runtime.direct_write import DirectSocketWriter

TRANSFER_BYTES = 1024 * 1024
"""Maximum bytes per system call when sending, or when receiving a large body."""

READ_BYTES = 16 * 1024
"""Default socket read size."""

PEER_READ_BYTES = 64 * 1024

UNSENT_BYTES = 128 * 1024
"""Limit on unsent bytes in a socket's kernel buffer. The default is several megabytes."""

AHEAD_BYTES = 16 * 1024
"""With this many unread bytes in the socket, the server is the bottleneck, not the client."""

FRESH_S = 0.5
"""The age at which a read makes the node probe a half-closed connection."""

RETRANSMITTED_S = 0.2
"""TCP's shortest retransmission timeout. An older request may have a FIN waiting for its ACK."""

TCP_NOTSENT_LOWAT = getattr(socket, "TCP_NOTSENT_LOWAT", 25)
"""The socket option's number on Linux, for builds of Python that lack the name."""

TCP_ESTABLISHED = 1

_LAST_DATA_SENT = struct.Struct("44xI")
"""The field `tcpi_last_data_sent` of Linux's `tcp_info`, an age in milliseconds."""


def has_ended(sock: socket.socket) -> bool:
    """Return True if either side has closed a TCP connection, even with unread data. Linux only."""
    if sys.platform != "linux":
        return False
    return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] != TCP_ESTABLISHED


def close_now(tcp: Connection) -> None:
    """Close a TCP connection synchronously.

    `loseConnection` is deferred, so a burst of new clients could exhaust the file descriptors.

    A new socket may reuse the descriptor in the same reactor iteration, and receive a stale event.
    A stale read event is harmless, but a hang-up is not, so a socket that is already disconnecting
    is closed in the next iteration.
    """
    if tcp.disconnecting:
        tcp.abortConnection()
        return
    tcp.stopReading()
    tcp.stopWriting()
    tcp.connectionLost(Failure(ConnectionDone()))


@implementer(IPushProducer)
class ResponseChannel(Protocol):
    """An HTTP connection that writes directly to its socket, and tracks client backpressure."""

    site: Port

    def __init__(self, port: Port) -> None:
        self.site = port
        self.persistent = True
        """True if another request may follow on this connection."""
        self.guest = False
        """True if the connection is over the limit, and serves only health checks."""
        self.blocked = False
        self.unsent = 0
        """Bytes of the last write that did not fit into the socket buffer."""
        self._write_waiter: Deferred[None] | None = None
        self._tcp: Connection | None = None
        """The underlying TCP connection. None in tests without a socket."""
        self.writer: DirectSocketWriter | None = None
        """Writes to the TCP connection. None with TLS."""
        self.earliest_sent_at = 0.0
        """The earliest time at which the current request can have been sent."""
        self._is_first_byte_sent = False
        self._end_of_input = False

    def connectionMade(self) -> None:
        self.earliest_sent_at = self.site.pauses.earliest_arrival_time()
        transport: Any = self.transport
        tcp = unwrap_tls(transport)
        if isinstance(tcp, Connection):
            self._tcp = tcp
            tcp.setTcpNoDelay(True)
            tcp.SEND_LIMIT = TRANSFER_BYTES
            tcp.bufferSize = self.read_bytes
            if sys.platform == "linux":
                tcp.socket.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES)
        self._peer: IAddress = transport.getPeer()
        self._host: IAddress = transport.getHost()
        self._is_secure = isinstance(transport, TlsTransport)
        if self._tcp is transport:
            self.writer = DirectSocketWriter(tcp)
        else:
            transport.registerProducer(self, True)

    def getPeer(self) -> IAddress:
        return self._peer

    def getHost(self) -> IAddress:
        return self._host

    def isSecure(self) -> bool:
        return self._is_secure

    @property
    def tls_version(self) -> str | None:
        return self.transport.version if isinstance(self.transport, TlsTransport) else None

    @property
    def read_bytes(self) -> int:
        """The default socket read size for this port."""
        return PEER_READ_BYTES if self.site.for_peers else READ_BYTES

    def set_read_size(self, size: int) -> None:
        """Set the socket read size. Large reads are faster; small ones bound memory and CPU
        time."""
        if self._tcp is not None:
            self._tcp.bufferSize = min(size, TRANSFER_BYTES)

    def send(self, data: bytes) -> None:
        # After a pause of this process, the next request may have waited as long as the pause took.
        self.earliest_sent_at = self.site.pauses.earliest_arrival_time()
        if self._is_first_byte_sent and data:
            self._is_first_byte_sent = False
            data = data[1:]
        if self.writer is None:
            self.unsent = len(data)
            transport: Any = self.transport
            transport.write(data)
        elif unsent := self.writer.write(data, self.resumeProducing):
            # Pause now: Twisted's 64 KiB threshold is too high for ten thousand connections.
            self.unsent = unsent
            if not self.blocked:
                self.pauseProducing()

    def send_first_byte(self) -> None:
        """Send the "H" of the status line ahead of the response, to test for a reader.

        A close and a half-close look alike, but only a closed socket responds to data with a reset.
        """
        if self._tcp is not None and not self._is_first_byte_sent:
            earliest_sent_at = self.earliest_sent_at
            self.send(b"H")
            self.earliest_sent_at = earliest_sent_at
            self._is_first_byte_sent = True

    def is_reset(self) -> bool:
        """Return True if the client has reset the connection. After EOF, the reactor misses it."""
        try:
            if self._tcp is not None:
                self._tcp.socket.getpeername()
        except OSError:
            return True
        return False

    def set_tcp_user_timeout(self, seconds: float) -> None:
        """Set TCP_USER_TIMEOUT. By default, Linux retransmits for about 15 minutes."""
        if self._tcp is not None and sys.platform == "linux":
            option = socket.TCP_USER_TIMEOUT
            timeout_ms = int(seconds * 1000)
            self._tcp.socket.setsockopt(socket.IPPROTO_TCP, option, timeout_ms)

    def abort(self) -> None:
        """Reset the connection, discarding unsent data."""
        transport: Any = self.transport
        transport.unregisterProducer()
        transport.abortConnection()

    def send_quick_ack(self) -> None:
        """Send an immediate TCP ACK for a possibly stale request.

        Linux delays ACKs by 40 ms. If the network delayed a request until after its client
        disconnected, the disconnect is seen only after this ACK.
        """
        if sys.platform != "linux":
            return
        sock = self.find_socket()
        if sock is not None:
            with suppress(OSError):
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)

    def can_write_directly(self) -> bool:
        """Return True if the caller may bypass this channel and write directly to the socket."""
        return self.writer is not None and self.writer.is_drained and not self._is_first_byte_sent

    def find_socket(self) -> Any:
        """Return the socket, or None in tests without one."""
        get_handle = getattr(unwrap_tls(self.transport), "getHandle", None)
        return None if get_handle is None else get_handle()

    def _end_input(self) -> None:
        """Record a FIN or a TLS close_notify, which some clients send without a FIN."""
        self._end_of_input = True
        if self._is_secure and self._tcp is not None and not self.site.for_peers:
            # A process that runs a forwarded request sees only the socket.
            with suppress(OSError):
                self._tcp.socket.shutdown(socket.SHUT_RD)

    def has_client_left(self) -> bool:
        """Return True if the client has disconnected.

        After a process or network stall, the socket may hold both the request and the FIN. The
        reactor delivers the request first, so peek at the socket. A half-close also counts.
        """
        sock = self.find_socket()
        if sock is None:
            return False
        if self._end_of_input:
            return True
        try:
            if (self._is_secure or self._tcp is not None) and sys.platform == "linux":
                # Peeking would find an unread body or the TLS close_notify instead of EOF.
                return has_ended(sock)
            return not sock.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return False
        except OSError:
            return True

    def is_client_ahead(self) -> bool:
        """Return True if the socket is ready, but the reactor has not serviced it yet."""
        sock = self.find_socket()
        if sock is None or sock.fileno() < 0:
            return False
        if self.blocked:
            poll = select.poll()
            poll.register(sock, select.POLLOUT)
            return [events for _, events in poll.poll(0)] == [select.POLLOUT]
        unread_count = fcntl.ioctl(sock, termios.FIONREAD, bytes(4))
        return int.from_bytes(unread_count, sys.byteorder) >= AHEAD_BYTES

    def find_last_send_time(self) -> float:
        """Return when the operating system last sent data to the client, or 0 if unknown.

        On a slow line, data flows for many seconds before the socket becomes writable again.
        """
        if self._tcp is None or not self._tcp.connected or sys.platform != "linux":
            return 0.0
        sock = self._tcp.socket
        tcp_info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_DATA_SENT.size)
        age_ms: int = _LAST_DATA_SENT.unpack(tcp_info)[0]
        return self.site.reactor.seconds() - age_ms / 1000

    def when_writable(self) -> Deferred[None]:
        """Return a Deferred that fires when writing may resume, or is cancelled on disconnect."""
        if self._write_waiter is None:
            self._write_waiter = Deferred(self._clear_write_waiter)
        return self._write_waiter

    def pauseProducing(self) -> None:
        self.blocked = True
        self.on_blocked_changed()

    def resumeProducing(self) -> None:
        self.blocked = False
        self.unsent = 0
        self.on_blocked_changed()
        waiter, self._write_waiter = self._write_waiter, None
        if waiter is not None:
            waiter.callback(None)

    def stopProducing(self) -> None:
        """Do nothing, because `connectionLost` follows."""

    def on_blocked_changed(self) -> None:
        """Hook for subclasses, called when `blocked` changes."""

    def cancel_write_waiter(self) -> None:
        """Cancel any pending `when_writable` after a disconnect."""
        waiter, self._write_waiter = self._write_waiter, None
        if waiter is not None:
            waiter.cancel()

    def _clear_write_waiter(self, _: Deferred[None]) -> None:
        self._write_waiter = None
