"""A simulated Twisted reactor: timers, TCP, UDP, `callFromThread` and name resolution."""

from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.address import IPv4Address
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import (
    IHostnameResolver,
    IHostResolution,
    IResolutionReceiver,
)
from zope.interface import implementer

from dynamo.log import make_logger
from dynamo.runtime.node_reactor import INodeReactor
from sim.world.connections import Connector, StreamPort
from sim.world.network import Machine, Network
from sim.world.schedule import ScheduledCall
from sim.world.udp import DatagramPort

log = make_logger()

current_machine: list[str] = [""]
"""Holds the name of the currently executing machine, or "", for attributing log lines."""


def run_on_machine(machine: Machine, call: ScheduledCall) -> None:
    """Run a call in the context of `machine`, logging exceptions as a real reactor does."""
    previous_name, current_machine[0] = current_machine[0], machine.name
    try:
        call.func(*call.arguments, **call.keywords)
    except Exception:
        log.failure("Unhandled error in an event")
    finally:
        current_machine[0] = previous_name


class ThreadScheduler:
    """The scheduler for a process's simulated threads, which stop while the process is paused."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._schedule = machine.network.schedule

    def seconds(self) -> float:
        return self._schedule.now

    def callLater(
        self, delay: float, func: Callable[..., Any], /, *arguments: Any
    ) -> ScheduledCall:
        return self._schedule.call(delay, self, func, arguments)

    def perform(self, call: ScheduledCall) -> None:
        """Run a call that is due. If the process is paused, the call waits."""
        if not self._machine.defer_if_paused(call):
            run_on_machine(self._machine, call)


@implementer(IHostnameResolver)
@attrs.frozen
class MachineResolver:
    """Resolves the names of simulated machines."""

    network: Network

    def resolveHostName(
        self,
        resolutionReceiver: IResolutionReceiver,
        hostName: str,
        portNumber: int = 0,
        addressTypes: Any = None,
        transportSemantics: str = "TCP",
    ) -> IHostResolution:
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
    """A name lookup that completes synchronously."""

    name: str

    def cancel(self) -> None:
        """Do nothing: the lookup has already completed."""


@implementer(INodeReactor)
class Reactor:
    """The reactor for one lifetime of a simulated process."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.dead = False
        self._missed_calls: list[ScheduledCall] = []
        """They keep alive what was waiting for them, for as long as `World` keeps this reactor."""
        self._schedule = machine.network.schedule

    def end(self) -> None:
        """Stop running this process's calls. `World` closes its connections."""
        self.dead = True

    # Time and calls.

    def seconds(self) -> float:
        return self._schedule.now

    def callLater(
        self, delay: float, callable: Callable[..., Any], *args: Any, **kwargs: Any
    ) -> ScheduledCall:
        assert delay >= 0, f"a delay of {delay} s"
        return self._schedule.call(delay, self, callable, args, kwargs)

    def call_soon(self, func: Callable[..., Any], *arguments: Any) -> None:
        """Schedule `func` as a socket event in the next reactor iteration."""
        self._schedule.call(0.0, self, func, arguments).is_timer = False

    def getDelayedCalls(self) -> list[ScheduledCall]:
        raise NotImplementedError("The simulated reactor cannot list its delayed calls.")

    def callFromThread(self, callable: Callable[..., Any], *args: Any, **kwargs: Any) -> None:
        self._schedule.call(0.0, self, callable, args, kwargs)

    def perform(self, call: ScheduledCall) -> None:
        """Run a call that is due. If the process is paused or busy, the call waits."""
        if self.dead:
            # Leave the call active, so that finalizers of the dead process can still cancel it.
            call.due = True
            self._missed_calls.append(call)
        elif self.machine.admit_call(call):
            run_on_machine(self.machine, call)

    # Network.

    def listenTCP(self, port: int, factory: Any, backlog: int = 50, interface: str = "") -> Any:
        if port in self.machine.tcp:
            raise CannotListenError(interface, port, OSError("Address already in use"))
        stream_port = StreamPort(self, port, factory, backlog)
        stream_port.startListening()
        return stream_port

    def connectTCP(
        self, host: str, port: int, factory: Any, timeout: float = 30.0, bindAddress: Any = None
    ) -> Connector:
        connector = Connector(self, host, port, factory, timeout)
        connector.connect()
        return connector

    def listenUDP(
        self, port: int, protocol: Any, interface: str = "", maxPacketSize: int = 8192
    ) -> DatagramPort:
        if port in self.machine.udp:
            raise CannotListenError(interface, port, OSError("Address already in use"))
        datagram_port = DatagramPort(self, port, protocol)
        datagram_port.startListening()
        return datagram_port

    @property
    def nameResolver(self) -> MachineResolver:
        return MachineResolver(self.machine.network)

    def installNameResolver(self, resolver: IHostnameResolver) -> IHostnameResolver:
        raise NotImplementedError("The simulated reactor knows only the names of its machines.")
