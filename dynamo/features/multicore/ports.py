"""The ports of a host: those for clients, which its processes share, and their cluster ports."""

from __future__ import annotations

import socket
from typing import Any

from twisted.internet.error import CannotListenError

from dynamo.config import Address, Config
from dynamo.config.machine_check import is_free
from dynamo.config.member_settings import member_config
from dynamo.kernel.hosts import PROCESSES_MAX

SPARE_PORTS = 4
"""Other cluster ports that a process tries if its own is in use."""


def claim(address: Address) -> socket.socket:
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


def listen_shared(reactor: Any, address: tuple[str, int], factory: Any, backlog: int) -> Any:
    """Listen beside the other processes of the host. The system spreads the connections."""
    try:
        with _socket(address) as listener:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            listener.bind(address)
            listener.listen(backlog)
            listener.setblocking(False)
            return reactor.adoptStreamPort(listener.fileno(), listener.family, factory)
    except OSError as error:
        raise CannotListenError(*address, error) from None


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
