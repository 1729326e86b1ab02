"""A simulated cluster whose links tests can probe with datagrams and streams of their own."""

from typing import Any

from twisted.internet.protocol import ClientFactory, DatagramProtocol, Protocol

from dynamo.kernel.ring.layout.layout import NONE, Layout
from sim.faults.faults import FaultInjector
from sim.world.network import Machine
from sim.world.plan import PlannedFault
from sim.world.reactor import Reactor
from sim.world.world import World

UDP_PORT, TCP_PORT = 9001, 9002


class Ear(DatagramProtocol):
    """A UDP receiver that records each datagram with its time."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.heard: list[tuple[float, bytes]] = []

    def datagramReceived(self, datagram: bytes, addr: Any) -> None:
        self.heard.append((self.world.schedule.now, datagram))


class Line(Protocol):
    """An end of a TCP connection. It records the data with their times, and the reason of its
    end."""

    transport: Any

    def __init__(self, world: World) -> None:
        self.world = world
        self.got = b""
        self.times: list[float] = []
        self.ended = ""

    def dataReceived(self, data: bytes) -> None:
        self.got += data
        self.times.append(self.world.schedule.now)

    def connectionLost(self, reason: Any = None) -> None:
        self.ended = reason.type.__name__


class Lines(ClientFactory):
    """A factory of `Line`, for clients and servers."""

    noisy = False

    def __init__(self, world: World) -> None:
        self.world = world
        self.made: list[Line] = []
        self.failed = ""

    def buildProtocol(self, addr: Any) -> Line:
        self.made.append(Line(self.world))
        return self.made[-1]

    def clientConnectionFailed(self, connector: Any, reason: Any) -> None:
        self.failed = reason.type.__name__


class FakeOracle:
    """An oracle that returns what a test has set, and records in `told` what faults report."""

    def __init__(self) -> None:
        self.is_settled = False
        self.told: list[str] = []
        self.knowing: list[bool] = []
        self.last = NONE

    def check_converged(self) -> bool:
        return self.is_settled

    def record_data_loss(self, name: str, is_detectable: bool = False) -> None:
        self.told.append(name)
        self.knowing.append(is_detectable)

    def has_stale_replica(self, row: bytes) -> bool:
        return False

    @property
    def layout(self) -> Layout:
        return self.last

    def track_node(self, name: str) -> None:
        self.told.append(f"{name} joins")

    def report_removed_serving(self, message: str) -> None:
        self.told.append(message)


class Bench:
    """A running cluster with its faults, and a UDP and a TCP port for probes on every machine."""

    def __init__(self, size: int = 3, *, nodes: bool = True, clients: int = 0) -> None:
        self.world = World(7, size, settings={"cluster": {"partitions": 16}}, traced=True)
        self.oracle = FakeOracle()
        self.faults = FaultInjector(self.world, self.oracle)
        self.ears: dict[str, Ear] = {}
        self.lines: dict[str, Lines] = {}
        self.reactors: dict[str, Reactor] = {}
        if nodes:
            for name in self.world.names:
                self.world.start(name)
        machines = [self.world.hosts[name].machine for name in self.world.names]
        machines += [self.world.client_machine(f"c{n}", n) for n in range(1, clients + 1)]
        for machine in machines:
            self.probe(machine)
        self.world.run_for(2.0)

    def probe(self, machine: Machine) -> None:
        """Open the ports for probes on a machine. Repeat this after its process has ended."""
        reactor = self.reactors[machine.name] = Reactor(machine)
        self.ears[machine.name] = Ear(self.world)
        reactor.listenUDP(UDP_PORT, self.ears[machine.name])
        self.lines[machine.name] = Lines(self.world)
        reactor.listenTCP(TCP_PORT, self.lines[machine.name])

    def ip(self, name: str) -> str:
        """Return the IP address of a machine."""
        return self.reactors[name].machine.ip

    def inject(self, kind: str, *targets: str, seconds: float = 10.0, amount: float = 0.0) -> None:
        """Start a fault now."""
        self.faults.schedule_faults(
            [PlannedFault(at=0.0, kind=kind, targets=targets, seconds=seconds, amount=amount)]
        )
        self.world.run_for(0.0)

    def tell(self, here: str, there: str, times: int = 1, within: float = 1.0) -> int:
        """Send datagrams one by one, and return how many arrive within `within` seconds each."""
        port = self.reactors[here].machine.udp[UDP_PORT]
        before = len(self.ears[there].heard)
        for number in range(times):
            port.write(b"%d" % number, (self.ip(there), UDP_PORT))
            self.world.run_for(within)
        return len(self.ears[there].heard) - before

    def connect(self, here: str, there: str, within: float = 1.0) -> tuple[Line, Line]:
        """Open a connection and return both ends."""
        factory = Lines(self.world)
        self.reactors[here].connectTCP(self.ip(there), TCP_PORT, factory)
        self.world.run_for(within)
        return factory.made[0], self.lines[there].made[-1]

    def hears(self, here: str, there: str) -> tuple[bool, bool]:
        """Return whether a datagram arrives, for each direction."""
        return bool(self.tell(here, there)), bool(self.tell(there, here))
