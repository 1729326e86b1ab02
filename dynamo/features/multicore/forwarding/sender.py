"""Forwards client requests to other processes of this host, and relays the responses."""

import socket
from collections.abc import Callable, Container, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import attrs
from twisted.internet.defer import Deferred

from dynamo.errors import NotReady
from dynamo.features.multicore.forwarding import connection as links
from dynamo.features.multicore.forwarding.owners import OwnerFinder
from dynamo.features.multicore.forwarding.tickets import TicketSemaphore
from dynamo.http.request import Request
from dynamo.http.request_body import BufferedBody
from dynamo.http.request_head import SAFE_METHODS
from dynamo.http.site import Site
from dynamo.kernel.hosts import process_index_of
from dynamo.kernel.replica.read_dependencies import may_be_up
from dynamo.runtime.memory_budget import MemoryBudget
from dynamo.runtime.node_reactor import IDescriptorReactor

OVERDUE_S = 0.5
"""Response delay after which a process is suspected to hang, and gets no more requests."""

RESTART_WAIT_S = 10.0
"""How long requests wait for a process to restart if no other owner is up. In a single-host
cluster, listings and bucket changes wait too."""

RECONNECT_S = 0.1
"""Interval between attempts to reconnect to a process."""

UNRESPONSIVE = (
    "The process handling this request is unresponsive. The change may still take effect. Try "
    "again."
)


@attrs.define(eq=False)
class ForwardedRequest:
    """A request forwarded to another process."""

    request: Request
    number: int
    sent_at: float

    reroute: Callable[[Request], None]
    """Routes the request again."""

    serve_locally: Callable[[Request], None]

    has_sent_socket: bool = attrs.field(default=False, kw_only=True)

    ticket: int = attrs.field(default=0, kw_only=True)
    """Sequence number of a forwarded write, or 0 if the request can safely be retried elsewhere."""

    def take_back(self) -> Request:
        """Make this process responsible for the request again, and return it."""
        self.request.running = None
        self.request.is_counted = False
        return self.request


@attrs.define(eq=False, repr=False)
class ForwardingClient:
    """A forwarding client for another local process. `may_be_up()` is its gossip liveness."""

    _address: str
    _reactor: IDescriptorReactor
    _budget: MemoryBudget
    _may_be_up: Callable[[], bool]
    _link: links.WorkerConnection | None = None
    _forwarded: dict[int, ForwardedRequest] = attrs.field(factory=dict)
    _last_number: int = 0
    _tickets: TicketSemaphore | None = None
    _last_ticket: int = 0
    _has_overdue_timer: bool = False
    _is_overdue: bool = False
    _next_attempt_at: float = 0.0
    down_since: float | None = None
    """When the process was first found down, or None if it is up."""

    def check_available(self) -> bool:
        """Return True if the process can take a request now. Connect to it if necessary."""
        if self._link is None:
            self.connect()
        if self._link is None or self.down_since is not None or self._link.is_blocked:
            return False
        return not self._is_overdue and len(self._forwarded) < links.IN_FLIGHT_MAX

    def connect(self) -> None:
        """Connect if needed, at a limited rate, and update `down_since`."""
        now = self._reactor.seconds()
        if self._link is not None or now < self._next_attempt_at:
            return
        self._next_attempt_at = now + RECONNECT_S
        sock = None
        try:
            sock = socket.socket(socket.AF_UNIX)
            sock.setblocking(False)
            sock.connect(self._address)
            if links.is_peer_same_user(sock):
                self._link = links.WorkerConnection(
                    sock, self._reactor, self._budget, self._receive, self._connection_lost
                )
                self.down_since = None
                return
        except OSError:
            pass
        if sock is not None:
            sock.close()
        self._mark_down()

    def _mark_down(self) -> None:
        if self.down_since is None:
            self.down_since = self._reactor.seconds()

    def send(self, request: Request, site: int, *fallbacks: Callable[[Request], None]) -> None:
        """Forward a request, given callbacks to reroute it and to serve it locally."""
        assert self._link is not None
        assert isinstance(request.body, BufferedBody)
        channel = request.channel
        client = request.channel.getPeer()
        number = self._last_number = self._last_number + 1
        now = self._reactor.seconds()
        handle = None if request.method in SAFE_METHODS else channel.find_socket().fileno()
        if handle is not None and self._tickets is None:
            self._open_tickets(self._link)
        message = links.Pass(
            number,
            site,
            request.head,
            request.body.data,
            (client.host, client.port),
            channel.isSecure(),
            channel.decide_keep_alive(),
            channel.earliest_sent_at,
            handle is not None,
            channel.tls_version,
            now - request.started,
            now,
        )
        self._link.send(message, handle)
        forwarded = self._forwarded[number] = ForwardedRequest(request, number, now, *fallbacks)
        if handle is not None and self._tickets is not None:
            self._tickets.add()
            self._last_ticket += 1
            forwarded.ticket = self._last_ticket
            forwarded.has_sent_socket = True
        request.is_counted = True
        request.running = Deferred(partial(self._withdraw, number))
        if not self._has_overdue_timer:
            self._has_overdue_timer = True
            self._reactor.callLater(OVERDUE_S, self._handle_overdue)

    def _open_tickets(self, link: links.WorkerConnection) -> None:
        tickets = TicketSemaphore()
        try:
            link.send(links.Tickets(0), tickets.handle)
        except OSError:
            tickets.close()
            raise
        self._tickets = tickets

    def _revoke_writes(self) -> list[ForwardedRequest]:
        """Revoke and return the writes that the receiver has not started."""
        tickets, self._tickets = self._tickets, None
        if tickets is None:
            return []
        last_started_ticket = self._last_ticket - tickets.take_all()
        tickets.close()
        revoked_writes = [
            forwarded
            for forwarded in self._forwarded.values()
            if forwarded.ticket > last_started_ticket
        ]
        for forwarded in revoked_writes:
            forwarded.ticket = 0
        return revoked_writes

    def _withdraw(self, number: int, running: Deferred[Any] | None = None) -> None:
        if running is not None:
            running.callback(None)  # Avoids an unhandled CancelledError in the log.
        if self._forwarded.pop(number, None) is not None and self._link is not None:
            self._link.send(links.Withdraw(number, is_taken_back=running is None))

    def _receive(self, messages: list[links.LinkMessage]) -> None:
        self._is_overdue = False
        for message in messages:
            forwarded = self._forwarded.get(message.number)
            if forwarded is None:
                continue
            if type(message) is links.AnswerPiece:
                self._relay_piece(forwarded, message)
                continue
            del self._forwarded[forwarded.number]
            forwarded.request.running = None
            if isinstance(message, links.PassBack):
                self._mark_down()
                forwarded.reroute(forwarded.take_back())
            else:
                forwarded.request.abort()

    def _relay_piece(self, forwarded: ForwardedRequest, piece: links.AnswerPiece) -> None:
        request = forwarded.request
        channel = forwarded.request.channel
        request.startedWriting = 1
        if piece.key_id:
            request.site.connections.assign_key(channel, piece.key_id)
        if piece.data:
            channel.send(piece.data)
        if piece.is_last:
            self._forwarded.pop(forwarded.number, None)
            request.running = None
            channel.is_reported = True
            request.finish()
        elif channel.blocked:
            # The wait is cancelled if the client disconnects.
            channel.when_writable().addCallbacks(
                lambda _: self._request_next_piece(forwarded), lambda _: None
            )
        else:
            self._request_next_piece(forwarded)

    def _request_next_piece(self, forwarded: ForwardedRequest) -> None:
        link = self._link
        request = forwarded.request
        if link is None or forwarded.number not in self._forwarded:
            return
        may_write = request.channel.can_write_directly()
        if may_write and not (forwarded.has_sent_socket or link.is_blocked):
            with suppress(OSError):  # This process has no descriptor left.
                handle = request.channel.find_socket().fileno()
                link.send(links.SendMore(forwarded.number, may_write, has_socket=True), handle)
                forwarded.has_sent_socket = True
                return
        link.send(links.SendMore(forwarded.number, may_write))

    def _handle_overdue(self) -> None:
        """Serve overdue requests locally, except for writes that the receiver has started.

        Those writes fail once gossip declares the receiver dead.
        """
        pending_requests = [
            forwarded
            for forwarded in self._forwarded.values()
            if not forwarded.request.startedWriting
        ]
        overdue_requests = [
            forwarded
            for forwarded in pending_requests
            if forwarded.sent_at <= self._reactor.seconds() - OVERDUE_S
        ]
        self._is_overdue = self._is_overdue or bool(overdue_requests)
        self._has_overdue_timer = bool(pending_requests)
        if pending_requests:
            self._reactor.callLater(OVERDUE_S, self._handle_overdue)
        if any(forwarded.ticket for forwarded in overdue_requests):
            overdue_requests = list(dict.fromkeys((*overdue_requests, *self._revoke_writes())))
        for forwarded in overdue_requests:
            if not forwarded.ticket:
                self._withdraw(forwarded.number)
                forwarded.serve_locally(forwarded.take_back())
            elif not self._may_be_up():
                self._withdraw(forwarded.number)
                # If the receiver resumes, it sees the closed connection and drops the write.
                request = forwarded.take_back()
                request.channel.persistent = False
                request.respond_with_error(NotReady(UNRESPONSIVE))

    def _connection_lost(self) -> None:
        """Retry requests after a disconnect, but abort writes that may have been applied."""
        self._revoke_writes()
        self._link = None
        self._is_overdue = False
        self._next_attempt_at = self._reactor.seconds() + RECONNECT_S
        self._mark_down()
        lost_requests, self._forwarded = self._forwarded, {}
        for forwarded in lost_requests.values():
            request = forwarded.take_back()
            if not (forwarded.ticket or request.startedWriting):
                forwarded.reroute(request)
            else:
                request.abort()


@attrs.define(eq=False, repr=False)
class RequestForwarder:
    """Intercepts requests to `sites` before routing, to forward them. `s3` is the S3 site, if
    any."""

    _sites: Sequence[Site]
    _s3: Site | None
    _finder: OwnerFinder
    _token: str
    _reactor: IDescriptorReactor
    _clients: dict[str, ForwardingClient] = attrs.field(factory=dict)
    failing_processes: Container[str] = ()
    """The processes whose disks have faults. They get no requests."""

    allows_keep_alive: bool = True
    """False to disable keep-alive, so that clients reconnect to another process."""

    def serve(self, request: Request) -> None:
        """Forward a request to its file's owner, wait for that owner, or serve it locally."""
        site = request.site
        view = self._finder.view
        if not self.allows_keep_alive:
            request.channel.persistent = False
        is_s3 = site is self._s3
        route = self._finder.find(request.head, is_s3)
        required_processes: Sequence[str] = ()
        if request.channel.guest or site.budget.is_full:
            pass  # The router rejects the request.
        elif route is None:
            if self._finder.needs_all_processes(request.head, is_s3):
                required_processes = [
                    member.name for member in view.ring.members if member.name != view.name
                ]
        elif route[0] != view.name:
            owner, owners = route
            if owner not in self.failing_processes and self._forward(
                request, self._get_client(owner)
            ):
                return
            if not any(view.is_healthy(name) for name in owners if name != owner):
                required_processes = (owner,)
        if (
            required_processes
            and not site.closing
            and any(self._check_restarting(name, request) for name in required_processes)
        ):
            self._reactor.callLater(RECONNECT_S, self._serve_later, request)
        else:
            site.router.serve(request)

    def _get_client(self, name: str) -> ForwardingClient:
        client = self._clients.get(name)
        if client is None:
            address = links.link_address(self._token, process_index_of(name))
            client = self._clients[name] = ForwardingClient(
                address,
                self._reactor,
                self._sites[0].budget,
                partial(may_be_up, self._finder.view, name),
            )
        return client

    def _forward(self, request: Request, client: ForwardingClient) -> bool:
        """Forward a request to another process. Return False if that is not possible."""
        # Large bodies are streamed to the owners anyway, and CopyObject sends keep-alive bytes.
        if type(request.body) is not BufferedBody or b"x-amz-copy-source" in request.head.fields:
            return False
        if not client.check_available():
            return False
        try:
            site = request.site
            client.send(request, self._sites.index(site), self.serve, site.router.serve)
        except OSError:
            return False  # This process has no descriptor left.
        return True

    def _check_restarting(self, name: str, request: Request) -> bool:
        """Return True if a process went down recently enough to wait for its restart."""
        client = self._get_client(name)
        client.connect()
        if client.down_since is None and self._finder.view.is_healthy(name):
            return False
        down_since = request.started if client.down_since is None else client.down_since
        return bool(self._reactor.seconds() < down_since + RESTART_WAIT_S)

    def _serve_later(self, request: Request) -> None:
        if not request.finished and request.channel is not None:
            self.serve(request)
