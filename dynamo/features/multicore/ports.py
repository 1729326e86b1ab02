"""A host's shared client ports and per-process cluster ports.

A *lane* is one `SO_REUSEPORT` socket per client port. Linux balances connections across lanes.
Every worker inherits all lanes, so the supervisor can reassign one without losing its accept queue.
"""

import socket
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import attrs
from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IReactorSocket

from dynamo.config import Address, Config
from dynamo.config.machine_check import is_address_free
from dynamo.config.member_settings import member_config
from dynamo.kernel.hosts import PROCESSES_MAX

SPARE_PORTS = 4
"""Number of alternative cluster ports that a process tries if its own is in use."""

Handles = Mapping[tuple[str, int], Sequence[int]]
"""The descriptors of the `SO_REUSEPORT` sockets, by listen address."""


class SharedListeners:
    """`count` `SO_REUSEPORT` sockets per port, which refuse connections until a worker listens."""

    def __init__(self, count: int) -> None:
        self.count = count
        self.handles: dict[tuple[str, int], list[int]] = {}
        self._sockets: list[socket.socket] = []

    def add_port(self, address: Address) -> None:
        """Bind `count` sockets to an address. Raise `OSError` if it is in use."""
        self._sockets.append(_reserve_port(address))
        handles = self.handles[address] = []
        for _ in range(self.count):
            self._sockets.append(sock := _make_socket(address))
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            sock.bind(address)
            sock.setblocking(False)
            handles.append(sock.fileno())

    def refuse_connections(self) -> None:
        """Refuse connections until a worker listens again, even if a hung one holds the sockets."""
        for sock in self._sockets:
            if sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                sock.shutdown(socket.SHUT_RD)

    def close(self) -> None:
        self.refuse_connections()
        while self._sockets:
            self._sockets.pop().close()


def _reserve_port(address: Address) -> socket.socket:
    """Reserve a port with a non-listening socket. Raise `OSError` if it is in use.

    Any process of this user could join the port with `SO_REUSEPORT`. Nodes first bind without that
    option, and this socket makes that fail even while no worker is listening.
    """
    holder = _make_socket(address)
    try:
        holder.bind(address)
        # Linux checks for conflicts only after a listen(). The port stays bound.
        holder.listen()
        holder.shutdown(socket.SHUT_RD)
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    except OSError:
        holder.close()
        raise
    return holder


@attrs.define(eq=False)
class WorkerListeners:
    """The sockets on which one worker accepts connections for a port."""

    ports: list[Any] = attrs.field(factory=list)

    def stopListening(self) -> Deferred[Any]:
        """Stop accepting, and leave queued connections to the sockets' next owner."""
        return gatherResults([maybeDeferred(port.stopListening) for port in self.ports])


def listen_on_lanes(
    handles: Handles,
    lanes: Iterable[int],
    reactor: IReactorSocket,
    address: tuple[str, int],
    factory: Any,
    backlog: int,
) -> WorkerListeners:
    """Accept connections on the inherited sockets numbered `lanes`. Raises `CannotListenError`."""
    lane_ports = WorkerListeners()
    try:
        for lane in lanes:
            with socket.socket(fileno=socket.dup(handles[address][lane])) as listener:
                listener.listen(backlog)
                lane_ports.ports.append(
                    reactor.adoptStreamPort(listener.fileno(), listener.family, factory)
                )
    except OSError as error:
        raise CannotListenError(*address, error) from None
    return lane_ports


def _make_socket(address: tuple[str, int]) -> socket.socket:
    sock = socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    return sock


def with_free_port(host: Config, index: int) -> Config:
    """Return a member's configuration, with an alternative cluster port if its own is in use.

    The primary process always uses the configured port. No two members try the same port.
    """
    for attempt in range(SPARE_PORTS + 1) if index else ():
        config = member_config(host, index, index + attempt * PROCESSES_MAX)
        # A seed that has not started yet will need its port.
        if config.advertise.cluster not in host.cluster.seeds and is_address_free(
            config.listen.cluster
        ):
            return config
    return member_config(host, index)
