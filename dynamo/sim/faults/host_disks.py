"""Adds, fails, replaces and removes the disks of multi-disk hosts.

Like `dynamo disk`, this only edits a host's disk list. The host's primary process and the
`SimulatedSupervisor` do the rest.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import TYPE_CHECKING

import attrs
from msgspec.structs import replace

from dynamo.kernel.hosts import member_name
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.sim.faults.disks import Disks
from dynamo.sim.faults.observer import Watched
from dynamo.sim.faults.processes import Processes
from dynamo.sim.world.plan import Plan, PlannedFault, rounded_fault

if TYPE_CHECKING:
    from dynamo.sim.world.world import World

HOST_DISK_KINDS = {
    "disk_add": "A host gets one more disk. If it had none, its processes become disks.",
    "disk_remove": "A healthy disk is removed.",
    "disk_replace": "A healthy disk is replaced by a new one.",
    "disk_dies": "A disk fails. If `amount` < 0.2, it is back at the end. Otherwise it is "
    "removed then, or replaced if `amount` > 0.6. One in three of these comes back nevertheless.",
}

SIZES = (1, 2, 4, 4)
MEMBERS_MAX = 4
"""Maximum number of members on a multi-disk host."""

PERMANENT = -1
"""Placeholder fault id for a disk that has failed permanently."""


def draw(rng: Random, plan: Plan, hosts: Sequence[str], *, links: bool) -> Plan:
    """Add disks and disk changes to a multi-process plan. If `links`, no disk fails."""
    sizes: dict[str, tuple[int, ...]] = {}
    for host in hosts:
        if plan.processes[host] > 1 and rng.random() < 0.8:
            first = rng.choice((0, 0, 0, rng.choice(SIZES)))
            sizes[host] = (first, *rng.choices(SIZES, k=plan.processes[host] - 1))
    plan = attrs.evolve(plan, disks=sizes)
    if not plan.founders:
        return plan
    kinds = ["disk_add", "disk_remove", "disk_replace", *["disk_dies"] * (0 if links else 2)]
    founders = [h for h in hosts[: plan.founders] for _ in range(3 if h in sizes else 1)]
    made: list[PlannedFault] = []
    for _ in range(rng.randint(2, 5)):
        at = rng.uniform(1.0, plan.seconds * 0.85)
        host = rng.choice(founders)
        kind = rng.choice(kinds if host in sizes else kinds[:1])
        made.append(rounded_fault(at, kind, [host], rng.uniform(1, 12), rng.random()))
        if not links and made[-1].kind != "disk_dies" and rng.random() < 0.3:
            # Fail a disk before the ring change has completed.
            at += rng.uniform(0.3, 3.0)
            made.append(rounded_fault(at, "disk_dies", [host], rng.uniform(1, 6), rng.random()))
    return attrs.evolve(plan, faults=(*plan.faults, *made), room=MEMBERS_MAX)


@attrs.define(eq=False)
class DiskChanges:
    """Injects disk failures and the operator's changes to disk lists."""

    world: World
    processes: Processes
    disks: Disks
    oracle: Watched
    _dead: dict[int, tuple[PlannedFault, int]] = attrs.field(factory=dict)
    """Active "disk_dies" faults, each with its disk's index."""

    def begin(self, number: int, fault: PlannedFault) -> str:
        """Start a disk change. Return "", or the reason why it was skipped."""
        host = fault.targets[0]
        layout = self.oracle.layout
        if not self.world.changing or not layout.in_ring(host):
            return f"{host} is not in the ring, or the ring is fixed"
        rng = Random(f"{self.world.seed}:disks:{number}")
        if fault.kind == "disk_add":
            return "" if self._add(host, rng) else f"{host} has no free disk slot"
        known = [d for d in self._listed(host) if layout.knows(member_name(host, d.index))]
        working = [disk for disk in known if not disk.fault]
        if fault.kind == "disk_dies":
            leaving = [disk for disk in working if disk.state == "leaves"]
            return self._kill(number, fault, [d for d in leaving or working if d.index], rng)
        if not (staying := [disk for disk in working if disk.state == "stays"]):
            return f"{host} has no such disk"
        old = replace(rng.choice(staying), state="leaves")
        is_done = self._take_out(host, old, rng, is_replaced=fault.kind == "disk_replace")
        return "" if is_done else f"{host} has no other disk"

    def end(self, number: int) -> None:
        """End a disk failure: either declare the disk lost, or bring it back."""
        if number not in self._dead:
            return
        fault, index = self._dead.pop(number)
        host = fault.targets[0]
        rng = Random(f"{self.world.seed}:dead disks:{number}")
        for disk in (each for each in self._listed(host) if each.index == index):
            is_replaced = fault.amount > 0.6 and disk.state == "stays"
            is_given_up = fault.amount >= 0.2 and self._take_out(
                host, replace(disk, state="lost"), rng, is_replaced=is_replaced
            )
            if is_given_up and rng.random() < 2 / 3:
                self.processes.owner[member_name(host, index)] = PERMANENT
            else:
                self._put(
                    host, replace(disk, fault="", state="lost" if is_given_up else disk.state)
                )
        self.processes.restart_nodes_of(number)

    def _kill(self, number: int, fault: PlannedFault, among: list[HostDisk], rng: Random) -> str:
        host = fault.targets[0]
        if not among:
            return f"{host} has no such disk"
        disk = rng.choice(among)
        name = member_name(host, disk.index)
        if not self.processes.free(attrs.evolve(fault, targets=(name,))):
            return f"{name} down"
        if not self.disks.may_damage(name):
            return "another disk has not recovered yet"
        self.processes.take_down(number, name, "kill")
        self._put(host, replace(disk, fault="is gone"))
        self._dead[number] = fault, disk.index
        return ""

    def _take_out(self, host: str, old: HostDisk, rng: Random, *, is_replaced: bool) -> bool:
        """Mark a disk for removal or replacement. Return False if no other disk can take over."""
        others = (d for d in self._listed(host) if d.index != old.index and not d.fault)
        if self._add(host, rng, old) if is_replaced else any(d.state == "stays" for d in others):
            self._put(host, old)
            return True
        return False

    def _add(self, host: str, rng: Random, old: HostDisk | None = None) -> bool:
        """Add a disk, reusing the slot of the disk `old` if given. Return False if none can be
        added."""
        world = self.world
        listed = self._listed(host) or tuple(HostDisk(i, 2, i) for i in range(world.counts[host]))
        free = [
            index
            for index, name in enumerate(world.processes_of(host))
            if index and name in world.absent and all(disk.index != index for disk in listed)
        ]
        is_recounted = len(self.oracle.layout.members_of(host)) != len(listed)
        if not free or (is_recounted and not self._listed(host)):
            return False
        places = set(range(MEMBERS_MAX)) - {d.place for d in listed if d.state == "stays"}
        new = HostDisk(free[0], rng.choice(SIZES), min(places) if old is None else old.place)
        world.disks[host].listed = (*listed, new)
        return True

    def _listed(self, host: str) -> tuple[HostDisk, ...]:
        return self.world.disks[host].listed

    def _put(self, host: str, disk: HostDisk) -> None:
        listed = self._listed(host)
        self.world.disks[host].listed = tuple(disk if d.index == disk.index else d for d in listed)
