"""The side of the process that owns the file. It serves a passed request like one of its own."""

from __future__ import annotations

import os
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionLost
from twisted.internet.interfaces import IReadDescriptor
from twisted.python.failure import Failure
from zope.interface import implementer

from dynamo.api.server.channel import report_request
from dynamo.api.server.request import Request
from dynamo.api.server.request_body import BufferedBody
from dynamo.api.server.response_channel import FRESH_S, TCP_ESTABLISHED
from dynamo.api.server.site import Site
from dynamo.core.ring.hosts import PROCESSES_MAX
from dynamo.host.passing import link as links


class PassedChannel:
    """Stands for the client's connection and its transport, for one request.

    It has what `Request` and `Connections` use of a `Channel`. `handle` is the client's socket.
    """

    guest, is_busy, counted, key_id = False, True, 0, ""

    blocked = True
    """False while bytes go straight to the client's socket. Otherwise the handler waits after each
    piece of a long answer, until the other process has sent it."""

    _writable: Deferred[None] | None = None

    def __init__(self, passed: links.Pass, site: Site, origin: Origin, handle: int | None) -> None:
        self._passed, self.site, self._origin, self._handle = passed, site, origin, handle
        self._data = b""

    @property
    def transport(self) -> PassedChannel:
        return self

    def getPeer(self) -> IPv4Address | IPv6Address:
        host, port = self._passed.client
        return IPv6Address("TCP", host, port) if ":" in host else IPv4Address("TCP", host, port)

    def isSecure(self) -> bool:
        return self._passed.is_secure

    def stays_open(self) -> bool:
        return self._passed.stays_open

    def idle_since(self) -> None:
        """Return None, because the connection is in use."""

    def has_client_left(self, age: float = FRESH_S) -> bool:
        """Return what `ResponseChannel.has_client_left` does. Either process may have paused."""
        if self._handle is None or self.site.reactor.seconds() - self._passed.silent_at < age:
            return False
        client = socket.socket(socket.AF_INET, socket.SOCK_STREAM, 0, self._handle)
        try:
            return client.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] != TCP_ESTABLISHED
        finally:
            client.detach()

    def send(self, data: bytes) -> None:
        if not self.blocked and self._handle is not None and data:
            # The last byte stays behind. So the other process knows of the end before the client.
            whole, sent = memoryview(data), 0
            with suppress(OSError):  # It also finds out if the client has gone.
                sent = os.writev(self._handle, [self._data, whole[:-1]])
            self._data, data = self._data[sent:], bytes(whole[max(sent - len(self._data), 0) :])
            self.blocked = len(self._data) + len(data) > 1
        self._data += data

    def when_writable(self) -> Deferred[None]:
        self._send_piece(is_last=False)
        self._writable = Deferred()
        return self._writable

    def resume(self, handle: int | None, may_write: bool) -> None:
        """Let the handler send the next piece. `handle` is the client's socket, if it comes now."""
        if handle is not None:
            self._handle = handle
        self.blocked = self._handle is None or not may_write
        writable, self._writable = self._writable, None
        if writable is not None:
            writable.callback(None)

    def requestDone(self, request: Request) -> None:
        """Report the request as a `Channel` does, and send the rest of its answer."""
        report_request(request, self.site.audit)
        self._send_piece(is_last=True)
        self.end()

    def abort(self) -> None:
        self._origin.link.send(links.BreakOff(self._passed.number))
        self.end()

    def _send_piece(self, *, is_last: bool) -> None:
        data, self._data, self.blocked = self._data, b"", True
        self._origin.link.send(links.AnswerPiece(self._passed.number, data, is_last, self.key_id))

    def end(self) -> None:
        """Free what the request has held."""
        self._origin.requests.pop(self._passed.number, None)
        if self.key_id:
            self.site.connections.assign(self, "")  # type: ignore[arg-type]
        handle, self._handle = self._handle, None
        if handle is not None:
            os.close(handle)


class Origin:
    """Another process of this host, which has connected to pass requests for `sites`."""

    def __init__(self, connected: socket.socket, sites: Sequence[Site]) -> None:
        self._sites, site = sites, sites[0]
        self.link = links.SiblingLink(
            connected, site.reactor, site.budget, self._receive, self._lost
        )
        self.requests: dict[int, Request] = {}
        """The requests in progress, by their numbers."""

    def _receive(self, messages: list[links.LinkMessage]) -> None:
        for message in messages:
            if type(message) is links.Pass:
                self._serve(message)
            elif type(message) is links.SendMore:
                self._resume(message)
            elif (request := self.requests.get(message.number)) is not None:
                _cancel(request)

    def _resume(self, more: links.SendMore) -> None:
        handle = self.link.handles.popleft() if more.has_socket else None
        if (request := self.requests.get(more.number)) is not None:
            request.channel.resume(handle, more.may_write)
        elif handle is not None:
            os.close(handle)

    def _serve(self, passed: links.Pass) -> None:
        site = self._sites[passed.site]
        handle = self.link.handles.popleft() if passed.has_socket else None
        channel: Any = PassedChannel(passed, site, self, handle)
        if site.closing:
            self.link.send(links.PassBack(passed.number))
            channel.end()
            return
        request = self.requests[passed.number] = Request(channel, passed.head)
        request.body = BufferedBody(passed.body)
        site.router.serve(request)

    def _lost(self) -> None:
        for request in list(self.requests.values()):
            _cancel(request)


def _cancel(request: Request) -> None:
    channel = request.channel
    request.connectionLost(Failure(ConnectionLost()))
    channel.end()


@implementer(IReadDescriptor)
class RequestReceiver:
    """The socket on which the other processes of this host pass requests for `sites`."""

    def __init__(self, address: str, sites: Sequence[Site], reactor: Any) -> None:
        self._sites, self._reactor = sites, reactor
        self._origins: list[Origin] = []
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.setblocking(False)
        self._socket.bind(address)
        self._socket.listen(PROCESSES_MAX)
        reactor.addReader(self)

    @property
    def is_busy(self) -> bool:
        """True while a passed request is in progress."""
        return any(origin.requests for origin in self._origins)

    def doRead(self) -> None:
        with suppress(OSError):
            connected, _ = self._socket.accept()
            if links.is_own_user(connected):
                self._origins = [origin for origin in self._origins if origin.link.fileno() >= 0]
                self._origins.append(Origin(connected, self._sites))
            else:
                connected.close()

    def connectionLost(self, reason: Failure | None = None) -> None:
        self._reactor.removeReader(self)
        self._socket.close()

    def fileno(self) -> int:
        return self._socket.fileno()

    def logPrefix(self) -> str:
        return "link"
