"""A simulated cluster: machines with disks and clocks, and the nodes that run on them.

    world = World(seed=7, size=5)
    for name in world.names:
        world.start(name)
    world.run_for(10.0)

A node can terminate in three ways:

- `stop`: gracefully, as with SIGTERM.
- `kill`: as with SIGKILL. The machine refuses connections, and unsynced writes survive.
- `cut_power`: the machine becomes unresponsive, and unsynced writes may be lost.

Each process of a host is modelled as a separate machine and disk, so that it can fail alone.
"""

from collections.abc import Callable, Mapping, Sequence
from copy import deepcopy
from functools import partial
from random import Random
from typing import Any

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.config import Config, build
from dynamo.config.first_start import Preparation
from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.coordinator.bodies.uploads import LARGE_CHUNK_FACTOR
from dynamo.kernel.hosts import host_of, is_first, member_name, members_by_host, process_index_of
from dynamo.kernel.ring.layout.host_disks import HostDisk, HostDiskList
from dynamo.runtime.folder import MemoryFolder
from sim.world.chunk_notes import SimChunkNotes
from sim.world.disk import SimulatedDrive
from sim.world.message_text import CLUSTER
from sim.world.network import Machine, Network
from sim.world.open_node import InspectableNode
from sim.world.random_lag import RandomLagTracker
from sim.world.reactor import Reactor, ThreadScheduler, current_machine
from sim.world.schedule import START_S, VirtualTimeScheduler, WallClock
from sim.world.tcp_pipe import FIN
from sim.world.trace import TraceRecorder

API_PORT = 8001
S3_PORT = 9001
CLUSTER_PORT = 7001

COLD_CACHE_ODDS = 0.3
"""Fraction of machines whose store does not fit into the page cache."""


@attrs.define(eq=False)
class Host:
    """The machine, disk, clock and configuration of one node. They persist across restarts."""

    name: str
    machine: Machine

    drive: SimulatedDrive

    wall_clock: WallClock

    config: Config

    node: InspectableNode | None = None
    reactor: Reactor | None = None
    """The node's reactor, or None while the node is down."""

    start_error: str = ""
    """Why the last start has failed, or ""."""

    start_count: int = 0

    data_folder: MemoryFolder = attrs.field(factory=MemoryFolder)
    """The operator's marker files in the data directory."""


class World:
    """A simulated cluster, fully determined by `seed`.

    The first `founders` hosts bootstrap it; with 0, all do and the ring never changes. `settings`
    are extra configuration sections, in which `listen` gives only port numbers. `write` receives
    trace lines, from the start if `traced`. A host may grow to `processes_max` processes. See
    `Plan` for the remaining arguments.
    """

    mixes_chunk_sizes = False
    """True if `chunk_bytes` is the large chunk size, which bodies get from twice that length."""

    has_random_preference = False
    """True if the nodes that start from now on guess at random which hosts lag."""

    def __init__(
        self,
        seed: int | str,
        size: int,
        *,
        founders: int = 0,
        settings: dict[str, Any] | None = None,
        write: Callable[[str], object] | None = None,
        traced: bool = False,
        processes: Mapping[str, int] | None = None,
        processes_max: int = 1,
        disks: Mapping[str, Sequence[int]] | None = None,
        has_ssds: bool = False,
        chunk_bytes: int = 0,
    ) -> None:
        self.seed = seed
        self._chunk_bytes, self._has_ssds = chunk_bytes, has_ssds
        self.schedule = VirtualTimeScheduler()
        self.trace = TraceRecorder(self.schedule.seconds, write, on=traced)
        self.network = Network(self.schedule, Random(f"{seed}:network"), self.trace)
        self.hosts: dict[str, Host] = {}
        self.calm_since: float | None = self.schedule.now
        """When the last fault ended, or None while one is active."""
        self.settings = settings or {}
        self._founders = founders or size
        self.only_crashes_since: float | None = float("-inf")
        """When the last fault other than a crash or restart ended, or None while one is active."""
        hosts = [f"n{number}" for number in range(1, size + 1)]
        self.process_counts = {host: (processes or {}).get(host, 1) for host in hosts}
        """The number of processes in the configuration of each host."""
        self.disks = {host: HostDiskList() for host in hosts}
        """Each host's configured disks. If present, they override its process count."""
        for host, sizes in (disks or {}).items():
            self.disks[host].entries = tuple(HostDisk(i, s, i) for i, s in enumerate(sizes) if s)
        self.names = [
            member_name(h, i)
            for h in hosts
            for i in range(max(self.process_counts[h], processes_max))
        ]
        """All possible node names, including spare machines."""
        self._by_host = members_by_host(self.names)
        self.members = tuple(n for h in hosts[: self._founders] for n in self.configured_members(h))
        """The members of the ring, as far as the simulator knows."""
        self.has_ring_changes = bool(founders)
        """True if the ring may change during the run."""
        self.absent = dict.fromkeys(name for name in self.names if name not in self.members)
        """Nodes that have not joined the cluster yet, or have left it."""
        self.member_since = dict.fromkeys(self.members, float("-inf"))
        """Virtual time at which each member first started as a member."""
        self._add_machines(hosts)

    # The machines.

    def _add_machines(self, hosts: Sequence[str]) -> None:
        for name in self.names:
            self.hosts[name] = self.make_host(name, _make_ip(name, hosts.index(host_of(name)) + 1))

    def make_host(self, name: str, ip: str) -> Host:
        """Add a machine with an empty disk to the network, configured as the node `name`."""
        machine = self.network.add_machine(name, ip)
        has_cold_cache = Random(f"{self.seed}:memory:{name}").random() < COLD_CACHE_ODDS
        drive = SimulatedDrive(
            ThreadScheduler(machine),
            Random(f"{self.seed}:disk:{name}"),
            has_cold_cache=has_cold_cache,
        )
        if self._has_ssds:
            drive.chunk_files.notes = SimChunkNotes()
        # Real clocks are a little wrong even if they are synchronized.
        clock_offset_s = Random(f"{self.seed}:clock:{host_of(name)}").uniform(-0.05, 0.05)
        wall_clock = WallClock(self.schedule, clock_offset_s)
        return Host(name, machine, drive, wall_clock, self._make_config(name, ip))

    def _make_config(self, name: str, ip: str, weight: float = 1.0) -> Config:
        # These are the addresses of the first two machines.
        seeds = ["10.0.0.2", "10.0.0.3"][: self._founders]
        host = host_of(name)
        if not is_first(name):
            seeds = [self.hosts[host].machine.ip]
        elif self.has_ring_changes and self.hosts:
            primaries = [n for n in self.members if n in self.hosts and is_first(n) and n != name]
            seeds = [self.hosts[primary].machine.ip for primary in primaries] or seeds
        sections = deepcopy(self.settings)
        sections.setdefault("cluster", {}).update(
            name=CLUSTER, seeds=[f"{seed}:{CLUSTER_PORT}" for seed in seeds]
        )
        sections.setdefault("node", {}).update(name=host, data_dir="/disk", weight=weight)
        ports = {"api": API_PORT, "cluster": CLUSTER_PORT, **sections.get("listen", {})}
        sections["listen"] = {name: f"{ip}:{port}" for name, port in ports.items()}
        # Other machines can reach every simulated node.
        config = build({"access": "open", **sections})
        return replace(
            config, node=replace(config.node, name=name, processes=self.process_counts[host])
        )

    def client_machine(self, name: str, number: int) -> Machine:
        """Add a machine for a client. `number` determines its address."""
        return self.network.add_machine(name, f"10.1.0.{number}")

    def address(self, name: str, port: int = API_PORT) -> tuple[str, int]:
        return self.hosts[name].machine.ip, port

    def processes_of(self, host: str) -> tuple[str, ...]:
        """Return the names of all possible processes of a host, including unused ones."""
        return self._by_host[host]

    def configured_members(self, host: str) -> tuple[str, ...]:
        """Return the member names that a host's configuration specifies."""
        if disks := self.disks[host].entries:
            indexes = {0, *(disk.index for disk in disks if disk.state == "stays")}
            return tuple(member_name(host, index) for index in sorted(indexes))
        return self._by_host[host][: self.process_counts[host]]

    def present_nodes(self) -> list[str]:
        """Return the names of the nodes that belong to the cluster, running or not."""
        return [name for name in self.names if name not in self.absent]

    def set_weight(self, name: str, weight: float) -> None:
        """Change the weight in a node's configuration. It takes effect when the node starts
        again."""
        host = self.hosts[name]
        host.config = self._make_config(name, host.machine.ip, weight)

    def present_processes(self, host: str) -> list[str]:
        """Return the processes of a host that belong to the cluster, running or not."""
        return [name for name in self._by_host[host] if name not in self.absent]

    def admit(self, name: str, weight: float = 1.0) -> None:
        """Add a node to the cluster with an empty disk, without starting it."""
        self.hosts[name].drive.wipe()
        self.absent.pop(name)
        self.member_since[name] = self.schedule.now
        self.set_weight(name, weight)

    # The nodes.

    def start(self, name: str, preparation: Preparation | None = None) -> bool:
        """Start a node, and switch its machine on if necessary. Return True if the node came up.

        `preparation` replaces the machine's configuration for this start.
        """
        host = self.hosts[name]
        assert host.node is None, f"{name} is running"
        if not host.machine.up:
            self.network.power_on(host.machine)
        host.start_count += 1
        host.start_error = ""
        host.reactor = Reactor(host.machine)
        rng = Random(f"{self.seed}:node:{name}:{host.start_count}")
        if preparation is None and self.has_ring_changes and self.elapsed():
            # Regenerate the configuration with the current members as seeds, as an operator would.
            self.set_weight(name, host.config.node.weight)
        env = Environment(
            reactor=host.reactor,
            rng=rng,
            random_bytes=rng.randbytes,
            wall_clock=host.wall_clock,
            open_disk=host.drive.open,
            disks=self.disks.get(host_of(name), HostDiskList()),
            data_folder=host.data_folder,
        )
        node = InspectableNode(preparation or Preparation(host.config), env)
        # A node that has left the cluster ends its process.
        node.on_left = partial(self.schedule.callLater, 0.0, self._stop_departed, name, node)
        self.trace.add(name, f"starts ({host.start_count})")
        host.node = node
        current_machine[0] = name
        try:
            node.startService()
        except SystemExit as error:
            self.trace.add(name, f"does not start: {error}")
            host.start_error = str(error)
            host.drive.kill()
            self._end_process(host)
            return False
        finally:
            current_machine[0] = ""
        if self._chunk_bytes:
            bodies = node.coordinator.bodies
            bodies.chunk_bytes = self._chunk_bytes
            if self.mixes_chunk_sizes:
                bodies.chunk_bytes //= LARGE_CHUNK_FACTOR
                bodies.large_body_bytes = 2 * self._chunk_bytes
            bodies.inline_max = bodies.chunk_bytes - 1
        if self.has_random_preference:
            replication = node.coordinator.replicas.replication
            lag_rng = Random(f"{self.seed}:preference:{name}:{host.start_count}")
            replication.lag = RandomLagTracker(replication, lag_rng)
        return True

    def _stop_departed(self, name: str, node: InspectableNode) -> None:
        if self.hosts[name].node is node and node.running:
            self.stop(name)

    def stop(self, name: str) -> Deferred[None]:
        """Ask a node to stop, as SIGTERM does. The Deferred fires when the process has ended.

        A paused node stops only after it has been resumed.
        """
        host = self.hosts[name]
        node = host.node
        assert node is not None, f"{name} is not running"
        self.trace.add(name, "is asked to stop")

        def end_process(result: object) -> object:
            if host.node is node:
                self._end_process(host)
            return result

        def stop() -> None:
            node.stopService().addBoth(end_process).addBoth(stopped.callback)

        stopped: Deferred[None] = Deferred()
        assert host.reactor is not None
        host.reactor.call_soon(stop)
        return stopped

    def kill(self, name: str) -> None:
        """End a node's process, as `kill -9` does. Its machine stays up."""
        self.trace.add(name, "is killed")
        host = self.hosts[name]
        self._keep_memory(host)
        host.drive.kill()
        self._end_process(host)

    def cut_power(self, name: str) -> None:
        self.trace.add(name, "loses power")
        host = self.hosts[name]
        host.machine.up = False
        self._keep_memory(host)
        host.drive.crash()
        self._end_process(host)

    def _keep_memory(self, host: Host) -> None:
        """Keep a killed process's objects from being finalized, as they never are in a real one.

        Otherwise a failed Deferred that a request had yet to await would log an unhandled error.
        """
        objects = (host.node, host.reactor, host.drive, *host.machine.endpoints)
        self.network.dead_references.append(objects)

    def _end_process(self, host: Host) -> None:
        """End a node's process. If the machine has power, its kernel closes the open
        connections."""
        machine = host.machine
        assert host.reactor is not None
        host.reactor.end()
        host.node = host.reactor = None
        for endpoint in list(machine.endpoints):
            if machine.up:
                endpoint.outbound.send_flag(FIN)
            else:
                # Without power, only data already in flight is delivered.
                endpoint.outbound.abandon()
            endpoint.discard()
        machine.end_process()

    def running(self) -> list[str]:
        return [name for name in self.names if self.hosts[name].node is not None]

    def node(self, name: str) -> InspectableNode:
        node = self.hosts[name].node
        assert node is not None, f"{name} is not running"
        return node

    def run_for(self, seconds: float) -> None:
        self.schedule.run_until(self.schedule.now + seconds)

    def run_until(self, is_done: Callable[[], object], step_s: float, timeout_s: float) -> bool:
        """Advance time in steps of `step_s` until `is_done()`. Return False after `timeout_s`."""
        deadline = self.schedule.now + timeout_s
        while not is_done():
            if self.schedule.now >= deadline:
                return False
            self.run_for(step_s)
        return True

    def elapsed(self) -> float:
        """Return the virtual seconds since the start of the simulation."""
        return self.schedule.now - START_S


def _make_ip(name: str, host_number: int) -> str:
    subnet = 0 if is_first(name) else 100 + process_index_of(name)
    return f"10.{subnet}.{host_number // 250}.{host_number % 250 + 1}"
