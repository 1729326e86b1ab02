"""The sending half of a connection. It notices clients that do not read their responses."""

from __future__ import annotations

import fcntl
import select
import socket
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
from dynamo.http.tls import TlsTransport, tcp_below
from dynamo.runtime.direct_write import DirectWriter

TRANSFER_BYTES = 1024 * 1024
"""Bytes that one system call may send, or receive of a large body."""

READ_BYTES = 16 * 1024
"""Bytes that one system call may receive otherwise."""

PEER_READ_BYTES = 64 * 1024
"""The same for requests of peers."""

UNSENT_BYTES = 128 * 1024
"""Unsent bytes that the kernel may hold for one client. By default it holds several megabytes."""

AHEAD_BYTES = 16 * 1024
"""Unread bytes in the kernel that show a client to be faster than this node."""

FRESH_S = 0.5
"""A request younger than this still has a client, because no client gives up so soon."""

TCP_NOTSENT_LOWAT = getattr(socket, "TCP_NOTSENT_LOWAT", 25)
"""The socket option's number on Linux, for builds of Python that lack the name."""

TCP_ESTABLISHED = 1
"""State of a TCP connection on Linux that neither side has closed."""


def has_ended(handle: socket.socket) -> bool:
    """Return True if either side has closed a TCP connection, even behind unread bytes. This needs
    Linux."""
    if sys.platform != "linux":
        return False
    return handle.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] != TCP_ESTABLISHED


def close_now(tcp: Connection) -> None:
    """Close a TCP connection in this turn of the reactor.

    `loseConnection` would close it in a later turn. By then a hundred new clients may have come,
    and the process would have no file descriptors left.

    A new socket may get the descriptor in this turn, and with it an event that was meant for this
    one. An event of a socket that is being read does no harm. That of a socket that is only waiting
    to close can be a bare hang-up, so such a socket goes in the next turn.
    """
    if tcp.disconnecting:
        tcp.abortConnection()
        return
    tcp.stopReading()
    tcp.stopWriting()
    tcp.connectionLost(Failure(ConnectionDone()))


@implementer(IPushProducer)
class ResponseChannel(Protocol):
    """A connection that writes without delay, and is `blocked` while the client does not read."""

    site: Port

    def __init__(self, port: Port) -> None:
        self.site = port
        self.persistent = True
        """True if another request may follow on this connection."""
        self.guest = False
        """True if the connection is one too many, and may only ask for the node's health."""
        self.blocked = False
        self.unsent = 0
        """Bytes of the last write that the kernel did not take."""
        self._unblocked: Deferred[None] | None = None
        self._tcp: Connection | None = None
        """The TCP connection, which may be inside TLS. None in tests without a socket."""
        self._writer: DirectWriter | None = None
        """Writes to the TCP connection. None with TLS."""
        self.silent_at = 0.0
        """A time before which the current request cannot have been sent."""

    def connectionMade(self) -> None:
        self.silent_at = self.site.pauses.oldest_arrival()
        transport: Any = self.transport
        tcp = tcp_below(transport)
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
            self._writer = DirectWriter(tcp)
        else:
            transport.registerProducer(self, True)

    def getPeer(self) -> IAddress:
        """Return the address of the client."""
        return self._peer

    def getHost(self) -> IAddress:
        """Return the address to which the client has connected."""
        return self._host

    def isSecure(self) -> bool:
        """Return True if the connection uses TLS."""
        return self._is_secure

    @property
    def read_bytes(self) -> int:
        """Return how many bytes of a small request one system call may receive."""
        return PEER_READ_BYTES if self.site.for_peers else READ_BYTES

    def read_at_once(self, size: int) -> None:
        """Set how many bytes are received at once.

        A large body is faster in large pieces. Small pieces are better for bytes that have to be
        kept in memory or take long to decode.
        """
        if self._tcp is not None:
            self._tcp.bufferSize = min(size, TRANSFER_BYTES)

    def send(self, data: bytes) -> None:
        """Write bytes to the client, at once if possible."""
        # After a pause of this process, the next request may have waited as long as the pause took.
        self.silent_at = self.site.pauses.oldest_arrival()
        if self._writer is None:
            self.unsent = len(data)
            transport: Any = self.transport
            transport.write(data)
        elif unsent := self._writer.write(data, self.resumeProducing):
            # Twisted would pause a producer from 64 KiB on, too much for ten thousand connections.
            self.unsent = unsent
            if not self.blocked:
                self.pauseProducing()

    def expect_acknowledgements(self, seconds: float) -> None:
        """Let the kernel break the connection if it acknowledges no bytes for so many seconds.

        By default Linux goes on trying for a quarter of an hour.
        """
        if self._tcp is not None and sys.platform == "linux":
            number, value = socket.TCP_USER_TIMEOUT, int(seconds * 1000)
            self._tcp.socket.setsockopt(socket.IPPROTO_TCP, number, value)

    def stays_open(self) -> bool:
        """Return True if another request may follow on this connection."""
        return self.persistent

    def abort(self) -> None:
        """Break off the connection without sending the rest."""
        transport: Any = self.transport
        transport.unregisterProducer()
        transport.abortConnection()

    def loseConnection(self) -> None:
        """Close the connection after everything that was written has been sent."""
        transport: Any = self.transport
        transport.loseConnection()

    def close_now(self) -> None:
        """Close an unused connection in this turn of the reactor."""
        if self._tcp is None:
            self.loseConnection()
        else:
            close_now(self._tcp)

    def acknowledge_old_request(self) -> None:
        """Acknowledge the packets of a request that may be old, at once.

        Linux delays this by 40 ms. If the network held back a request until its client had gone,
        the end of the connection comes only after this acknowledgement.
        """
        if sys.platform != "linux":
            return
        handle = self.find_socket()
        if handle is not None:
            with suppress(OSError):
                handle.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)

    def takes_direct_writes(self) -> bool:
        """Return True if bytes may be written to the socket now, past this object."""
        return self._writer is not None and self._writer.is_drained

    def find_socket(self) -> Any:
        """Return the socket, or None if a test has none."""
        handle = getattr(tcp_below(self.transport), "getHandle", None)
        return None if handle is None else handle()

    def has_client_left(self, age: float = FRESH_S) -> bool:
        """Return True if the client has closed the connection behind an old request.

        A request is old if it may have been sent `age` seconds ago.

        If this process or the network was paused, the kernel may hold the request and the end of
        the connection together. The reactor delivers the request first, so this looks ahead into
        the kernel's buffer. A client that closes only its sending side also counts as gone.
        """
        if self.site.reactor.seconds() - self.silent_at < age:
            return False
        handle = self.find_socket()
        if handle is None:
            return False
        try:
            if self._is_secure and sys.platform == "linux":
                # The client says goodbye in TLS before it closes, so there are bytes to read.
                return has_ended(handle)
            return not handle.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return False
        except OSError:
            return True

    def is_client_ahead(self) -> bool:
        """Return True if the client has done its part, and the reactor has not come to it yet."""
        handle = self.find_socket()
        if handle is None or handle.fileno() < 0:
            return False
        if self.blocked:
            poll = select.poll()
            poll.register(handle, select.POLLOUT)
            return [events for _, events in poll.poll(0)] == [select.POLLOUT]
        unread = fcntl.ioctl(handle, termios.FIONREAD, bytes(4))
        return int.from_bytes(unread, sys.byteorder) >= AHEAD_BYTES

    def when_writable(self) -> Deferred[None]:
        """Return a Deferred that fires when the client has room for more bytes.

        It is cancelled if the client disconnects.
        """
        if self._unblocked is None:
            self._unblocked = Deferred(self._forget)
        return self._unblocked

    def pauseProducing(self) -> None:
        """Stop sending, because the client reads more slowly than this node writes."""
        self.blocked = True
        self.blocked_changed()

    def resumeProducing(self) -> None:
        """Send on, because the client has read what was sent."""
        self.blocked = False
        self.unsent = 0
        self.blocked_changed()
        unblocked, self._unblocked = self._unblocked, None
        if unblocked is not None:
            unblocked.callback(None)

    def stopProducing(self) -> None:
        """Do nothing, because `connectionLost` follows."""

    def blocked_changed(self) -> None:
        """Act on a change of `blocked`. The receiving half of the connection overrides this."""

    def release(self) -> None:
        """Cancel the Deferred of `when_writable`, because the client is gone."""
        unblocked, self._unblocked = self._unblocked, None
        if unblocked is not None:
            unblocked.cancel()

    def _forget(self, _: Deferred[None]) -> None:
        self._unblocked = None
