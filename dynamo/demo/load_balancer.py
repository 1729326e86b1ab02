"""The demo's load balancer: one address that works as long as any node is up.

It serves the console and the demo API, and proxies everything else. twisted.web.proxy is
unsuitable, because it buffers whole bodies and rewrites the Host header.

Routing is per request, so the proxy adds `Connection: close`. All other bytes pass unchanged, with
backpressure. If a node fails before responding, a fully buffered request is retried on another
node, provided that it is read-only or was never delivered.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any

from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.interfaces import IDelayedCall, IHalfCloseableProtocol
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from dynamo.demo.processes import NodeProcess
from dynamo.errors import BadRequest, NotReady
from dynamo.http import request_head as heads
from dynamo.http.errors import answer_error
from dynamo.http.request_head import RequestHead
from dynamo.http.site import Site

CLIENTS_MAX = 200
"""The maximum number of concurrent connections. A browser opens six."""

HEAD_SECONDS = 20.0
"""The timeout for receiving the request headers."""

CONNECT_SECONDS = 2.0
KEPT_MAX = 64 * 1024
"""The largest request that is buffered for a retry."""

STALL_SECONDS = 60.0
"""The timeout for a client to read the rest of its response."""

LINGER_SECONDS = 2.0
"""The lingering close time. Closing with unread data resets the connection, and the client could
lose the response."""

_CHANGES_NOTHING = frozenset((b"GET", b"HEAD", b"OPTIONS"))


class DemoLoadBalancer(Factory):
    """The load balancer's protocol factory.

    `site` serves the demo's own pages. `choose_node(tried)` returns an untried node, or None.
    """

    noisy = False

    def __init__(
        self,
        reactor: Any,
        site: Site,
        choose_node: Callable[[Collection[NodeProcess]], NodeProcess | None],
    ) -> None:
        self.reactor = reactor
        self.site = site
        self.choose = choose_node
        self.visitors: set[Visitor] = set()

    def startFactory(self) -> None:
        self.site.startFactory()

    def stopFactory(self) -> None:
        self.site.stopFactory()

    def buildProtocol(self, addr: Any) -> Visitor | None:
        if len(self.visitors) >= CLIENTS_MAX:
            return None
        return Visitor(self)

    def abandon(self, node: NodeProcess) -> None:
        """Abort the requests in flight to an unresponsive node."""
        for client in [client for client in self.visitors if client.node is node]:
            client.abandon_node()


@implementer(IHalfCloseableProtocol)
class Visitor(Protocol):
    """A client connection to the load balancer."""

    transport: Any

    def __init__(self, balancer: DemoLoadBalancer) -> None:
        self._door = balancer
        self._partial = heads.Partial()
        self._head: RequestHead | None = None
        """The request headers, or None until they have arrived."""
        self._kept: bytes | None = b""
        """The request bytes buffered for a retry, or None if there are too many."""
        self._tried: list[NodeProcess] = []
        self._connecting: Deferred[Any] | None = None
        self._link: _Link | None = None
        self._answered = False
        """True once the response has started."""
        self._timer: IDelayedCall | None = None

    @property
    def node(self) -> NodeProcess | None:
        """The node that has the request now, or None."""
        return self._tried[-1] if self._link is not None else None

    def connectionMade(self) -> None:
        self._door.visitors.add(self)
        self.transport.setTcpNoDelay(True)
        self._expire_in(HEAD_SECONDS)

    def dataReceived(self, data: bytes) -> None:
        if self._head is None:
            self._more_of_head(data)
        elif self._link is not None:
            if self._kept is not None:
                self._kept = self._kept + data if len(self._kept) <= KEPT_MAX else None
            self._link.transport.write(data)

    def readConnectionLost(self) -> None:
        """Handle a half-close by the client, which may still read the response."""
        if self._link is not None:
            self._link.transport.unregisterProducer()
            self._link.transport.loseWriteConnection()
        else:
            self.transport.loseConnection()

    def writeConnectionLost(self) -> None:
        """Linger, so that the client can read the end of the response."""
        self._expire_in(LINGER_SECONDS)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._door.visitors.discard(self)
        self._expire_in(None)
        if self._connecting is not None:
            self._connecting.cancel()
        upstream, self._link = self._link, None
        if upstream is not None:
            upstream.transport.abortConnection()

    def _more_of_head(self, data: bytes) -> None:
        partial = self._partial
        try:
            if not partial.feed(data):
                return
            block, _, body_start = bytes(partial.data).partition(heads.END)
            head = heads.parse(block)
        except BadRequest:
            self._serve_here(bytes(partial.data))  # The site sends the error response.
            return
        request = _with_close(block) + heads.END + body_start
        if _is_ours(head):
            self._serve_here(request)
            return
        self._expire_in(None)
        self._head = head
        self._kept = request
        self.transport.pauseProducing()
        self._pass_on()

    def _serve_here(self, request: bytes) -> None:
        """Hand the connection over to the demo's own site."""
        self._expire_in(None)
        self._door.visitors.discard(self)
        channel = self.transport.protocol = self._door.site.buildProtocol(None)
        channel.makeConnection(self.transport)
        channel.dataReceived(request)

    def _pass_on(self) -> None:
        """Send the request to a node that has not failed yet."""
        node = self._door.choose(self._tried)
        if node is None:
            self._refuse("None of the demo's nodes is available. Start one: press s in the demo.")
            return
        self._tried.append(node)
        host, port = node.address
        endpoint = TCP4ClientEndpoint(self._door.reactor, host, port, timeout=CONNECT_SECONDS)
        self._connecting = endpoint.connect(Factory.forProtocol(lambda: _Link(self)))
        self._connecting.addErrback(self._not_connected)

    def _not_connected(self, failure: Failure) -> None:
        self._connecting = None
        if not failure.check(CancelledError):
            self._pass_on()

    def send_over(self, upstream: _Link) -> None:
        """Send the request over a new connection to a node."""
        self._connecting = None
        self._link = upstream
        upstream.transport.setTcpNoDelay(True)
        upstream.transport.registerProducer(self.transport, True)
        self.transport.registerProducer(upstream.transport, True)
        assert self._kept is not None, "a request is only passed on while it is here completely"
        upstream.transport.write(self._kept)
        self.transport.resumeProducing()

    def answer(self, data: bytes) -> None:
        """Forward response data to the client."""
        self._kept = None
        self._answered = True
        self.transport.write(data)

    def node_lost(self) -> None:
        """Handle the close of the upstream connection. The response may be incomplete."""
        if self._link is None:
            return  # The client has left first.
        self._link = None
        self.transport.unregisterProducer()
        if self._answered:
            self._end()
        elif self._kept is not None and self._is_harmless():
            self.transport.pauseProducing()
            self._pass_on()
        else:
            self._refuse(
                f"{self._tried[-1].name} failed before it responded. The request may have been "
                "carried out. Check, and retry if necessary."
            )

    def abandon_node(self) -> None:
        """Abort the connection to an unresponsive node."""
        if self._link is not None:
            self._link.transport.abortConnection()

    def _is_harmless(self) -> bool:
        """Return True if the request is safe to retry."""
        return self._head is not None and self._head.method in _CHANGES_NOTHING

    def _refuse(self, reason: str) -> None:
        assert self._head is not None
        response = answer_error(NotReady(reason), self._head.path)
        if self._head.method == b"HEAD":
            response = replace(response, body=b"")
        self.transport.write(self._door.site.response_bytes(response, b"Connection: close\r\n"))
        self._end()

    def _end(self) -> None:
        """Close the connection after everything that was written has been sent."""
        self._expire_in(STALL_SECONDS)
        self.transport.resumeProducing()
        self.transport.loseWriteConnection()

    def _expire_in(self, seconds: float | None) -> None:
        """Abort the connection after `seconds`. None cancels the timeout."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if seconds is not None:
            self._timer = self._door.reactor.callLater(seconds, self._expire)

    def _expire(self) -> None:
        self._timer = None
        self.transport.abortConnection()


class _Link(Protocol):
    """The upstream connection to a node for one request."""

    transport: Any

    def __init__(self, client: Visitor) -> None:
        self._visitor = client

    def connectionMade(self) -> None:
        self._visitor.send_over(self)

    def dataReceived(self, data: bytes) -> None:
        self._visitor.answer(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._visitor.node_lost()


def _with_close(block: bytes) -> bytes:
    """Replace the Connection header in a header block with `Connection: close`."""
    lines = [line for line in block.split(b"\r\n") if not line.lower().startswith(b"connection:")]
    return b"\r\n".join((*lines, b"Connection: close"))


def _is_ours(head: RequestHead) -> bool:
    """Return True if the demo itself serves this path."""
    if head.path == b"/":
        # Only browsers get the console here; other clients are proxied.
        return b"text/html" in head.fields.get(b"accept", b"")
    return head.path.startswith((b"/demo/", b"/console/"))
