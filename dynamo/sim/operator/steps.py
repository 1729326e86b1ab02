"""Executes plan steps (`plan.KINDS`). Commands never use `force` or `accept_loss`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random

import attrs

from dynamo.features.disks.rules.disk_list import ListedDisk
from dynamo.kernel.hosts import member_name
from dynamo.sim.operator.checks import DurabilityChecker
from dynamo.sim.operator.cluster import OperatedCluster
from dynamo.sim.operator.plan import DISK_SIZES, MEMBERS_MAX
from dynamo.sim.world.plan import PlannedFault

PAUSE_ODDS = {
    "rebuilding": 0.8,
    **dict.fromkeys(("fragments", "refill", "antientropy", "handoff", "mending"), 0.35),
    **dict.fromkeys(("transfer", "clearing", "coding", "freeing", "tombstones", "inventory"), 0.12),
}
"""The probability that a `pause_tasks` step includes each task."""

CODES = ("off", "2+1", "4+1", "2+2", "4+2")


@attrs.define(eq=False)
class StepRunner:
    """Has one method per fault or command, which returns True if it had an effect."""

    cluster: OperatedCluster
    checks: DurabilityChecker
    step_counts: Counter[str] = attrs.field(factory=Counter)
    _leaving: set[str] = attrs.field(factory=set)

    def run_step(self, step: PlannedFault) -> None:
        """Execute a step on each target host. Commands advance virtual time."""
        world = self.cluster.world
        for host in step.targets:
            if (host in world.absent) == (step.kind == "join"):
                has_effect = getattr(self, f"_{step.kind}")(host, step)
                self.step_counts[step.kind] += has_effect
                world.trace.add("sim", f"{step.kind} {host}{'' if has_effect else ': no effect'}")
                self.cluster.supervise()

    # Faults.

    def _read_errors(self, host: str, step: PlannedFault) -> bool:
        drive = self.cluster.drives[self._select_member(host, step)]
        rng = self._step_rng(step)
        share = rng.choice((0.2, 1.0))
        drive.unreadable.update(
            digest for digest in sorted(drive.chunks_written) if rng.random() < share
        )
        self._end_later(step, drive.end_read_errors)
        return bool(drive.unreadable)

    def _misread(self, host: str, step: PlannedFault) -> bool:
        if (name := self._select_member(host, step)) in self._leaving:
            return False
        drive = self.cluster.drives[name]
        rng = self._step_rng(step)
        share = rng.choice((0.2, 1.0))
        digests = [digest for digest in sorted(drive.chunks_written) if rng.random() < share]
        drive.misread_chunks(digests)
        self._end_later(step, drive.misread_chunks)
        return bool(digests)

    def _end_misreads(self, *members: str) -> None:
        """A real member keeps its quarantine for a salvage, but a simulated one is destroyed."""
        self._leaving.update(members)
        for name in members:
            self.cluster.drives[name].misread_chunks()

    def _corrupt(self, host: str, step: PlannedFault) -> bool:
        if self.cluster.describe_unfinished_change():
            return False  # No protocol survives corruption of a replica just after verification.
        self.checks.check_files_recoverable()
        flipped_bit = self.cluster.drives[self._select_member(host, step)].flip_chunk_bit(
            self._step_rng(step)
        )
        self.checks.exempt_corrupted()
        return flipped_bit is not None

    def _fill(self, host: str, step: PlannedFault) -> bool:
        drives = [self.cluster.drives[name] for name in self.cluster.world.present_processes(host)]
        drives = [drive for drive in drives if drive.chunks_written]
        for drive in drives:
            drive.bytes_max = round(drive.bytes_used * (1 + step.amount))
        return bool(drives)

    def _host_down(self, host: str, step: PlannedFault) -> bool:
        world = self.cluster.world
        self.cluster.powered_off.add(host)
        for name in world.present_processes(host):
            if world.hosts[name].node is not None:
                world.cut_power(name)
        self._end_later(step, lambda: self.cluster.powered_off.discard(host))
        return True

    def _disk_down(self, host: str, step: PlannedFault) -> bool:
        name = self._select_member(host, step)
        self.cluster.unmounted.add(name)
        self._end_later(step, lambda: self.cluster.unmounted.discard(name))
        return True

    def _empty_disk(self, host: str, step: PlannedFault) -> bool:
        cluster = self.cluster
        name = self._select_member(host, step)
        is_calm = (
            not cluster.describe_unfinished_change()
            and cluster.world.running() == cluster.members()
        )
        if is_possible := is_calm and self.checks.is_dispensable(name):
            cluster.erase(name)
        return is_possible

    # Commands.

    def _pause_tasks(self, host: str, step: PlannedFault) -> bool:
        rng = self._step_rng(step)
        tasks = [task for task, odds in PAUSE_ODDS.items() if rng.random() < odds]
        return sum(self._send_command(host, f"/v1/background/{task}/pause") for task in tasks) > 0

    def _scrub(self, host: str, step: PlannedFault) -> bool:
        return self._send_command(host, "/v1/background/scrub/hurry")

    def _disk_add(self, host: str, step: PlannedFault, **options: str) -> bool:
        if len(self.cluster.folders[host].disk_list.disks) >= MEMBERS_MAX - 1:
            return False
        size = self._step_rng(step).choice(DISK_SIZES)
        return self._change_disks(host, add=f"/mnt/new-{step.at}", size=size, **options)

    def _disk_remove(self, host: str, step: PlannedFault) -> bool:
        self._end_misreads(self._select_member(host, step))
        return self._change_disks(host, remove=self._select_disk(host, step).folder)

    def _disk_replace(self, host: str, step: PlannedFault) -> bool:
        self._end_misreads(self._select_member(host, step))
        return self._disk_add(host, step, remove=self._select_disk(host, step).folder)

    def _disk_keep(self, host: str, step: PlannedFault) -> bool:
        disks = self.cluster.folders[host].disk_list.disks
        leaving_disks = (disk for disk in disks if disk.state == "leaves")
        return any(
            self._change_disks(host, add=disk.folder, size=disk.size) for disk in leaving_disks
        )

    def _join(self, host: str, step: PlannedFault) -> bool:
        self.cluster.world.admit(host)
        return True

    def _leave(self, host: str, step: PlannedFault) -> bool:
        self._end_misreads(*self.cluster.world.present_processes(host))
        plan = self.cluster.get_json(
            self.cluster.pick_host(), f"/v1/ring/plan?leave={host}&limit=1"
        )
        return plan.get("fragments_fit", False) and self._send_command(
            host, "/v1/cluster/leave", {}
        )

    def _cancel(self, host: str, step: PlannedFault) -> bool:
        return self._send_command(host, "/v1/cluster/leave", {"cancel": True})

    def _remove(self, host: str, step: PlannedFault) -> bool:
        return self._send_command(self.cluster.pick_host(), "/v1/cluster/remove", {"name": host})

    def _set_code(self, host: str, step: PlannedFault) -> bool:
        rng = self._step_rng(step)
        path = f"/v1/buckets/{rng.choice(('plain', 'coded', 'coded'))}/code"
        bodies = ({"code": code, "after_s": 0} for code in rng.sample(CODES, 3))
        return any(self._send_command(host, path, body, "PUT") for body in bodies)

    def _change_disks(self, host: str, **change: object) -> bool:
        return self._send_command(host, "/v1/disks", {"node": host, **change})

    def _send_command(
        self, host: str, path: str, body: object = None, method: str = "POST"
    ) -> bool:
        is_up = self.cluster.world.hosts[host].node is not None
        return is_up and self.cluster.request(host, method, path, body).status in (200, 202)

    # Choices.

    def _select_disk(self, host: str, step: PlannedFault) -> ListedDisk:
        disks = [
            disk for disk in self.cluster.folders[host].disk_list.disks if disk.state != "lost"
        ]
        return disks[int(step.amount * len(disks)) % len(disks)]

    def _select_member(self, host: str, step: PlannedFault) -> str:
        has_disks = host in self.cluster.folders
        return member_name(host, self._select_disk(host, step).index) if has_disks else host

    def _step_rng(self, step: PlannedFault) -> Random:
        return Random(f"{self.cluster.world.seed}:step:{step.at}")

    def _end_later(self, step: PlannedFault, end_fault: Callable[[], None]) -> None:
        if step.seconds:
            self.cluster.world.schedule.callLater(step.seconds, end_fault)
