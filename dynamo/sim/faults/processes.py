"""Injects process crashes, pauses, slowness and clock skew.

While one fault holds a node down, no other may start or stop it. Afterwards the node is restarted,
with retries, as by a service manager.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from dynamo.sim.world.plan import PlannedFault

if TYPE_CHECKING:
    from dynamo.sim.world.world import Host, World

PROCESS_KINDS = {
    "kill": "A process is killed, and started again later.",
    "power_cut": "A machine loses power and all data that was not synced. It comes back later.",
    "stop": "A node is asked to stop, and started again later.",
    "crash_many": "Several machines lose power at the same moment (`amount` < 0.5: processes are "
    "killed).",
    "relapse": "A machine loses power, comes back, and loses it again after `amount` seconds.",
    "pause": "A process is paused.",
    "slow": "A node needs `amount` seconds for every event.",
    "clock_jump": "A wall clock is wrong by `amount` seconds until the end of the fault.",
    "clock_drift": "A wall clock gains `amount` seconds a second until the end of the fault.",
}

RESTART_S = 1.0
"""Restart delay after an exit or a failed start."""


class Processes:
    """Injects process and clock faults. Calls `on_change` after starting a node."""

    def __init__(self, world: World, on_change: Callable[[], None]) -> None:
        self._world = world
        self._changed = on_change
        self.owner: dict[str, int] = {}
        """Maps each node that a fault holds down to the id of that fault."""
        self.rising: dict[str, None] = {}
        """The nodes that should run but have not started yet."""
        self._on: dict[int, PlannedFault] = {}
        self._starts: dict[tuple[int, str], int] = {}
        """Each node's start count when a fault began, which identifies the affected process."""
        self._asked: dict[str, int] = {}
        """Each node's start count when its graceful shutdown was requested."""

    def free(self, fault: PlannedFault) -> list[Host]:
        """Return a fault's targets that are running and not being stopped by another fault."""
        hosts = [self._world.hosts[name] for name in fault.targets]
        return [
            host
            for host in hosts
            if host.node is not None and host.node.running and host.name not in self.owner
        ]

    def begin(self, fault_id: int, fault: PlannedFault) -> str:
        """Inject a fault. Return "", or the reason why it was skipped."""
        hosts = self.free(fault)
        if not hosts or (len(hosts) < 2 and fault.kind == "crash_many"):
            return f"{', '.join(fault.targets)} down"
        self._on[fault_id] = fault
        if fault.kind.startswith("clock"):  # The processes of a host have one clock.
            hosts = [self._world.hosts[name] for name in fault.targets]
        for host in hosts:
            self._starts[fault_id, host.name] = host.starts
            self._begin(fault_id, fault, host)
        return ""

    def _begin(self, fault_id: int, fault: PlannedFault, host: Host) -> None:
        kind = fault.kind
        if kind in ("pause", "slow"):
            self._follow(host)
        elif kind == "clock_jump":
            host.wall.jump(fault.amount)
        elif kind == "clock_drift":
            host.wall.drift(fault.amount)
        else:
            self.take_down(fault_id, host.name, kind, fault.amount)
            if kind == "relapse":
                schedule = self._world.schedule
                restart_delay_s = min(RESTART_S, fault.seconds / 2)
                schedule.callLater(
                    restart_delay_s, self._come_back, fault_id, host.name, fault.amount
                )

    def take_down(self, fault_id: int, name: str, fault_kind: str, amount: float = 1.0) -> None:
        """Terminate a node and hold it down until the fault ends."""
        self.owner[name] = fault_id
        if fault_kind == "stop":
            self._asked[name] = self._world.hosts[name].starts
            self._world.stop(name)
        elif fault_kind == "kill" or (fault_kind == "crash_many" and amount < 0.5):
            self._world.kill(name)
        else:
            self._world.cut_power(name)

    def _come_back(self, fault_id: int, name: str, uptime_s: float) -> None:
        """Restart a node during a repeated power failure, and cut its power again after
        `uptime_s`."""
        if self.owner.get(name) == fault_id and self._world.start(name):
            starts = self._world.hosts[name].starts
            self._world.schedule.callLater(uptime_s, self._go_again, fault_id, name, starts)

    def _go_again(self, fault_id: int, name: str, starts: int) -> None:
        host = self._world.hosts[name]
        if self.owner.get(name) == fault_id and host.node is not None and host.starts == starts:
            self._world.cut_power(name)

    def end(self, fault_id: int) -> None:
        fault = self._on.pop(fault_id, None)
        if fault is not None:
            for name in fault.targets:
                host = self._world.hosts[name]
                if fault.kind in ("pause", "slow"):
                    self._follow(host)
                elif fault.kind.startswith("clock"):
                    self._set_clock(host)
        self.restart_nodes_of(fault_id)

    def restart_nodes_of(self, fault_id: int) -> None:
        """Restart the nodes that fault `fault_id` holds down."""
        for name in [name for name, holder_id in self.owner.items() if holder_id == fault_id]:
            del self.owner[name]
            host = self._world.hosts[name]
            if host.node is not None and self._asked.get(name) == host.starts:
                self._world.kill(name)  # The graceful shutdown timed out.
            self.rise(name)

    def rise(self, name: str) -> None:
        """Start a node, and try again until it runs. Ignore a node outside the cluster."""
        if name in self._world.absent:
            self.rising.pop(name, None)
            self._changed()
            return
        if self._world.hosts[name].node is None and name not in self.owner:
            self.rising[name] = None
            if not self._world.start(name):
                self._world.schedule.callLater(RESTART_S, self.rise, name)
                return
        self.rising.pop(name, None)
        self._changed()

    def _follow(self, host: Host) -> None:
        """Set the state of a machine according to its active faults.

        A fault only affects the process that ran when the fault began.
        """
        faults = [
            fault
            for fault_id, fault in self._on.items()
            if self._starts.get((fault_id, host.name)) == host.starts
        ]
        machine = host.machine
        machine.burden = max((f.amount for f in faults if f.kind == "slow"), default=0.0)
        is_paused = any(f.kind == "pause" for f in faults)
        if is_paused:
            machine.pause()
        elif machine.paused:
            machine.resume()

    def _set_clock(self, host: Host) -> None:
        """Reset a wall clock, then reapply the skew and drift of its active faults."""
        drift = jump_s = 0.0
        for fault in self._on.values():
            if host.name in fault.targets:
                drift += fault.amount if fault.kind == "clock_drift" else 0.0
                jump_s += fault.amount if fault.kind == "clock_jump" else 0.0
        host.wall.set_right()
        host.wall.jump(jump_s)
        host.wall.drift(drift)
