"""Adds, fails, replaces and removes the disks of multi-disk hosts.

Like `dynamo disk`, this only edits a host's disk list. The host's primary process and the
`SimulatedSupervisor` do the rest.
"""

from collections.abc import Sequence
from random import Random

import attrs
from msgspec.structs import replace

from dynamo.kernel.hosts import member_name
from dynamo.kernel.ring.layout.host_disks import HostDisk
from sim.faults.disks import DiskFaultInjector
from sim.faults.observer import FaultOracle
from sim.faults.processes import ProcessFaultInjector
from sim.world.plan import Plan, PlannedFault, rounded_fault
from sim.world.world import World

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

PERMANENT_FAULT_ID = -1
"""Placeholder fault id for a disk that has failed permanently."""


def add_disk_changes(rng: Random, plan: Plan, hosts: Sequence[str], *, links_only: bool) -> Plan:
    """Add disks and disk changes to a multi-process plan. If `links_only`, no disk fails."""
    sizes: dict[str, tuple[int, ...]] = {}
    for host in hosts:
        if plan.processes[host] > 1 and rng.random() < 0.8:
            first_size = rng.choice((0, 0, 0, rng.choice(SIZES)))
            sizes[host] = (first_size, *rng.choices(SIZES, k=plan.processes[host] - 1))
    plan = attrs.evolve(plan, disks=sizes)
    if not plan.founders:
        return plan
    kinds = ["disk_add", "disk_remove", "disk_replace", *["disk_dies"] * (0 if links_only else 2)]
    founders = [h for h in hosts[: plan.founders] for _ in range(3 if h in sizes else 1)]
    faults: list[PlannedFault] = []
    for _ in range(rng.randint(2, 5)):
        start_s = rng.uniform(1.0, plan.seconds * 0.85)
        host = rng.choice(founders)
        kind = rng.choice(kinds if host in sizes else kinds[:1])
        faults.append(rounded_fault(start_s, kind, [host], rng.uniform(1, 12), rng.random()))
        if not links_only and faults[-1].kind != "disk_dies" and rng.random() < 0.3:
            # Fail a disk before the ring change has completed.
            start_s += rng.uniform(0.3, 3.0)
            faults.append(
                rounded_fault(start_s, "disk_dies", [host], rng.uniform(1, 6), rng.random())
            )
    return attrs.evolve(plan, faults=(*plan.faults, *faults), room=MEMBERS_MAX)


@attrs.define(eq=False)
class DiskChangeInjector:
    """Injects disk failures and the operator's changes to disk lists."""

    world: World
    processes: ProcessFaultInjector
    disks: DiskFaultInjector
    oracle: FaultOracle
    _dead_disks: dict[int, tuple[PlannedFault, int]] = attrs.field(factory=dict)
    """Active "disk_dies" faults, each with its disk's index."""

    def begin(self, fault_id: int, fault: PlannedFault) -> str:
        """Start a disk change. Return "", or the reason why it was skipped."""
        host = fault.targets[0]
        layout = self.oracle.layout
        if not self.world.has_ring_changes or not layout.in_ring(host):
            return f"{host} is not in the ring, or the ring is fixed"
        rng = Random(f"{self.world.seed}:disks:{fault_id}")
        if fault.kind == "disk_add":
            return "" if self._add_disk(host, rng) else f"{host} has no free disk slot"
        ring_disks = [
            d for d in self._configured_disks(host) if layout.has_member(member_name(host, d.index))
        ]
        working_disks = [disk for disk in ring_disks if not disk.fault]
        if fault.kind == "disk_dies":
            leaving_disks = [disk for disk in working_disks if disk.state == "leaves"]
            return self._fail_disk(
                fault_id, fault, [d for d in leaving_disks or working_disks if d.index], rng
            )
        if not (active_disks := [disk for disk in working_disks if disk.state == "stays"]):
            return f"{host} has no such disk"
        old_disk = replace(rng.choice(active_disks), state="leaves")
        is_done = self._retire_disk(host, old_disk, rng, is_replaced=fault.kind == "disk_replace")
        return "" if is_done else f"{host} has no other disk"

    def end(self, fault_id: int) -> None:
        """End a disk failure: either declare the disk lost, or bring it back."""
        if fault_id not in self._dead_disks:
            return
        fault, index = self._dead_disks.pop(fault_id)
        host = fault.targets[0]
        rng = Random(f"{self.world.seed}:dead disks:{fault_id}")
        for disk in (disk for disk in self._configured_disks(host) if disk.index == index):
            is_replaced = fault.amount > 0.6 and disk.state == "stays"
            is_declared_lost = fault.amount >= 0.2 and self._retire_disk(
                host, replace(disk, state="lost"), rng, is_replaced=is_replaced
            )
            if is_declared_lost and rng.random() < 2 / 3:
                self.processes.held_down_by[member_name(host, index)] = PERMANENT_FAULT_ID
            else:
                self._update_disk(
                    host, replace(disk, fault="", state="lost" if is_declared_lost else disk.state)
                )
        self.processes.restart_downed_nodes(fault_id)

    def _fail_disk(
        self, fault_id: int, fault: PlannedFault, candidates: list[HostDisk], rng: Random
    ) -> str:
        host = fault.targets[0]
        if not candidates:
            return f"{host} has no such disk"
        disk = rng.choice(candidates)
        name = member_name(host, disk.index)
        if not self.processes.available_targets(attrs.evolve(fault, targets=(name,))):
            return f"{name} down"
        if not self.disks.claim_data_loss_victim(name):
            return "another disk has not recovered yet"
        self.processes.take_down(fault_id, name, "kill")
        self._update_disk(host, replace(disk, fault="is gone"))
        self._dead_disks[fault_id] = fault, disk.index
        return ""

    def _retire_disk(
        self, host: str, old_disk: HostDisk, rng: Random, *, is_replaced: bool
    ) -> bool:
        """Mark a disk for removal or replacement. Return False if no other disk can take over."""
        if is_replaced:
            can_retire = self._add_disk(host, rng, old_disk)
        else:
            other_disks = (d for d in self._configured_disks(host) if d.index != old_disk.index)
            can_retire = any(d.state == "stays" and not d.fault for d in other_disks)
        if can_retire:
            self._update_disk(host, old_disk)
        return can_retire

    def _add_disk(self, host: str, rng: Random, old_disk: HostDisk | None = None) -> bool:
        """Add a disk, in the slot of `old_disk` if given. Return False if none can be added."""
        world = self.world
        disks = self._configured_disks(host) or tuple(
            HostDisk(i, 2, i) for i in range(world.process_counts[host])
        )
        free_indexes = [
            index
            for index, name in enumerate(world.processes_of(host))
            if index and name in world.absent and all(disk.index != index for disk in disks)
        ]
        is_recounted = len(self.oracle.layout.members_of(host)) != len(disks)
        if not free_indexes or (is_recounted and not self._configured_disks(host)):
            return False
        free_places = set(range(MEMBERS_MAX)) - {d.place for d in disks if d.state == "stays"}
        place = min(free_places) if old_disk is None else old_disk.place
        world.disks[host].entries = (*disks, HostDisk(free_indexes[0], rng.choice(SIZES), place))
        return True

    def _configured_disks(self, host: str) -> tuple[HostDisk, ...]:
        return self.world.disks[host].entries

    def _update_disk(self, host: str, disk: HostDisk) -> None:
        disks = self._configured_disks(host)
        self.world.disks[host].entries = tuple(disk if d.index == disk.index else d for d in disks)
