"""The demo's load balancer: one address that works as long as any node is up.

It serves the console and the demo API, and proxies everything else. twisted.web.proxy is
unsuitable, because it buffers whole bodies and rewrites the Host header.

Routing is per request, so the proxy adds `Connection: close`. All other bytes pass unchanged, with
backpressure. If a node fails before responding, a fully buffered request is retried on another
node, provided that it is read-only or was never delivered.
"""

from collections.abc import Callable, Collection
from typing import Any

from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.interfaces import IDelayedCall, IHalfCloseableProtocol
from twisted.internet.protocol import Factory, Protocol, ServerFactory, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from dynamo.demo.processes import NodeProcess
from dynamo.errors import BadRequest, NotReady
from dynamo.http import request_head as heads
from dynamo.http.errors import error_response
from dynamo.http.request_head import RequestHead
from dynamo.http.site import Site
from dynamo.runtime.node_reactor import INodeReactor

CLIENTS_MAX = 200
"""The maximum number of concurrent connections. A browser opens six."""

HEAD_SECONDS = 20.0
"""The timeout for receiving the request headers."""

CONNECT_SECONDS = 2.0
RETRY_BYTES_MAX = 64 * 1024
"""The largest request that is buffered for a retry."""

STALL_SECONDS = 60.0
"""The timeout for a client to read the rest of its response."""

LINGER_SECONDS = 2.0
"""The lingering close time. Closing with unread data resets the connection, and the client could
lose the response."""

_SAFE_METHODS = frozenset((b"GET", b"HEAD", b"OPTIONS"))


class DemoLoadBalancer(ServerFactory):
    """The load balancer's protocol factory.

    `site` serves the demo's own pages. `choose_node(tried)` returns an untried node, or None.
    """

    noisy = False

    def __init__(
        self,
        reactor: INodeReactor,
        site: Site,
        choose_node: Callable[[Collection[NodeProcess]], NodeProcess | None],
    ) -> None:
        self.reactor = reactor
        self.site = site
        self.choose_node = choose_node
        self.clients: set[ClientConnection] = set()

    def startFactory(self) -> None:
        self.site.startFactory()

    def stopFactory(self) -> None:
        self.site.stopFactory()

    def buildProtocol(self, addr: Any) -> ClientConnection | None:
        if len(self.clients) >= CLIENTS_MAX:
            return None
        return ClientConnection(self)

    def abandon(self, node: NodeProcess) -> None:
        """Abort the requests in flight to an unresponsive node."""
        for client in [client for client in self.clients if client.node is node]:
            client.abort_upstream()


@implementer(IHalfCloseableProtocol)
class ClientConnection(Protocol):
    """A client connection to the load balancer."""

    transport: Any

    def __init__(self, balancer: DemoLoadBalancer) -> None:
        self._balancer = balancer
        self._partial = heads.PartialHead()
        self._head: RequestHead | None = None
        """The request headers, or None until they have arrived."""
        self._retry_buffer: bytes | None = b""
        """The request bytes buffered for a retry, or None if there are too many."""
        self._tried: list[NodeProcess] = []
        self._connecting: Deferred[Any] | None = None
        self._upstream: _UpstreamConnection | None = None
        self._has_responded = False
        """True once the response has started."""
        self._timer: IDelayedCall | None = None

    @property
    def can_retry(self) -> bool:
        """True while the request is kept in memory for another node."""
        return self._retry_buffer is not None

    @property
    def node(self) -> NodeProcess | None:
        """The node that has the request now, or None."""
        return self._tried[-1] if self._upstream is not None else None

    def connectionMade(self) -> None:
        self._balancer.clients.add(self)
        self.transport.setTcpNoDelay(True)
        self._set_abort_timeout(HEAD_SECONDS)

    def dataReceived(self, data: bytes) -> None:
        if self._head is None:
            self._receive_head(data)
        elif self._upstream is not None:
            if self._retry_buffer is not None and len(self._retry_buffer) <= RETRY_BYTES_MAX:
                self._retry_buffer += data
            else:
                self._retry_buffer = None
            self._upstream.transport.write(data)

    def readConnectionLost(self) -> None:
        """Handle a half-close by the client, which may still read the response."""
        if self._upstream is not None:
            self._upstream.transport.unregisterProducer()
            self._upstream.transport.loseWriteConnection()
        else:
            self.transport.loseConnection()

    def writeConnectionLost(self) -> None:
        """Linger, so that the client can read the end of the response."""
        self._set_abort_timeout(LINGER_SECONDS)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._balancer.clients.discard(self)
        self._set_abort_timeout(None)
        if self._connecting is not None:
            self._connecting.cancel()
        upstream, self._upstream = self._upstream, None
        if upstream is not None:
            upstream.transport.abortConnection()

    def _receive_head(self, data: bytes) -> None:
        partial = self._partial
        try:
            if not partial.feed(data):
                return
            block, _, body_start = bytes(partial.data).partition(heads.END)
            head = heads.parse(block)
        except BadRequest:
            self._serve_locally(bytes(partial.data))  # The site sends the error response.
            return
        request = _set_connection_close(block) + heads.END + body_start
        if _is_demo_path(head):
            self._serve_locally(request)
            return
        self._set_abort_timeout(None)
        self._head = head
        self._retry_buffer = request
        self.transport.pauseProducing()
        self._forward_request()

    def _serve_locally(self, request: bytes) -> None:
        """Hand the connection over to the demo's own site."""
        self._set_abort_timeout(None)
        self._balancer.clients.discard(self)
        channel = self.transport.protocol = self._balancer.site.buildProtocol(None)
        channel.makeConnection(self.transport)
        channel.dataReceived(request)

    def _forward_request(self) -> None:
        """Send the request to a node that has not failed yet."""
        node = self._balancer.choose_node(self._tried)
        if node is None:
            self._refuse("None of the demo's nodes is available. Start one: press s in the demo.")
            return
        self._tried.append(node)
        host, port = node.address
        endpoint = TCP4ClientEndpoint(self._balancer.reactor, host, port, timeout=CONNECT_SECONDS)
        self._connecting = endpoint.connect(Factory.forProtocol(lambda: _UpstreamConnection(self)))
        self._connecting.addErrback(self._connect_failed)

    def _connect_failed(self, failure: Failure) -> None:
        self._connecting = None
        if not failure.check(CancelledError):
            self._forward_request()

    def send_request(self, upstream: _UpstreamConnection) -> None:
        """Send the request over a new connection to a node."""
        self._connecting = None
        self._upstream = upstream
        upstream.transport.setTcpNoDelay(True)
        upstream.transport.registerProducer(self.transport, True)
        self.transport.registerProducer(upstream.transport, True)
        assert self._retry_buffer is not None, (
            "a request is only passed on while it is here completely"
        )
        upstream.transport.write(self._retry_buffer)
        self.transport.resumeProducing()

    def forward_response(self, data: bytes) -> None:
        """Forward response data to the client."""
        self._retry_buffer = None
        self._has_responded = True
        self.transport.write(data)

    def node_lost(self) -> None:
        """Handle the close of the upstream connection. The response may be incomplete."""
        if self._upstream is None:
            return  # The client has left first.
        self._upstream = None
        self.transport.unregisterProducer()
        if self._has_responded:
            self._close_gracefully()
        elif self._retry_buffer is not None and self._is_safe_to_retry():
            self.transport.pauseProducing()
            self._forward_request()
        else:
            self._refuse(
                f"{self._tried[-1].name} failed before it responded. The request may have been "
                "carried out. Check, and retry if necessary."
            )

    def abort_upstream(self) -> None:
        """Abort the connection to an unresponsive node."""
        if self._upstream is not None:
            self._upstream.transport.abortConnection()

    def _is_safe_to_retry(self) -> bool:
        """Return True if the request is safe to retry."""
        return self._head is not None and self._head.method in _SAFE_METHODS

    def _refuse(self, reason: str) -> None:
        assert self._head is not None
        response = error_response(NotReady(reason), self._head.path)
        if self._head.method == b"HEAD":
            response = replace(response, body=b"")
        self.transport.write(
            self._balancer.site.serialize_response(response, b"Connection: close\r\n")
        )
        self._close_gracefully()

    def _close_gracefully(self) -> None:
        """Close the connection after everything that was written has been sent."""
        self._set_abort_timeout(STALL_SECONDS)
        self.transport.resumeProducing()
        self.transport.loseWriteConnection()

    def _set_abort_timeout(self, seconds: float | None) -> None:
        """Abort the connection after `seconds`. None cancels the timeout."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        if seconds is not None:
            self._timer = self._balancer.reactor.callLater(seconds, self.transport.abortConnection)


class _UpstreamConnection(Protocol):
    """The upstream connection to a node for one request."""

    transport: Any

    def __init__(self, client: ClientConnection) -> None:
        self._client = client

    def connectionMade(self) -> None:
        self._client.send_request(self)

    def dataReceived(self, data: bytes) -> None:
        self._client.forward_response(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._client.node_lost()


def _set_connection_close(block: bytes) -> bytes:
    """Replace the Connection header in a header block with `Connection: close`."""
    lines = [line for line in block.split(b"\r\n") if not line.lower().startswith(b"connection:")]
    return b"\r\n".join((*lines, b"Connection: close"))


def _is_demo_path(head: RequestHead) -> bool:
    """Return True if the demo itself serves this path."""
    if head.path == b"/":
        # Only browsers get the console here; other clients are proxied.
        return b"text/html" in head.fields.get(b"accept", b"")
    return head.path.startswith((b"/demo/", b"/console/"))
