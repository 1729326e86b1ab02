"""Serves requests forwarded by other processes of this host."""

import os
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, cast

from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionLost
from twisted.internet.interfaces import IReadDescriptor
from twisted.python.failure import Failure
from zope.interface import implementer

from dynamo.features.multicore.forwarding import connection as links
from dynamo.features.multicore.forwarding.client_socket import ClientSocket
from dynamo.features.multicore.forwarding.tickets import TicketSemaphore
from dynamo.http.channel import report_request
from dynamo.http.request import Request
from dynamo.http.request_body import BufferedBody
from dynamo.http.site import Site
from dynamo.kernel.hosts import PROCESSES_MAX
from dynamo.runtime.node_reactor import IDescriptorReactor


class ForwardedChannel:
    """A stand-in for the client's `Channel` and transport during one forwarded request.

    Short responses go through the forwarding process. Long ones go straight to the client's socket
    (`handle`), unless it uses TLS or is slow. The last byte is always relayed, so that completion
    is known before the client can disconnect.
    """

    guest = False
    is_busy = True
    charged_bytes = 0
    key_id = ""
    factory = None

    _socket: ClientSocket | None = None
    _may_write = _has_requested_socket = False
    _unsent = b""
    _writable: Deferred[None] | None = None

    def __init__(
        self, message: links.Pass, site: Site, origin: ForwarderConnection, handle: int | None
    ) -> None:
        self._message = message
        self.site = site
        self._origin = origin
        if handle is not None:
            self._socket = ClientSocket(handle, _get_reactor(site))

    @property
    def transport(self) -> ForwardedChannel:
        return self

    def getPeer(self) -> IPv4Address | IPv6Address:
        host, port = self._message.client
        return IPv6Address("TCP", host, port) if ":" in host else IPv4Address("TCP", host, port)

    def getHost(self) -> None:
        """Return None, because the local address is not forwarded."""

    def isSecure(self) -> bool:
        return self._message.is_secure

    @property
    def tls_version(self) -> str | None:
        return self._message.tls_version

    def decide_keep_alive(self) -> bool:
        return self._message.stays_open

    def idle_since(self) -> None:
        """Return None, because the connection is in use."""

    def stalled_since(self) -> None:
        """Return None, because only the forwarding process can disconnect the client."""

    def has_client_left(self) -> bool:
        """Check for a client disconnect, since either process may have stalled."""
        return self._socket is not None and self._socket.has_client_left()

    @property
    def blocked(self) -> bool:
        """True if the handler must wait before sending more of the response."""
        return not self._may_write or len(self._unsent) > 1

    def send(self, data: bytes) -> None:
        if self._may_write and self._socket is not None and data:
            self._unsent = self._socket.write(self._unsent, memoryview(data)[:-1]) + data[-1:]
        else:
            self._unsent += data

    def when_writable(self) -> Deferred[None]:
        self._writable = Deferred()
        self._wait_for_client()
        return self._writable

    def resume(self, handle: int | None, may_write: bool) -> None:
        """Resume after the forwarder has flushed. `handle` is the client's socket, if just sent."""
        if handle is not None:
            self._socket = ClientSocket(handle, _get_reactor(self.site))
        self._resume_writing(may_write and self._socket is not None)

    def _wait_for_client(self) -> None:
        if self._may_write and self._socket is not None:
            self._socket.wait_until_writable(self._resume_writing)
        elif self._has_requested_socket or self._message.is_secure:
            self._send_piece(is_last=False)
        else:
            self._has_requested_socket = True  # An empty piece asks for the socket.
            self._origin.link.send(links.AnswerPiece(self._message.number, b"", False, self.key_id))

    def _resume_writing(self, may_write: bool) -> None:
        self._may_write = may_write
        data, self._unsent = self._unsent, b""
        self.send(data)
        if data and self.blocked:
            self._wait_for_client()
        elif self._writable is not None:
            writable, self._writable = self._writable, None
            writable.callback(None)

    def requestDone(self, request: Request) -> None:
        """Log the request like a `Channel`, and send the rest of the response."""
        report_request(request, self.site.audit)
        self._send_piece(is_last=True)
        self.end()

    def abort(self) -> None:
        self._origin.link.send(links.BreakOff(self._message.number))
        self.end()

    def _send_piece(self, *, is_last: bool) -> None:
        data, self._unsent = self._unsent, b""
        self._may_write = False
        self._origin.link.send(links.AnswerPiece(self._message.number, data, is_last, self.key_id))

    def end(self) -> None:
        """Release the request's resources."""
        self._origin.requests.pop(self._message.number, None)
        if self.key_id:
            self.site.connections.assign_key(self, "")  # type: ignore[arg-type]
        if self._socket is not None:
            self._socket.close()
            self._socket = None


def _get_reactor(site: Site) -> IDescriptorReactor:
    """Return the site's reactor, which is the real one in every process that forwards requests."""
    return cast(IDescriptorReactor, site.reactor)


class ForwarderConnection:
    """An incoming connection from another process that forwards requests."""

    def __init__(self, sock: socket.socket, sites: Sequence[Site]) -> None:
        self._sites = sites
        site = sites[0]
        self.link = links.WorkerConnection(
            sock, _get_reactor(site), site.budget, self._receive, self._connection_lost
        )
        self.requests: dict[int, Request] = {}
        """The requests in progress, by their numbers."""
        self._tickets: TicketSemaphore | None = None

    def _receive(self, messages: list[links.LinkMessage]) -> None:
        # After a stall, a request may arrive together with its withdrawal.
        taken_back = {m.number for m in messages if type(m) is links.Withdraw and m.is_taken_back}
        for message in messages:
            if type(message) is links.Pass:
                self._serve(message, is_taken_back=message.number in taken_back)
            elif type(message) is links.SendMore:
                self._resume(message)
            elif type(message) is links.Tickets:
                self._close_tickets()
                self._tickets = TicketSemaphore(self.link.handles.popleft())
            else:
                self.link.send(links.BreakOff(message.number))
                if (request := self.requests.get(message.number)) is not None:
                    request.is_counted |= message.number in taken_back
                    _cancel_request(request)

    def _close_tickets(self) -> None:
        if self._tickets is not None:
            self._tickets.close()

    def _resume(self, message: links.SendMore) -> None:
        handle = self.link.handles.popleft() if message.has_socket else None
        if (request := self.requests.get(message.number)) is not None:
            request.channel.resume(handle, message.may_write)
        elif handle is not None:
            os.close(handle)

    def _serve(self, message: links.Pass, *, is_taken_back: bool) -> None:
        site = self._sites[message.site]
        handle = self.link.handles.popleft() if message.has_socket else None
        if handle is not None and not (self._tickets and self._tickets.take()):
            os.close(handle)  # The sender has revoked this write.
            return
        channel: Any = ForwardedChannel(message, site, self, handle)
        if site.closing:
            self.link.send(links.PassBack(message.number))
            channel.end()
            return
        request = self.requests[message.number] = Request(channel, message.head)
        request.body = BufferedBody(message.body)
        request.received_bytes = len(message.body)
        request.is_counted = is_taken_back
        request.started -= message.age_s
        site.router.serve(request)
        if request.finished:
            self.link.flush_early()

    def _connection_lost(self) -> None:
        self._close_tickets()
        for request in list(self.requests.values()):
            _cancel_request(request)


def _cancel_request(request: Request) -> None:
    channel = request.channel
    request.connectionLost(Failure(ConnectionLost()))
    channel.end()


@implementer(IReadDescriptor)
class ForwardedRequestListener:
    """The Unix socket listener for requests forwarded by other processes of this host."""

    def __init__(self, address: str, sites: Sequence[Site], reactor: IDescriptorReactor) -> None:
        self._sites = sites
        self._reactor = reactor
        self._origins: list[ForwarderConnection] = []
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.setblocking(False)
        self._socket.bind(address)
        self._socket.listen(PROCESSES_MAX)
        reactor.addReader(self)

    @property
    def is_busy(self) -> bool:
        """True while a forwarded request is in flight."""
        return any(origin.requests for origin in self._origins)

    def doRead(self) -> None:
        with suppress(OSError):
            sock, _ = self._socket.accept()
            if links.is_peer_same_user(sock):
                self._origins = [origin for origin in self._origins if origin.link.fileno() >= 0]
                self._origins.append(ForwarderConnection(sock, self._sites))
            else:
                sock.close()

    def connectionLost(self, reason: Failure | None = None) -> None:
        self._reactor.removeReader(self)
        self._socket.close()

    def fileno(self) -> int:
        return self._socket.fileno()

    def logPrefix(self) -> str:
        return "link"
