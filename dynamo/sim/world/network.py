"""The simulated network: machines, and the links between them.

Network faults act on links. They lose datagrams, delay streams, or cut one direction or both. A
stream never loses or reorders bytes. Bytes that cannot pass are sent again later, as TCP does.
After `GIVE_UP_S` the sender learns that the connection is lost.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Any, Literal, Protocol

import attrs

from dynamo.sim.world.schedule import Call, Schedule
from dynamo.sim.world.trace import Trace

GIVE_UP_S = 924.6
"""Seconds until the sender of a blocked stream learns that the connection is lost. Linux tries at
least this long with its default of 15 for `tcp_retries2` (ip-sysctl.rst)."""

RETRANSMIT_S = 0.4
"""Longest time in seconds until waiting stream data arrives after a link has opened again."""

PACKET_S = 0.00001
"""Seconds between the arrivals of two packets that were held back."""

HELD_MAX = 1000
"""Number of packets that a link can hold back (Linux's `txqueuelen`). Data of open streams does
not count."""

READS_FIRST = 0.75
"""Share of the resumed processes that read their sockets before their timers fire."""

EPHEMERAL = 32768
"""The first port for outgoing connections. Linux uses 32768 to 60999 by default."""


@attrs.define(eq=False)
class Link:
    """A link in one direction, from one machine to another."""

    latency: float
    """The shortest time that a packet takes, in seconds."""

    jitter: float
    """The longest random delay that is added to the latency, in seconds."""

    bandwidth: float
    """Bytes per second for streams."""

    loss: float = 0.0
    """Share of the datagrams that are lost."""

    twice: float = 0.0
    """Share of the datagrams that arrive twice."""

    cut: bool = False
    """True while nothing passes."""

    stalled: bool = False
    """True while no data of streams passes."""

    firewall: Literal["", "drop", "refuse"] = ""
    """The fate of the connections that this end opens. Those of the other end still work."""

    holding: bool = False
    """True while the link holds packets back, to deliver them later."""

    held: list[Callable[[], None]] = attrs.field(factory=list)
    """The functions that deliver the packets held back, in order."""

    waiting: dict[Any, None] = attrs.field(factory=dict)
    """Streams (`tcp_pipe.Pipe`) with data that could not pass, in order."""


class Machine:
    """A machine with an IP address, on which one process can run."""

    def __init__(self, network: Network, name: str, ip: str) -> None:
        self.network = network
        self.name = name
        self.ip = ip
        self.up = True
        """True while the machine has power."""
        self.paused = False
        """True while the process is paused, for instance by SIGSTOP or by a hypervisor. The kernel
        still accepts connections, and keeps incoming data until its buffers are full."""
        self.burden = 0.0
        """Seconds of work that each event costs the process. This makes a machine slow."""
        self.udp: dict[int, Any] = {}
        """Each open `DatagramPort` by its number."""
        self.tcp: dict[int, Any] = {}
        """Each listening `StreamPort` by its number."""
        self.ends: dict[Any, None] = {}
        """This machine's `TcpEndpoint` of each of its connections."""
        self._busy_until = 0.0
        self._held: list[Call] = []
        self._ephemeral = EPHEMERAL

    def ephemeral_port(self) -> int:
        """Return a port number for an outgoing connection."""
        self._ephemeral += 1
        if self._ephemeral > 60999:
            self._ephemeral = EPHEMERAL
        return self._ephemeral

    def pause(self) -> None:
        """Pause the process. Its calls wait until `resume`."""
        self.paused = True

    def resume(self) -> None:
        """Let the process go on. It now handles all calls that fell due while it was paused.

        A process mostly sleeps while it waits for its sockets. Then it first reads what they have,
        in the order of arrival, and its timers fire after that. Otherwise the timers fire first.
        """
        self.paused = False
        now = self.network.schedule.now
        # While the process was paused, a call may have been cancelled, moved or held twice.
        held = [c for c in dict.fromkeys(self._held) if c.due and c.getTime() <= now]
        self._held.clear()
        timers_first = self.network.rng.random() >= READS_FIRST
        for call in sorted(held, key=lambda call: call.timed != timers_first):
            call.move(now)

    def end_process(self) -> None:
        """Remove everything that belonged to the process, because it has ended."""
        self.udp.clear()
        self.tcp.clear()
        self._held.clear()
        self.paused = False
        self.burden = self._busy_until = 0.0

    def holds(self, call: Call) -> bool:
        """Return True if the process is paused. The call then runs after `resume`."""
        if self.paused:
            call.due = True
            self._held.append(call)
        return self.paused

    def admits(self, call: Call) -> bool:
        """Return True if the call may run now. If the process is paused or busy, the call runs
        later."""
        schedule = self.network.schedule
        if self.holds(call):
            return False
        if self.burden:
            if schedule.now < self._busy_until:
                call.due = True
                call.reset(self._busy_until - schedule.now)
                return False
            self._busy_until = schedule.now + self.burden
        return True


class SocketOwner(Protocol):
    """The process on a machine, as far as its sockets know it."""

    machine: Machine
    dead: bool

    def soon(self, act: Callable[..., Any], *arguments: Any) -> None:
        """Run `act` in the next turn of the process, because something happened at a socket."""


class Network:
    """All machines, and the links between them."""

    def __init__(self, schedule: Schedule, rng: Random, trace: Trace) -> None:
        self.schedule = schedule
        self.rng = rng
        self.trace = trace
        self.machines: dict[str, Machine] = {}
        """The machines by IP address."""
        self.names: dict[str, str] = {}
        """The IP addresses of the machines by name."""
        self._paths: dict[tuple[str, str], Link] = {}

    def machine(self, name: str, ip: str) -> Machine:
        """Add a machine."""
        made = self.machines[ip] = Machine(self, name, ip)
        self.names[name] = ip
        return made

    def path(self, here: str, there: str) -> Link:
        """Return the link from one IP address to another."""
        found = self._paths.get((here, there))
        if found is None:
            found = Link(
                latency=self.rng.uniform(0.0001, 0.001),
                jitter=self.rng.uniform(0.0, 0.0005),
                bandwidth=125e6,
            )
            self._paths[here, there] = found
        return found

    def paths(self, here: Iterable[str], there: Iterable[str]) -> list[Link]:
        """Return all links from an address in `here` to another address in `there`."""
        ends = list(there)
        return [self.path(a, b) for a in here for b in ends if a != b]

    def paths_both_ways(self, here: Sequence[str], there: Sequence[str]) -> list[Link]:
        return self.paths(here, there) + self.paths(there, here)

    def open(self, path: Link) -> None:
        """Remove all blocks from a link, and deliver what waited."""
        path.cut = path.holding = path.stalled = False
        self.let_go(path)
        waiting, path.waiting = path.waiting, {}
        for pipe in waiting:
            pipe.go_on(self.rng.uniform(0.0, RETRANSMIT_S))

    def hold(self, path: Link, arrive: Callable[[], None]) -> None:
        """Hold back a packet on its link. If the link holds too many already, the packet is
        lost."""
        if len(path.held) < HELD_MAX:
            path.held.append(arrive)

    def let_go(self, path: Link) -> None:
        """Deliver the packets that a link has held back, in their order."""
        held, path.held = path.held, []
        at = self.delay(path) if held else 0.0
        for number, arrive in enumerate(held):
            self.later(at + number * PACKET_S, arrive)

    def power_on(self, machine: Machine) -> None:
        """Give a machine power. If a link to it is not blocked, waiting stream data arrives."""
        machine.up = True
        for (_, there), path in self._paths.items():
            if there == machine.ip and not path.cut and not path.stalled:
                self.open(path)

    def delay(self, path: Link) -> float:
        """Draw the time that one packet takes, in seconds."""
        return path.latency + path.jitter * self.rng.random()

    def between(self, here: Machine, there: Machine) -> list[Any]:
        """Return the ends at `here` of all connections between two machines."""
        return [end for end in here.ends if end.far_machine is there]

    def later(self, seconds: float, act: Callable[..., Any], *arguments: Any) -> Call:
        """Schedule a call of the network, which runs whatever happens to the machines."""
        return self.schedule.call(seconds, None, act, arguments)
