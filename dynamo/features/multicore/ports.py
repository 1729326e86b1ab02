"""The ports of a host: those for clients, which its processes share, and their cluster ports.

The ports for clients have several *lanes*, each with one socket for each port. Linux spreads new
connections over the lanes. The supervisor makes them, and each process inherits all. So a lane can
go to another process at any time, with the connections that wait in it.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import attrs
from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.error import CannotListenError

from dynamo.config import Address, Config
from dynamo.config.machine_check import is_free
from dynamo.config.member_settings import member_config
from dynamo.kernel.hosts import PROCESSES_MAX

SPARE_PORTS = 4
"""Other cluster ports that a process tries if its own is in use."""

Handles = Mapping[tuple[str, int], Sequence[int]]
"""The descriptors of the lanes, for each port."""


class Lanes:
    """The sockets of `count` lanes, which take no connections before a process listens."""

    def __init__(self, count: int) -> None:
        self.count = count
        self.handles: dict[tuple[str, int], list[int]] = {}
        self._sockets: list[socket.socket] = []

    def add_port(self, address: Address) -> None:
        """Give each lane a socket for a port. Raise `OSError` if the port is in use."""
        self._sockets.append(_claim(address))
        handles = self.handles[address] = []
        for _ in range(self.count):
            self._sockets.append(made := _socket(address))
            made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            made.bind(address)
            made.setblocking(False)
            handles.append(made.fileno())

    def shut(self) -> None:
        """Refuse connections until a process listens anew, also if one that hangs has the lanes."""
        for each in self._sockets:
            if each.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                each.shutdown(socket.SHUT_RD)

    def close(self) -> None:
        """Give up the ports."""
        self.shut()
        while self._sockets:
            self._sockets.pop().close()


def _claim(address: Address) -> socket.socket:
    """Return a socket that keeps a port for the processes of this host, and gets no connections.

    Any process of this user could join the port by `SO_REUSEPORT`. But a node first tries it
    without, and this socket makes that fail, also while no process listens. Raise `OSError` if the
    port is in use.
    """
    holder = _socket(address)
    try:
        holder.bind(address)
        # Linux checks for conflicts only once somebody has listened. The port stays bound.
        holder.listen()
        holder.shutdown(socket.SHUT_RD)
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    except OSError:
        holder.close()
        raise
    return holder


@attrs.define(eq=False)
class LanePorts:
    """The sockets of one port on which a process takes clients."""

    ports: list[Any] = attrs.field(factory=list)

    def stopListening(self) -> Deferred[Any]:
        """Leave the next connections to whoever gets the lanes."""
        return gatherResults([maybeDeferred(port.stopListening) for port in self.ports])


def listen_on_lanes(
    handles: Handles,
    lanes: Iterable[int],
    reactor: Any,
    address: tuple[str, int],
    factory: Any,
    backlog: int,
) -> LanePorts:
    """Take the connections to a port that come by these lanes. Raise `CannotListenError`."""
    made = LanePorts()
    try:
        for lane in lanes:
            with socket.socket(fileno=socket.dup(handles[address][lane])) as listener:
                listener.listen(backlog)
                made.ports.append(
                    reactor.adoptStreamPort(listener.fileno(), listener.family, factory)
                )
    except OSError as error:
        raise CannotListenError(*address, error) from None
    return made


def _socket(address: tuple[str, int]) -> socket.socket:
    made = socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    return made


def with_free_port(host: Config, index: int) -> Config:
    """Return the configuration of a member, with another cluster port if its own is in use.

    The first member has the port that the operator has chosen. No two members try the same port.
    """
    for spare in range(SPARE_PORTS + 1) if index else ():
        config = member_config(host, index, index + spare * PROCESSES_MAX)
        # A seed that has not started yet will need its port.
        if config.advertise.cluster not in host.cluster.seeds and is_free(config.listen.cluster):
            return config
    return member_config(host, index)
