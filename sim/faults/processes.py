"""Injects process crashes, pauses, slowness and clock skew.

While one fault holds a node down, no other may start or stop it. Afterwards the node is restarted,
with retries, as by a service manager.
"""

from collections.abc import Callable

from sim.world.plan import PlannedFault
from sim.world.world import Host, World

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


class ProcessFaultInjector:
    """Injects process and clock faults. Calls `on_change` after starting a node."""

    def __init__(self, world: World, on_change: Callable[[], None]) -> None:
        self._world = world
        self._on_change = on_change
        self.held_down_by: dict[str, int] = {}
        """Maps each node that a fault holds down to the id of that fault."""
        self.pending_starts: dict[str, None] = {}
        """The nodes that should run but have not started yet."""
        self._active_faults: dict[int, PlannedFault] = {}
        self._starts_at_fault: dict[tuple[int, str], int] = {}
        """Each node's start count when a fault began, which identifies the affected process."""
        self._starts_at_stop: dict[str, int] = {}
        """Each node's start count when its graceful shutdown was requested."""

    def available_targets(self, fault: PlannedFault) -> list[Host]:
        """Return a fault's targets that are running and not being stopped by another fault."""
        hosts = [self._world.hosts[name] for name in fault.targets]
        return [
            host
            for host in hosts
            if host.node is not None and host.node.running and host.name not in self.held_down_by
        ]

    def begin(self, fault_id: int, fault: PlannedFault) -> str:
        """Inject a fault. Return "", or the reason why it was skipped."""
        hosts = self.available_targets(fault)
        if not hosts or (len(hosts) < 2 and fault.kind == "crash_many"):
            return f"{', '.join(fault.targets)} down"
        self._active_faults[fault_id] = fault
        if fault.kind.startswith("clock"):  # The processes of a host have one clock.
            hosts = [self._world.hosts[name] for name in fault.targets]
        for host in hosts:
            self._starts_at_fault[fault_id, host.name] = host.start_count
            self._begin_on_host(fault_id, fault, host)
        return ""

    def _begin_on_host(self, fault_id: int, fault: PlannedFault, host: Host) -> None:
        kind = fault.kind
        if kind in ("pause", "slow"):
            self._apply_faults(host)
        elif kind == "clock_jump":
            host.wall_clock.jump(fault.amount)
        elif kind == "clock_drift":
            host.wall_clock.drift(fault.amount)
        else:
            self.take_down(fault_id, host.name, kind, fault.amount)
            if kind == "relapse":
                schedule = self._world.schedule
                restart_delay_s = min(RESTART_S, fault.seconds / 2)
                schedule.callLater(
                    restart_delay_s, self._restart_briefly, fault_id, host.name, fault.amount
                )

    def take_down(self, fault_id: int, name: str, fault_kind: str, amount: float = 1.0) -> None:
        """Terminate a node and hold it down until the fault ends."""
        self.held_down_by[name] = fault_id
        if fault_kind == "stop":
            self._starts_at_stop[name] = self._world.hosts[name].start_count
            self._world.stop(name)
        elif fault_kind == "kill" or (fault_kind == "crash_many" and amount < 0.5):
            self._world.kill(name)
        else:
            self._world.cut_power(name)

    def _restart_briefly(self, fault_id: int, name: str, uptime_s: float) -> None:
        """Restart a node during a repeated power failure, and cut its power again after
        `uptime_s`."""
        if self.held_down_by.get(name) == fault_id and self._world.start(name):
            starts = self._world.hosts[name].start_count
            self._world.schedule.callLater(uptime_s, self._repeat_power_cut, fault_id, name, starts)

    def _repeat_power_cut(self, fault_id: int, name: str, starts: int) -> None:
        host = self._world.hosts[name]
        is_same_process = host.node is not None and host.start_count == starts
        if is_same_process and self.held_down_by.get(name) == fault_id:
            self._world.cut_power(name)

    def end(self, fault_id: int) -> None:
        fault = self._active_faults.pop(fault_id, None)
        if fault is not None:
            for name in fault.targets:
                host = self._world.hosts[name]
                if fault.kind in ("pause", "slow"):
                    self._apply_faults(host)
                elif fault.kind.startswith("clock"):
                    self._set_clock(host)
        self.restart_downed_nodes(fault_id)

    def restart_downed_nodes(self, fault_id: int) -> None:
        """Restart the nodes that fault `fault_id` holds down."""
        for name in [
            name for name, holder_id in self.held_down_by.items() if holder_id == fault_id
        ]:
            del self.held_down_by[name]
            host = self._world.hosts[name]
            if host.node is not None and self._starts_at_stop.get(name) == host.start_count:
                self._world.kill(name)  # The graceful shutdown timed out.
            self.start_node(name)

    def start_node(self, name: str) -> None:
        """Start a node, and try again until it runs. Ignore a node outside the cluster."""
        is_down = name not in self._world.absent and self._world.hosts[name].node is None
        if is_down and name not in self.held_down_by:
            self.pending_starts[name] = None
            if not self._world.start(name):
                self._world.schedule.callLater(RESTART_S, self.start_node, name)
                return
        self.pending_starts.pop(name, None)
        self._on_change()

    def _apply_faults(self, host: Host) -> None:
        """Set the state of a machine according to its active faults.

        A fault only affects the process that ran when the fault began.
        """
        faults = [
            fault
            for fault_id, fault in self._active_faults.items()
            if self._starts_at_fault.get((fault_id, host.name)) == host.start_count
        ]
        machine = host.machine
        machine.event_cost_s = max((f.amount for f in faults if f.kind == "slow"), default=0.0)
        is_paused = any(f.kind == "pause" for f in faults)
        if is_paused:
            machine.pause()
        elif machine.paused:
            machine.resume()

    def _set_clock(self, host: Host) -> None:
        """Reset a wall clock, then reapply the skew and drift of its active faults."""
        drift = jump_s = 0.0
        for fault in self._active_faults.values():
            if host.name in fault.targets:
                drift += fault.amount if fault.kind == "clock_drift" else 0.0
                jump_s += fault.amount if fault.kind == "clock_jump" else 0.0
        host.wall_clock.synchronize()
        host.wall_clock.jump(jump_s)
        host.wall_clock.drift(drift)
