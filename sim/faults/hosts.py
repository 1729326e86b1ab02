"""Simulation of multi-process hosts.

Plans are generated per host; `to_multiprocess_plan` then assigns each request to a process, and
each fault to a process or a whole host. A `SimulatedSupervisor` manages the non-primary processes.
"""

from collections.abc import Sequence
from random import Random

import attrs

from dynamo.kernel.hosts import member_name
from dynamo.kernel.storage.state.layout_store import OUT_ROW
from sim.faults.host_disks import PERMANENT_FAULT_ID
from sim.faults.network import FIREWALLS
from sim.faults.observer import FaultOracle
from sim.faults.processes import ProcessFaultInjector
from sim.faults.ring_changes import RING_KINDS
from sim.world.plan import Operation, Plan, PlannedFault, rounded_fault
from sim.world.world import World

PROCESS_COUNTS = (1, 1, 2, 2, 2, 3)
"""Choices for a host's process count."""
HOST_WIDE_KINDS = frozenset(
    ("power_cut", "relapse", "crash_many", "clock_jump", "clock_drift", "partition", "one_way")
).union(FIREWALLS)
"""Fault types that always affect the whole host."""
HOST_OR_PROCESS_KINDS = frozenset(("kill", "stop", "pause", "slow"))
"""Fault types that affect the whole host half of the time. The rest affect one process."""
POLL_S = 0.25
"""The supervisor's polling interval."""


def to_multiprocess_plan(
    rng: Random, plan: Plan, hosts: Sequence[str], *, links_only: bool
) -> Plan:
    """Convert a plan to multi-process hosts. If `links_only`, add no process faults."""
    counts = {host: rng.choice(PROCESS_COUNTS) for host in hosts}
    counts[rng.choice(hosts[: plan.founders or None])] = rng.choice((2, 3))
    plan = attrs.evolve(plan, processes=counts, room=max(PROCESS_COUNTS) if plan.founders else 1)
    mapper = _HostToProcessMapper(rng, plan, {host: rng.randrange(counts[host]) for host in hosts})
    faults = [*plan.faults, *(() if links_only else mapper.draw_extra_faults(hosts))]
    return attrs.evolve(
        plan,
        faults=tuple(map(mapper.map_fault, faults)),
        operations=tuple(map(mapper.map_operation, plan.operations)),
    )


@attrs.frozen
class _HostToProcessMapper:
    rng: Random
    plan: Plan
    preferred_indexes: dict[str, int]
    """Each host's preferred process, so that faults and requests often coincide."""

    def draw_extra_faults(self, hosts: Sequence[str]) -> list[PlannedFault]:
        """Generate brief kills and, if the ring may change, changes of the process count."""
        rng = self.rng
        faults = []
        kinds = ["kill"] * rng.randint(0, 2) + ["recount"] * rng.randint(1, 4)
        for kind in kinds:
            start_s = rng.uniform(1.0, self.plan.seconds * 0.9)
            host = rng.choice(hosts)
            duration_s = rng.uniform(0.5, 4.0)
            count = rng.randint(1, max(PROCESS_COUNTS))
            fault = rounded_fault(start_s, kind, [host], duration_s, count)
            faults.append(fault)
            if kind == "recount" and rng.random() < 0.4:
                # Change the count again before the ring change has completed.
                start_s = round(fault.at + fault.seconds + rng.uniform(0.3, 3.0), 3)
                faults.append(
                    attrs.evolve(fault, at=start_s, amount=rng.randint(1, max(PROCESS_COUNTS)))
                )
        return [fault for fault in faults if self.plan.founders or fault.kind != "recount"]

    def map_fault(self, fault: PlannedFault) -> PlannedFault:
        """Map a fault's target hosts to processes."""
        kind = fault.kind
        hosts = fault.targets
        if kind in RING_KINDS:
            return fault
        is_between_hosts = len(hosts) > 1 and kind not in ("reset", "half_open")
        if kind == "bridge":
            targets = (self._pick_process(hosts[0]), *self._all_processes(hosts[1:]))
        elif (
            kind in HOST_WIDE_KINDS
            or is_between_hosts
            or (kind in HOST_OR_PROCESS_KINDS and self.rng.random() < 0.5)
        ):
            targets = self._all_processes(hosts)
        else:
            targets = tuple(map(self._pick_process, hosts))
        return attrs.evolve(fault, targets=targets)

    def map_operation(self, operation: Operation) -> Operation:
        """Map an operation's target hosts to processes."""
        retry_node = operation.again and self._pick_process(operation.again)
        return attrs.evolve(operation, entry=self._pick_process(operation.entry), again=retry_node)

    def _pick_process(self, host: str) -> str:
        random_index = self.rng.randrange(self.plan.processes[host])
        return member_name(host, self.rng.choice((self.preferred_indexes[host], random_index)))

    def _all_processes(self, hosts: Sequence[str]) -> tuple[str, ...]:
        sizes = {host: max(self.plan.processes[host], self.plan.room) for host in hosts}
        return tuple(member_name(host, i) for host, size in sizes.items() for i in range(size))


@attrs.define(eq=False)
class SimulatedSupervisor:
    """Starts each host's configured non-primary processes, and kills them when the host leaves."""

    world: World
    processes: ProcessFaultInjector
    oracle: FaultOracle

    def reconcile(self) -> None:
        """Reconcile running processes with the configuration, and reschedule this check."""
        world = self.world
        world.schedule.callLater(POLL_S, self.reconcile)
        for host in world.process_counts:
            primary = world.hosts[host]
            for name in world.processes_of(host)[1:]:
                if host in world.absent and primary.node is None and world.hosts[name].node:
                    world.kill(name)
                if world.hosts[name].node is not None:
                    continue
                is_configured = host not in world.absent and name in world.configured_members(host)
                if name not in world.absent:
                    self._forget_if_departed(name, is_configured)
                elif (
                    is_configured
                    and primary.node
                    and not {host, name} & self.processes.held_down_by.keys()
                ):
                    self._start_empty(name, primary.config.node.weight)
            self._forget_disks(host)

    def _forget_disks(self, host: str) -> None:
        """Remove disks that have left the ring from the host's disk list."""
        disks = self.world.disks[host]
        layout = self.oracle.layout
        sized_members = {m.name for m in (*layout.members, *layout.second_members) if m.size}
        for disk in disks.entries:
            name = member_name(host, disk.index)
            is_out = name in self.world.absent if disk.index else name not in sized_members
            if is_out and disk.state != "stays" and (disk.index or layout.stage == "steady"):
                disks.entries = tuple(
                    other_disk for other_disk in disks.entries if other_disk is not disk
                )
                if self.processes.held_down_by.get(name) == PERMANENT_FAULT_ID:
                    del self.processes.held_down_by[name]

    def _forget_if_departed(self, name: str, is_configured: bool) -> None:
        """Stop tracking a terminated process that has left the ring and will not reuse its data."""
        is_used_up = self.world.hosts[name].drive.view().get("meta", OUT_ROW) is not None
        if not self.oracle.layout.has_member(name) and (is_used_up or not is_configured):
            self.oracle.untrack_node(name)

    def _start_empty(self, name: str, weight: float) -> None:
        self.world.admit(name, weight)
        self.oracle.track_node(name)
        self.processes.start_node(name)
