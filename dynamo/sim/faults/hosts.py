"""Runs in which hosts have several processes.

The plan of such a run is drawn for hosts like any other one. `spread` then decides for each fault
whether it hits a whole host or one of its processes, and for each request which process gets it.
During the run a `SimulatedSupervisor` starts and ends the further processes.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import TYPE_CHECKING

import attrs

from dynamo.kernel.hosts import member_name
from dynamo.kernel.storage.state.layout_store import OUT_ROW
from dynamo.sim.faults.host_disks import FOR_GOOD
from dynamo.sim.faults.network import FIREWALLS
from dynamo.sim.faults.observer import Watched
from dynamo.sim.faults.processes import Processes
from dynamo.sim.faults.ring_changes import RING_KINDS
from dynamo.sim.world.plan import Operation, Plan, PlannedFault, rounded_fault

if TYPE_CHECKING:
    from dynamo.sim.world.world import World

COUNTS = (1, 1, 2, 2, 2, 3)
"""The numbers of processes that are drawn for a host."""
WHOLE = frozenset(
    ("power_cut", "relapse", "crash_many", "clock_jump", "clock_drift", "partition", "one_way")
).union(FIREWALLS)
"""Kinds of faults that always hit all processes of a host."""
EITHER = frozenset(("kill", "stop", "pause", "slow"))
"""Kinds that hit all processes of a host in half of the cases. Other kinds hit one."""
LOOK_S = 0.25
"""Seconds between two steps of the supervisor."""


def spread(rng: Random, plan: Plan, hosts: Sequence[str], *, links: bool) -> Plan:
    """Return a plan whose hosts have processes. If `links`, add no fault of a process."""
    counts = {host: rng.choice(COUNTS) for host in hosts}
    counts[rng.choice(hosts[: plan.founders or None])] = rng.choice((2, 3))
    plan = attrs.evolve(plan, processes=counts, room=max(COUNTS) if plan.founders else 1)
    drawing = _Drawing(rng, plan, {host: rng.randrange(counts[host]) for host in hosts})
    faults = [*plan.faults, *(() if links else drawing.more_faults(hosts))]
    return attrs.evolve(
        plan,
        faults=tuple(map(drawing.aim, faults)),
        operations=tuple(map(drawing.send, plan.operations)),
    )


@attrs.frozen
class _Drawing:
    rng: Random
    plan: Plan
    favourites: dict[str, int]
    """The process of each host that is chosen most often, so that faults and requests meet."""

    def more_faults(self, hosts: Sequence[str]) -> list[PlannedFault]:
        """Draw short deaths, and new numbers of processes if the ring may change."""
        rng, made = self.rng, []
        kinds = ["kill"] * rng.randint(0, 2) + ["recount"] * rng.randint(1, 4)
        for kind in kinds:
            at, host = rng.uniform(1.0, self.plan.seconds * 0.9), rng.choice(hosts)
            lasts, count = rng.uniform(0.5, 4.0), rng.randint(1, max(COUNTS))
            fault = rounded_fault(at, kind, [host], lasts, count)
            made.append(fault)
            if kind == "recount" and rng.random() < 0.4:
                # The operator changes the number again before the ring has followed.
                at = round(fault.at + fault.seconds + rng.uniform(0.3, 3.0), 3)
                made.append(attrs.evolve(fault, at=at, amount=rng.randint(1, max(COUNTS))))
        return [fault for fault in made if self.plan.founders or fault.kind != "recount"]

    def aim(self, fault: PlannedFault) -> PlannedFault:
        """Return a fault of hosts as one of processes."""
        kind, hosts = fault.kind, fault.targets
        if kind in RING_KINDS:
            return fault
        is_among = len(hosts) > 1 and kind not in ("reset", "half_open")
        if kind == "bridge":
            targets = (self._one(hosts[0]), *self._all(hosts[1:]))
        elif kind in WHOLE or is_among or (kind in EITHER and self.rng.random() < 0.5):
            targets = self._all(hosts)
        else:
            targets = tuple(map(self._one, hosts))
        return attrs.evolve(fault, targets=targets)

    def send(self, operation: Operation) -> Operation:
        """Return a request to a host as one to a process."""
        again = operation.again and self._one(operation.again)
        return attrs.evolve(operation, entry=self._one(operation.entry), again=again)

    def _one(self, host: str) -> str:
        other = self.rng.randrange(self.plan.processes[host])
        return member_name(host, self.rng.choice((self.favourites[host], other)))

    def _all(self, hosts: Sequence[str]) -> tuple[str, ...]:
        sizes = {host: max(self.plan.processes[host], self.plan.room) for host in hosts}
        return tuple(member_name(host, i) for host, size in sizes.items() for i in range(size))


@attrs.define(eq=False)
class SimulatedSupervisor:
    """Starts the further processes that a host is configured for, and ends those of a host that is
    out of the ring."""

    world: World
    processes: Processes
    oracle: Watched

    def look(self) -> None:
        """Take one step for each further process, and go on doing so."""
        world = self.world
        world.schedule.callLater(LOOK_S, self.look)
        for host in world.counts:
            first = world.hosts[host]
            for name in world.processes_of(host)[1:]:
                if host in world.absent and first.node is None and world.hosts[name].node:
                    world.kill(name)
                if world.hosts[name].node is not None:
                    continue
                is_wanted = host not in world.absent and name in world.wanted_of(host)
                if name not in world.absent:
                    self._forget_if_out(name, is_wanted)
                elif is_wanted and first.node and not {host, name} & self.processes.owner.keys():
                    self._start_empty(name, first.config.node.weight)
            self._forget_disks(host)

    def _forget_disks(self, host: str) -> None:
        """Take the disks off the list that have left the ring."""
        disks, layout = self.world.disks[host], self.oracle.layout
        sized = {m.name for m in (*layout.members, *layout.second_members) if m.size}
        for disk in disks.listed:
            name = member_name(host, disk.index)
            is_out = name in self.world.absent if disk.index else name not in sized
            if is_out and disk.state != "stays" and (disk.index or layout.stage == "steady"):
                disks.listed = tuple(other for other in disks.listed if other is not disk)
                if self.processes.owner.get(name) == FOR_GOOD:
                    del self.processes.owner[name]

    def _forget_if_out(self, name: str, is_wanted: bool) -> None:
        """Forget a process that has ended, is in no ring, and will not join with its disk."""
        is_used_up = self.world.hosts[name].drive.view().get("meta", OUT_ROW) is not None
        if not self.oracle.layout.knows(name) and (is_used_up or not is_wanted):
            self.oracle.goes(name)

    def _start_empty(self, name: str, weight: float) -> None:
        self.world.admit(name, weight)
        self.oracle.joins(name)
        self.processes.rise(name)
