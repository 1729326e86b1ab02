"""A minimal HTTP agent and connection pool for treq requests to peers.

Twisted's general agent needs three times the CPU for a small request. This one supports only one
request at a time per connection, with a fully buffered response. It never retries, because only the
caller knows whether a request is idempotent.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any

import attrs
from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser
from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.endpoints import HostnameEndpoint, TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.error import ConnectionLost
from twisted.internet.interfaces import (
    IAddress,
    IConsumer,
    IDelayedCall,
    IProtocol,
    IStreamClientEndpoint,
)
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.internet.tcp import Connection
from twisted.python.failure import Failure
from twisted.web.client import URI, ResponseDone
from twisted.web.http_headers import Headers
from twisted.web.iweb import IAgent, IBodyProducer, IResponse
from zope.interface import implementer

from dynamo.errors import PeerProtocolError
from dynamo.http.tls import TlsTransport, unwrap_tls
from dynamo.kernel.peers.authenticator import PeerAuthenticator
from dynamo.runtime.direct_write import DirectSocketWriter
from dynamo.runtime.node_reactor import INodeReactor
from dynamo.runtime.stalls import timed

SCHEME = b"http://"
CONNECT_TIMEOUT_S = 2.0
IDLE_MAX = 64
"""Maximum idle connections per peer. A TLS handshake costs about as much CPU as sending a chunk."""

IDLE_S = 30.0
"""Seconds between checks for idle connections. A connection unused for a whole interval is closed,
which precedes the server's 75 s timeout."""

ANY_MEMBER = "any"
"""The expected certificate name that accepts any member. Real names are hashes, so none equals
it."""

TRANSFER_BYTES = 1024 * 1024
"""Maximum bytes per socket call: one chunk."""

READ_BYTES = 64 * 1024
"""Initial read buffer size. A chunk-sized buffer would make small requests 25% more expensive."""

RESPONSE_BYTES_MAX = 64 * 1024 * 1024
"""Maximum response size. A larger response is a protocol error."""

PEERS_MAX = 4096
"""Maximum number of cached peer addresses."""

DYNAMO_HEADER_PREFIX = b"x-dynamo-"
"""Prefix of the headers of an error response that are passed to treq. `Content-Encoding` must not
reach treq, which would decompress the body without a size limit."""

_DONE = Failure(ResponseDone())


@implementer(IBodyProducer)
class InMemoryBody:
    """An in-memory request body whose buffers are written without being joined."""

    def __init__(self, *pieces: bytes) -> None:
        self.pieces = pieces
        self.length = sum(map(len, pieces))

    def startProducing(self, consumer: IConsumer) -> Deferred[None]:
        for piece in self.pieces:
            consumer.write(piece)
        return succeed(None)

    def pauseProducing(self) -> None:
        """Do nothing: `startProducing` has written the whole body."""

    resumeProducing = stopProducing = pauseProducing


_NO_BODY = InMemoryBody()


@implementer(IResponse)
class PeerResponse:
    """A peer's HTTP response with a fully buffered body."""

    version = (b"HTTP", 1, 1)
    phrase = b""
    request = None
    previousResponse = None

    def __init__(self, code: int, headers: Headers, body: bytes) -> None:
        self.code = code
        self.headers = headers
        self.length = len(body)
        self._body = body

    def deliverBody(self, protocol: IProtocol) -> None:
        protocol.dataReceived(self._body)
        protocol.connectionLost(_DONE)

    def setPreviousResponse(self, response: IResponse) -> None:
        """Do nothing: peers never redirect."""


@attrs.define(eq=False, repr=False)
class _PeerPoolEntry:
    """The endpoint of one peer address and its idle connections."""

    endpoint: IStreamClientEndpoint
    host: bytes
    dial_tls: Callable[[IProtocol], TlsTransport] | None
    """Creates the TLS layer for a new connection. None for plaintext."""
    idle: deque[PeerConnection] = attrs.field(factory=deque)
    """Large requests take and return connections at the left end, and small ones at the right. So
    large requests reuse the connections whose TCP windows have already grown."""
    idle_max: int = IDLE_MAX
    connected_at: float = -inf


class PeerConnection(Protocol):
    """A pooled HTTP connection to a peer, carrying one request at a time."""

    transport: Any

    def __init__(self, peer: _PeerPoolEntry) -> None:
        self._peer = peer
        self._writer: DirectSocketWriter | None = None
        """Writes directly to the socket. None for TLS connections."""
        self._response: Deferred[IResponse] | None = None
        self._fields: dict[bytes, bytes] = {}
        self._body: list[bytes] = []
        # The parser calls the attributes whose names begin with `on_`.
        self.on_header = self._fields.__setitem__
        self.on_body = self._body.append
        self._parser = HttpResponseParser(self)
        self._size = 0
        self._is_complete = False
        self._is_large = False
        self._is_last = False
        """True if the peer will close the connection after this response."""
        self.is_unused = False
        """True if no request has used the connection since the last idle check."""

    def connectionMade(self) -> None:
        if isinstance(self.transport, Connection):
            self._writer = DirectSocketWriter(self.transport)
        self._tcp = unwrap_tls(self.transport)
        # Requests are written whole, so Nagle's algorithm would only add latency.
        self._tcp.setTcpNoDelay(True)
        # Raise Twisted's limit of 128 KiB, so that a chunk needs one system call.
        self._tcp.SEND_LIMIT = TRANSFER_BYTES
        self._tcp.bufferSize = READ_BYTES

    def send(self, request: list[bytes], is_large: bool) -> Deferred[IResponse]:
        """Send an encoded HTTP request. Cancelling the Deferred aborts the connection."""
        self.is_unused = False
        self._is_large = is_large
        self._response = Deferred(self._abort)
        if self._writer is None:
            self.transport.writeSequence(request)
        else:
            self._writer.write_all(request)
        return self._response

    def _abort(self, _: object) -> None:
        self._response = None
        self.transport.abortConnection()

    def close(self) -> None:
        """Close an idle connection."""
        self._peer.idle.remove(self)  # Prevent reuse while the connection is closing.
        self.transport.loseConnection()

    @timed
    def dataReceived(self, data: bytes) -> None:
        if self._response is None:
            if self in self._peer.idle:
                self.close()  # Unsolicited data.
            return
        self._size += len(data)
        if self._size > READ_BYTES // 2:
            self._tcp.bufferSize = TRANSFER_BYTES
        try:
            self._parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade) as error:
            self._abort_with_error(error)
            return
        if self._size > RESPONSE_BYTES_MAX:
            self._abort_with_error(
                PeerProtocolError(self._peer.host.decode(), "sent a response that is too large")
            )
        elif self._is_complete:
            self._finish()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self in self._peer.idle:
            self._peer.idle.remove(self)
        if reason.check(ConnectionLost) or self._response is not None:
            # The peer probably restarted, or closed its other connections too.
            for connection in list(self._peer.idle):
                connection.close()
        self._fail(reason)

    def _abort_with_error(self, error: Exception) -> None:
        self.transport.abortConnection()
        self._fail(Failure(error))

    def _fail(self, reason: Failure) -> None:
        waiter, self._response = self._response, None
        if waiter is not None:
            waiter.errback(reason)

    def _finish(self) -> None:
        code = self._parser.get_status_code()
        headers = Headers()
        if code >= 400:
            for name, value in self._fields.items():
                if name.lower().startswith(DYNAMO_HEADER_PREFIX):
                    headers.addRawHeader(name, value)
        response = PeerResponse(code, headers, b"".join(self._body))
        self._fields.clear()
        self._body.clear()
        waiter, self._response = self._response, None
        idle = self._peer.idle
        self._tcp.bufferSize = READ_BYTES
        if len(idle) < self._peer.idle_max and not self._is_last:
            self._size = 0
            self._is_complete = False
            (idle.appendleft if self._is_large else idle.append)(self)
        else:
            self.transport.loseConnection()
        if waiter is not None:
            waiter.callback(response)

    def on_message_complete(self) -> None:
        self._is_complete = True
        self._is_last = not self._parser.should_keep_alive()


class _ConnectionFactory(Factory):
    """The factory for one connection attempt. Attempts often fail, so they are not logged."""

    noisy = False

    def __init__(self, peer: _PeerPoolEntry) -> None:
        self._dial_tls = peer.dial_tls
        self.connection = PeerConnection(peer)

    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        if self._dial_tls is None:
            return self.connection
        return self._dial_tls(self.connection)


@implementer(IAgent)
class PeerAgent:
    """A node's connection pool for all peers. Requests to a `secured_address` use `tls`."""

    def __init__(self, reactor: INodeReactor, tls: PeerAuthenticator | None = None) -> None:
        self._reactor = reactor
        self._tls = tls
        self._peers: dict[bytes, _PeerPoolEntry] = {}
        self._idle_check: IDelayedCall | None = None

    def request(
        self,
        method: bytes,
        uri: bytes,
        headers: Headers | None = None,
        bodyProducer: Any = None,
    ) -> Deferred[IResponse]:
        """Send a request, with a `InMemoryBody` or None as `bodyProducer`.

        Fails if the connection cannot be opened, or is lost before the response is complete.
        """
        path_start = uri.index(b"/", len(SCHEME))
        peer = self._peers.get(uri[:path_start]) or self._add_peer(uri[:path_start])
        body: InMemoryBody = bodyProducer or _NO_BODY
        head = b"%b %b HTTP/1.1\r\nHost: %b\r\n" % (method, uri[path_start:], peer.host)
        if headers is not None:
            for name, values in headers.getAllRawHeaders():
                if name != b"Accept-Encoding":  # treq offers gzip, which is never decoded here.
                    head += b"%b: %b\r\n" % (name, b",".join(values))
        head += b"\r\n" if method == b"GET" else b"Content-Length: %d\r\n\r\n" % body.length
        request = [head, *body.pieces]
        is_large = body.length > READ_BYTES
        if not is_large:
            request = [b"".join(request)]
        if peer.idle:
            return (peer.idle.popleft() if is_large else peer.idle.pop()).send(request, is_large)
        if self._idle_check is None:
            self._idle_check = self._reactor.callLater(IDLE_S, self._close_unused)
        factory = _ConnectionFactory(peer)
        connection_attempt: Deferred[Any] = peer.endpoint.connect(factory)

        def send(_: object) -> Deferred[IResponse]:
            peer.connected_at = self._reactor.seconds()
            return factory.connection.send(request, is_large)

        return connection_attempt.addCallback(send)

    def connected_at(self, address: str) -> float:
        """Return when a connection to "host:port" was last opened, by the reactor's clock."""
        times = (
            peer.connected_at for peer in self._peers.values() if peer.host == address.encode()
        )
        return max(times, default=-inf)

    def close(self) -> None:
        """Close idle connections now, and busy ones after their responses."""
        if self._idle_check is not None:
            self._idle_check.cancel()
            self._idle_check = None
        for peer in self._peers.values():
            peer.idle_max = 0
            for connection in list(peer.idle):
                connection.close()

    def reset(self) -> None:
        """Retire all existing connections, so that later requests open new ones."""
        self.close()
        self._peers.clear()

    def _close_unused(self) -> None:
        """Close the connections that have been idle since the previous call."""
        idle_connections = [connection for peer in self._peers.values() for connection in peer.idle]
        for connection in idle_connections:
            if connection.is_unused:
                connection.close()
            connection.is_unused = True
        self._idle_check = (
            self._reactor.callLater(IDLE_S, self._close_unused) if idle_connections else None
        )

    def _add_peer(self, origin: bytes) -> _PeerPoolEntry:
        """Create the pool entry for `origin`, the scheme and authority of a URL."""
        if len(self._peers) >= PEERS_MAX:
            self.reset()
        if any(not 0x20 < byte < 0x7F for byte in origin):
            raise ValueError(f"{origin!r} is not a valid address of a peer")
        name, _, host = origin[len(SCHEME) :].rpartition(b"@")
        dial_tls = None
        if name and self._tls is not None:
            dial_tls = partial(self._tls.dial, name.decode().replace(ANY_MEMBER, ""))
        peer = _PeerPoolEntry(self._endpoint(URI.fromBytes(SCHEME + host)), host, dial_tls)
        self._peers[origin] = peer
        return peer

    def _endpoint(self, uri: URI) -> IStreamClientEndpoint:
        # HostnameEndpoint staggers attempts by 0.3 s. For an IP address, that would only delay
        # detecting a refused connection. It also refuses names with an underscore, which Compose
        # and Swarm give to containers.
        host = uri.host.decode()
        if isIPAddress(host) or "_" in host:
            return TCP4ClientEndpoint(self._reactor, host, uri.port, CONNECT_TIMEOUT_S)
        if isIPv6Address(host):
            return TCP6ClientEndpoint(self._reactor, host, uri.port, CONNECT_TIMEOUT_S)
        return HostnameEndpoint(self._reactor, uri.host, uri.port, timeout=CONNECT_TIMEOUT_S)
