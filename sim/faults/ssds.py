"""Faults of the SSD that holds the databases of all processes of a host.

Its chunks stay. A lost or restored SSD destroys data, so the rule of `sim.faults.disks` applies.
"""

from functools import partial
from random import Random

import attrs

from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.actors import random_epoch
from dynamo.kernel.storage.disk.transaction import sole_outcome
from dynamo.kernel.storage.salvage.replacement import write_rollback
from sim.faults.disks import DiskFaultInjector
from sim.faults.observer import FaultOracle
from sim.faults.processes import ProcessFaultInjector
from sim.world.disk import DriveSnapshot
from sim.world.memory_engine import MemoryEngine
from sim.world.plan import Plan, PlannedFault, rounded_fault
from sim.world.world import Host, World

SSD_KINDS = {
    "ssd_lost": "A host is killed, and its SSD replaced by an empty one.",
    "ssd_restored": "A host is killed, and its SSD gets the contents of `seconds` before.",
    "ssd_unmounted": "A host's commits fail. It is then killed, and cannot start until the end.",
}

_VARIANTS = {"wipe": "ssd_lost", "roll_back": "ssd_restored"}


def add_ssds(rng: Random, plan: Plan) -> Plan:
    """Give each host an SSD, let the plan's disk losses hit only that, and add further faults."""
    faults = [attrs.evolve(f, kind=_VARIANTS.get(f.kind, f.kind)) for f in plan.faults]
    hosts = [f"n{number}" for number in range(1, (plan.founders or plan.size) + 1)]
    victim = next((f.targets[0] for f in faults if f.kind in SSD_KINDS), rng.choice(hosts))
    for kind in SSD_KINDS:
        target = rng.choice(hosts) if kind == "ssd_unmounted" else victim
        at = rng.uniform(0.1, 0.8) * plan.seconds
        faults.append(rounded_fault(at, kind, [target], rng.uniform(0.5, 12.0), rng.random()))
    return attrs.evolve(plan, faults=tuple(sorted(faults, key=lambda f: f.at)), has_ssds=True)


@attrs.define(eq=False, repr=False)
class SsdFaultInjector:
    _world: World
    _processes: ProcessFaultInjector
    _disks: DiskFaultInjector
    _oracle: FaultOracle
    _active_faults: dict[int, tuple[str, dict[Host, DriveSnapshot]]] = attrs.field(factory=dict)

    def begin(self, fault_id: int, fault: PlannedFault) -> str:
        """Inject a fault. Return "", or the reason why it was skipped."""
        names = tuple(self._world.present_processes(host_of(fault.targets[0])))
        members = self._processes.available_targets(attrs.evolve(fault, targets=names))
        if not names or len(members) < len(names):
            return f"{host_of(fault.targets[0])} is down"
        if fault.kind != "ssd_unmounted" and not self._disks.claim_data_loss_victim(names[0]):
            return "another node has not recovered yet"
        self._active_faults[fault_id] = fault.kind, {m: m.drive.snapshot_live() for m in members}
        if fault.kind == "ssd_unmounted":
            for member in members:
                member.drive.is_ssd_mounted = False
            self._world.schedule.callLater(fault.amount * fault.seconds, self._take_down, fault_id)
        elif fault.kind == "ssd_lost":
            self._take_down(fault_id)
            for member in members:
                member.drive.replace_ssd(None)
                self._oracle.record_data_loss(member.name)
        return ""

    def _take_down(self, fault_id: int) -> None:
        for member in self._active_faults.get(fault_id, ("", {}))[1]:
            if member.node is not None and member.name not in self._processes.held_down_by:
                self._processes.take_down(fault_id, member.name, "kill")

    def end(self, fault_id: int) -> None:
        if fault_id not in self._active_faults:
            return
        kind, snapshots = self._active_faults.pop(fault_id)
        for member, snapshot in snapshots.items():
            if kind == "ssd_unmounted":
                member.drive.is_ssd_mounted = True
            elif kind == "ssd_restored" and member.name not in self._world.absent:
                self._disks.roll_back(member, partial(self._restore, fault_id, member, snapshot))
        self._processes.restart_downed_nodes(fault_id)

    def _restore(self, fault_id: int, member: Host, snapshot: DriveSnapshot) -> None:
        """Restore a database, and mark it as a start does once the operator has accepted that."""
        if member.drive.snapshot().commit_number > snapshot.commit_number:
            engine = MemoryEngine({name: table.copy() for name, table in snapshot.tables.items()})
            epoch = random_epoch(Random(f"{self._world.seed}:ssd:{fault_id}:{member.name}"))
            sole_outcome(engine.commit([partial(write_rollback, actor_epoch=epoch)]))
            snapshot = attrs.evolve(snapshot, tables=engine.tables)
        member.drive.replace_ssd(snapshot)
