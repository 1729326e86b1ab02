"""The simulated network of machines and one-way links.

Faults act on links. Datagrams may be lost; TCP data is only delayed, until the connection times out
after `TCP_TIMEOUT_S`.
"""

from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Any, Literal, Protocol

import attrs
from twisted.internet.interfaces import IDelayedCall

from sim.world.schedule import ScheduledCall, VirtualTimeScheduler
from sim.world.trace import TraceRecorder

TCP_TIMEOUT_S = 924.6
"""TCP retransmission timeout, as with Linux's default `tcp_retries2` of 15 (ip-sysctl.rst)."""

RETRANSMIT_S = 0.4
"""Maximum delay until blocked TCP data is retransmitted over a restored link."""

PACKET_SPACING_S = 0.00001
"""Spacing between buffered packets when a link releases them."""

BUFFERED_PACKETS_MAX = 1000
"""Packets that a link can buffer (Linux's `txqueuelen`), excluding established TCP streams."""

READS_FIRST_ODDS = 0.75
"""Probability that a resumed process services its sockets before its timers."""

FIRST_EPHEMERAL_PORT = 32768
"""The first port for outgoing connections. Linux uses 32768 to 60999 by default."""


@attrs.define(eq=False)
class Link:
    """A link in one direction, from one machine to another."""

    latency: float
    """Minimum one-way delay in seconds."""

    jitter: float
    """Maximum additional random delay in seconds."""

    bandwidth: float
    """TCP throughput in bytes per second."""

    loss: float = 0.0
    """Probability that a datagram is lost."""

    duplication: float = 0.0
    """Probability that a datagram is duplicated."""

    cut: bool = False
    """True while all traffic is dropped."""

    stalled: bool = False
    """True while TCP traffic is blocked."""

    firewall: Literal["", "drop", "refuse"] = ""
    """Firewall action for connections initiated in this direction only."""

    holding: bool = False
    """True while the link buffers packets for later delivery."""

    buffered_packets: list[Callable[[], None]] = attrs.field(factory=list)
    """Delivery callbacks of the buffered packets, in order."""

    blocked_pipes: dict[Any, None] = attrs.field(factory=dict)
    """TCP streams (`tcp_pipe.Pipe`) blocked on this link, in order."""

    @property
    def is_blocked(self) -> bool:
        return self.cut or self.stalled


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
        self.event_cost_s = 0.0
        """Simulated CPU time per event, in seconds, to model a slow machine."""
        self.message_cost_s = 0.0
        """Simulated CPU time for each datagram or piece of TCP data, sent or received."""
        self.cpu_s = 0.0
        """Total CPU time spent on messages."""
        self.udp: dict[int, Any] = {}
        """`DatagramPort`s by port number."""
        self.tcp: dict[int, Any] = {}
        """Listening `StreamPort`s by port number."""
        self.endpoints: dict[Any, None] = {}
        """The local `TcpEndpoint` of each open connection."""
        self._busy_until = 0.0
        self._deferred_calls: list[ScheduledCall] = []
        self._last_port = FIRST_EPHEMERAL_PORT

    def ephemeral_port(self) -> int:
        self._last_port += 1
        if self._last_port > 60999:
            self._last_port = FIRST_EPHEMERAL_PORT
        return self._last_port

    def pause(self) -> None:
        """Pause the process. Its calls wait until `resume`."""
        self.paused = True

    def resume(self) -> None:
        """Resume the process, and run the calls that became due during the pause.

        A real process is usually paused while polling, so socket events usually run before timers.
        """
        self.paused = False
        now = self.network.schedule.now
        # During the pause, a call may have been cancelled, rescheduled or queued twice.
        due_calls = [c for c in dict.fromkeys(self._deferred_calls) if c.due and c.getTime() <= now]
        self._deferred_calls.clear()
        timers_first = self.network.rng.random() >= READS_FIRST_ODDS
        for call in sorted(due_calls, key=lambda call: call.is_timer != timers_first):
            call.reschedule(now)

    def end_process(self) -> None:
        """Release the ports and pending calls of a terminated process."""
        self.udp.clear()
        self.tcp.clear()
        self._deferred_calls.clear()
        self.paused = False
        self.event_cost_s = self._busy_until = 0.0

    def defer_if_paused(self, call: ScheduledCall) -> bool:
        """If the process is paused, defer `call` until `resume` and return True."""
        if self.paused:
            call.due = True
            self._deferred_calls.append(call)
        return self.paused

    def charge_message_cpu(self) -> None:
        """Keep the process busy for the cost of one message, which delays its later calls."""
        if self.message_cost_s:
            self.cpu_s += self.message_cost_s
            self._busy_until = max(self._busy_until, self.network.schedule.now)
            self._busy_until += self.message_cost_s

    def admit_call(self, call: ScheduledCall) -> bool:
        """Return True if `call` may run now. Otherwise defer it until the process is available."""
        schedule = self.network.schedule
        if self.defer_if_paused(call):
            return False
        if self.event_cost_s or self.message_cost_s:
            if schedule.now < self._busy_until:
                call.due = True
                call.reset(self._busy_until - schedule.now)
                return False
            self._busy_until = schedule.now + self.event_cost_s
        return True


class SocketOwner(Protocol):
    """The interface that simulated sockets require of their process."""

    machine: Machine
    dead: bool

    def call_soon(self, func: Callable[..., Any], *arguments: Any) -> None:
        """Schedule `func` as a socket event in the next reactor iteration."""

    def callLater(self, delay: float, func: Callable[..., Any], /, *arguments: Any) -> IDelayedCall:
        """See `IReactorTime`."""


class Network:
    def __init__(self, schedule: VirtualTimeScheduler, rng: Random, trace: TraceRecorder) -> None:
        self.schedule = schedule
        self.rng = rng
        self.trace = trace
        self.machines: dict[str, Machine] = {}
        """The machines by IP address."""
        self.names: dict[str, str] = {}
        """The IP addresses of the machines by name."""
        self.dead_references: list[object] = []
        """The objects of the processes that were killed on any machine."""
        self._paths: dict[tuple[str, str], Link] = {}

    def add_machine(self, name: str, ip: str) -> Machine:
        machine = self.machines[ip] = Machine(self, name, ip)
        self.names[name] = ip
        return machine

    def path(self, source_ip: str, destination_ip: str) -> Link:
        link = self._paths.get((source_ip, destination_ip))
        if link is None:
            link = Link(
                latency=self.rng.uniform(0.0001, 0.001),
                jitter=self.rng.uniform(0.0, 0.0005),
                bandwidth=125e6,
            )
            self._paths[source_ip, destination_ip] = link
        return link

    def paths(self, sources: Iterable[str], destinations: Iterable[str]) -> list[Link]:
        """Return all links from an address in `sources` to another address in `destinations`."""
        destination_ips = list(destinations)
        return [self.path(a, b) for a in sources for b in destination_ips if a != b]

    def links_both_ways(self, side_a: Sequence[str], side_b: Sequence[str]) -> list[Link]:
        return self.paths(side_a, side_b) + self.paths(side_b, side_a)

    def open(self, path: Link) -> None:
        """Unblock a link, and deliver its pending data."""
        path.cut = path.holding = path.stalled = False
        self.release_packets(path)
        pipes, path.blocked_pipes = path.blocked_pipes, {}
        for pipe in pipes:
            pipe.retransmit(self.rng.uniform(0.0, RETRANSMIT_S))

    def buffer_packet(self, path: Link, deliver: Callable[[], None]) -> None:
        """Buffer a packet on a link, or drop it if the buffer is full."""
        if len(path.buffered_packets) < BUFFERED_PACKETS_MAX:
            path.buffered_packets.append(deliver)

    def release_packets(self, path: Link) -> None:
        """Deliver a link's buffered packets in order."""
        packets, path.buffered_packets = path.buffered_packets, []
        delay_s = self.delay(path) if packets else 0.0
        for number, deliver in enumerate(packets):
            self.call_later(delay_s + number * PACKET_SPACING_S, deliver)

    def power_on(self, machine: Machine) -> None:
        """Power a machine on, and deliver pending TCP data over its unblocked links."""
        machine.up = True
        for (_, destination_ip), path in self._paths.items():
            if destination_ip == machine.ip and not path.is_blocked:
                self.open(path)

    def delay(self, path: Link) -> float:
        """Return a random one-way packet delay, in seconds."""
        return path.latency + path.jitter * self.rng.random()

    def endpoints_between(self, local: Machine, remote: Machine) -> list[Any]:
        """Return the local endpoints of all connections between `local` and `remote`."""
        return [endpoint for endpoint in local.endpoints if endpoint.peer_machine is remote]

    def call_later(self, seconds: float, func: Callable[..., Any], *arguments: Any) -> None:
        """Schedule a network event, which is unaffected by paused or dead machines."""
        self.schedule.call(seconds, None, func, arguments)
