"""Checks before startup that the demo's ports are free, to give a clear error."""

import errno
import os
from collections.abc import Callable, Iterable
from typing import Any

from twisted.internet.error import CannotListenError
from twisted.internet.protocol import DatagramProtocol, Factory

from dynamo.config import Address
from dynamo.demo.processes import NodeProcess
from dynamo.runtime.node_reactor import INodeReactor


async def find_port_problem(reactor: INodeReactor, nodes: Iterable[NodeProcess]) -> str | None:
    """Return a sentence that says which port cannot be opened and why, or None if all can."""
    for node in nodes:
        listen = node.config.listen
        for key, address, udp in (
            ("api", listen.api, False),
            ("cluster", listen.cluster, False),
            ("cluster", listen.cluster, True),
            ("s3", listen.s3, False),
        ):
            if address is None:
                continue
            # `IReactorUDP` omits the defaults of `listenUDP`.
            open_port: Callable[..., Any] = reactor.listenUDP if udp else reactor.listenTCP
            listener = DatagramProtocol() if udp else Factory()
            try:
                await open_port(address.port, listener, interface=address.host).stopListening()
            except CannotListenError as error:
                return _describe_listen_error(node, key, address, udp, error)
    return None


def _describe_listen_error(
    node: NodeProcess, key: str, address: Address, udp: bool, error: Any
) -> str:
    error_number = getattr(error.socketError, "errno", None)
    port = f"{'UDP' if udp else 'TCP'} port {address}"
    if error_number == errno.EADDRINUSE:
        return (
            f"{port} of {node.name} is in use by another program. Perhaps the demo runs already. "
            f"Stop that program, or change listen.{key} in {node.conf}."
        )
    reason = os.strerror(error_number) if error_number else str(error.socketError)
    return f"{port} of {node.name} cannot be opened ({reason}). Change listen.{key} in {node.conf}."
