"""The reactor of one simulated process, with virtual time and the ports of a simulated machine.

It offers what a node and the simulated clients use of a Twisted reactor: `IReactorTime`,
`IReactorTCP`, `IReactorUDP`, `callFromThread` and a name resolver. It never touches the real
machine. When the process ends, its pending calls no longer run.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.address import IPv4Address
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import (
    IHostnameResolver,
    IHostResolution,
    IReactorFromThreads,
    IReactorPluggableNameResolver,
    IReactorTCP,
    IReactorTime,
    IReactorUDP,
    IResolutionReceiver,
)
from zope.interface import implementer

from dynamo.log import make_logger
from dynamo.sim.world.connections import Connector, StreamPort
from dynamo.sim.world.network import Machine, Network
from dynamo.sim.world.schedule import Call
from dynamo.sim.world.udp import DatagramPort

log = make_logger()

current: list[str] = [""]
"""Its only element is the name of the machine whose process runs now, or "". Log lines show it."""


def take_turn(machine: Machine, call: Call) -> None:
    """Run a call as the process of `machine`. Like a reactor, log an exception and go on."""
    before, current[0] = current[0], machine.name
    try:
        call.act(*call.arguments, **call.keywords)
    except Exception:
        log.failure("Unhandled error in an event")
    finally:
        current[0] = before


class Threads:
    """The clock and timers for the threads of a machine's process.

    The threads stand still while the process is paused.
    """

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._schedule = machine.network.schedule

    def seconds(self) -> float:
        return self._schedule.now

    def callLater(self, delay: float, act: Callable[..., Any], /, *arguments: Any) -> Call:
        return self._schedule.call(delay, self, act, arguments)

    def perform(self, call: Call) -> None:
        """Run a call that is due. If the process is paused, the call waits."""
        if not self._machine.holds(call):
            take_turn(self._machine, call)


@implementer(IHostnameResolver)
@attrs.frozen
class MachineNames:
    """The names of the machines in a simulated network."""

    network: Network

    def resolveHostName(
        self,
        resolutionReceiver: IResolutionReceiver,
        hostName: str,
        portNumber: int = 0,
        addressTypes: Any = None,
        transportSemantics: str = "TCP",
    ) -> IHostResolution:
        """Tell the receiver the IP address of a machine, or nothing if there is no such machine."""
        resolution = Resolution(hostName)
        resolutionReceiver.resolutionBegan(resolution)
        ip = self.network.names.get(hostName)
        if ip is not None:
            resolutionReceiver.addressResolved(IPv4Address("TCP", ip, portNumber))
        resolutionReceiver.resolutionComplete()
        return resolution


@implementer(IHostResolution)
@attrs.frozen
class Resolution:
    """The search for the address of one name. It ends at once."""

    name: str

    def cancel(self) -> None:
        """Do nothing, because the search has ended."""


@implementer(
    IReactorTime, IReactorTCP, IReactorUDP, IReactorFromThreads, IReactorPluggableNameResolver
)
class Reactor:
    """The reactor of one process on `machine`, from the start of the process to its end."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.dead = False
        self._schedule = machine.network.schedule

    def end(self) -> None:
        """End the process, so that none of its calls run any more. `World` closes its
        connections."""
        self.dead = True

    # Time and calls.

    def seconds(self) -> float:
        return self._schedule.now

    def callLater(self, delay: float, callable: Callable[..., Any], *a: Any, **kw: Any) -> Call:
        assert delay >= 0, f"a delay of {delay} s"
        return self._schedule.call(delay, self, callable, a, kw)

    def soon(self, act: Callable[..., Any], *arguments: Any) -> None:
        """Run `act` in the next turn of the process, because something happened at a socket."""
        self._schedule.call(0.0, self, act, arguments).timed = False

    def getDelayedCalls(self) -> list[Call]:
        raise NotImplementedError("The simulated reactor cannot list its delayed calls.")

    def callFromThread(self, callable: Callable[..., Any], *a: Any, **kw: Any) -> None:
        self._schedule.call(0.0, self, callable, a, kw)

    def perform(self, call: Call) -> None:
        """Run a call that is due. If the process is paused or busy, the call waits."""
        if self.dead:
            # It never runs. So it can be cancelled when the process's coroutines are collected.
            call.due = True
        elif self.machine.admits(call):
            take_turn(self.machine, call)

    # Network.

    def listenTCP(self, port: int, factory: Any, backlog: int = 50, interface: str = "") -> Any:
        if port in self.machine.tcp:
            raise CannotListenError(interface, port, OSError("Address already in use"))
        made = StreamPort(self, port, factory, backlog)
        made.startListening()
        return made

    def connectTCP(
        self, host: str, port: int, factory: Any, timeout: float = 30.0, bindAddress: Any = None
    ) -> Connector:
        made = Connector(self, host, port, factory, timeout)
        made.connect()
        return made

    def listenUDP(
        self, port: int, protocol: Any, interface: str = "", maxPacketSize: int = 8192
    ) -> DatagramPort:
        if port in self.machine.udp:
            raise CannotListenError(interface, port, OSError("Address already in use"))
        made = DatagramPort(self, port, protocol)
        made.startListening()
        return made

    @property
    def nameResolver(self) -> MachineNames:
        return MachineNames(self.machine.network)

    def installNameResolver(self, resolver: IHostnameResolver) -> IHostnameResolver:
        raise NotImplementedError("The simulated reactor knows only the names of its machines.")
