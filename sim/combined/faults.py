"""Injects the faults of processes, links and disks into a combined run."""

from collections.abc import Callable
from itertools import count
from random import Random

import attrs

from dynamo.features.disks.rules.disk_list import ListedDisk
from dynamo.kernel.hosts import member_name
from dynamo.kernel.storage.records.fragment_rows import FRAGMENTS
from sim.combined.cluster import OperatedCluster
from sim.combined.episodes import PROCESS_STATE_KINDS
from sim.combined.truth import DriveInspector
from sim.faults.disks import DISK_STATE_KINDS, damage_and_rebuild, set_drive_state
from sim.faults.faults import PAIR_KINDS
from sim.faults.network import LINK_KINDS, LinkFaultInjector
from sim.faults.processes import ProcessFaultInjector
from sim.world.plan import PlannedFault

KINDS = (
    *LINK_KINDS,
    *PROCESS_STATE_KINDS,
    *DISK_STATE_KINDS,
    *("host_down", "kill", "stop", "disk_down", "empty_disk", "damage_store"),
    *("read_errors", "misread", "corrupt", "corrupt_record", "fill"),
    *("corrupt_fragment_row", "corrupt_fragments", "leave_free_pages"),
)


@attrs.define(eq=False)
class StepRunner:
    """Has one method per kind of step, which returns True if the step had an effect on a host."""

    cluster: OperatedCluster

    def run_step(self, step: PlannedFault) -> bool:
        """Execute a step on each target host. Commands advance virtual time."""
        run_on_host = getattr(self, f"_{step.kind}")
        hosts = [host for host in step.targets if host not in self.cluster.world.absent]
        effects = [run_on_host(host, step) for host in hosts]
        return any(effects)

    def _select_disk(self, host: str, step: PlannedFault) -> ListedDisk:
        """Return the disk that the step's `amount` selects."""
        disks = [d for d in self.cluster.folders[host].disk_list.disks if d.state != "lost"]
        return disks[int(step.amount * len(disks)) % len(disks)]

    def _select_member(self, host: str, step: PlannedFault) -> str:
        has_disks = host in self.cluster.folders
        return member_name(host, self._select_disk(host, step).index) if has_disks else host

    def _has_other_established_host(self, host: str) -> bool:
        return bool(set(self.cluster.active_hosts()) - {host} - self.cluster.dismissed_hosts)

    def _step_rng(self, step: PlannedFault) -> Random:
        return Random(f"{self.cluster.world.seed}:step:{step.at}")

    def _end_later(self, step: PlannedFault, end_fault: Callable[[], object]) -> None:
        if step.seconds:
            self.cluster.world.schedule.callLater(step.seconds, end_fault)


class FaultRunner(StepRunner):
    def __init__(self, cluster: OperatedCluster) -> None:
        super().__init__(cluster)
        self._links = LinkFaultInjector(cluster.world)
        self._processes = ProcessFaultInjector(cluster.world, lambda: None)
        self._disk_faults: dict[int, PlannedFault] = {}
        self._fault_ids = count()

    def run_step(self, step: PlannedFault) -> bool:
        world = self.cluster.world
        if step.kind not in (*LINK_KINDS, *PROCESS_STATE_KINDS):
            return super().run_step(step)
        names = [name for host in step.targets for name in world.processes_of(host)]
        fault = step if step.kind in PAIR_KINDS else attrs.evolve(step, targets=tuple(names))
        injector = self._links if step.kind in LINK_KINDS else self._processes
        fault_id = next(self._fault_ids)
        skip_reason = injector.begin(fault_id, fault)
        self._end_later(step, lambda: injector.end(fault_id))
        if step.kind == "clock_jump":
            self.cluster.clock_error_s += abs(step.amount)
        elif step.kind == "clock_drift":
            self.cluster.clock_error_s += abs(step.amount) * step.seconds
        return not skip_reason

    def heal_links(self) -> None:
        for fault_id in range(next(self._fault_ids)):
            self._links.end(fault_id)

    # Processes.

    def _host_down(self, host: str, step: PlannedFault) -> bool:
        return self._take_down(host, step, self.cluster.world.cut_power)

    def _kill(self, host: str, step: PlannedFault) -> bool:
        return self._take_down(host, step, self.cluster.kill)

    def _stop(self, host: str, step: PlannedFault) -> bool:
        return self._take_down(host, step, self.cluster.world.stop)

    def _take_down(self, host: str, step: PlannedFault, end: Callable[[str], object]) -> bool:
        world = self.cluster.world
        self.cluster.powered_off.add(host)
        for name in world.present_processes(host):
            if (node := world.hosts[name].node) is not None and node.running:
                end(name)
        self._end_later(step, lambda: self.cluster.powered_off.discard(host))
        return True

    # Disks.

    def _change_drive_state(self, host: str, step: PlannedFault) -> bool:
        drive = self.cluster.drives[self._select_member(host, step)]
        fault_id = next(self._fault_ids)
        self._disk_faults[fault_id] = attrs.evolve(step, targets=(drive.name,))

        def apply_faults() -> None:
            faults = self._disk_faults.values()
            set_drive_state(drive, [fault for fault in faults if drive.name in fault.targets])

        def end_fault() -> None:
            del self._disk_faults[fault_id]
            apply_faults()

        apply_faults()
        self._end_later(step, end_fault)
        return True

    _disk_full = _disk_filled = _disk_slow = _disk_stalled = _change_drive_state

    def _read_errors(self, host: str, step: PlannedFault) -> bool:
        """Fail the reads of some or all chunks, which stay intact."""
        drive = self.cluster.drives[self._select_member(host, step)]
        drive.unreadable.update(self._sample_chunks(host, step))
        self._end_later(step, drive.end_read_errors)
        return bool(drive.unreadable)

    def _misread(self, host: str, step: PlannedFault) -> bool:
        """Return wrong bits for some or all chunks, which stay intact."""
        if host in self.cluster.dismissed_hosts or (
            host in self.cluster.folders and self._select_disk(host, step).state != "stays"
        ):
            return False  # The salvage of a departed member's quarantine is not simulated.
        drive = self.cluster.drives[self._select_member(host, step)]
        digests = self._sample_chunks(host, step)
        drive.misread_chunks(digests)
        self._end_later(step, drive.misread_chunks)
        return bool(digests)

    def _sample_chunks(self, host: str, step: PlannedFault) -> list[bytes]:
        drive = self.cluster.drives[self._select_member(host, step)]
        rng = self._step_rng(step)
        share = rng.choice((0.2, 1.0))
        return [digest for digest in sorted(drive.chunks_written) if rng.random() < share]

    def _corrupt(self, host: str, step: PlannedFault) -> bool:
        """Flip a bit in a chunk, which may be the only copy."""
        name = self._select_member(host, step)
        with self.cluster.destroying([name], "corruption"):
            return self.cluster.drives[name].flip_chunk_bit(self._step_rng(step)) is not None

    def _corrupt_record(self, host: str, step: PlannedFault) -> bool:
        name = self._select_member(host, step)
        with self.cluster.destroying([name]):
            return self.cluster.drives[name].flip_record_bit(self._step_rng(step)) is not None

    def _corrupt_fragment_row(self, host: str, step: PlannedFault) -> bool:
        drive = self.cluster.drives[self._select_member(host, step)]
        with self.cluster.destroying([drive.name], "corruption"):
            return drive.flip_record_bit(self._step_rng(step), table_names=[FRAGMENTS]) is not None

    def _corrupt_fragments(self, host: str, step: PlannedFault) -> bool:
        """Corrupt all fragments of a file of which this host still has a full copy."""
        cluster = self.cluster
        drives = {d.member: d for d in DriveInspector().intact_contents(cluster.drives)}
        own_drive = drives.pop(host)
        for content in filter(set(own_drive.chunks).issuperset, own_drive.writes.values()):
            holders = [name for name in drives if content in drives[name].fragments]
            if holders and content not in own_drive.fragments:
                with cluster.destroying(holders, "corruption"):
                    for name in holders:
                        for digest in sorted(drives[name].chunks_of(content)):
                            cluster.drives[name].flip_chunk_bit(self._step_rng(step), digest.__eq__)
                return True
        return False

    def _damage_store(self, host: str, step: PlannedFault) -> bool:
        """Lose random ranges of rows, and rebuild the store from the rest."""
        cluster = self.cluster
        name = self._select_member(host, step)
        if not self._has_other_established_host(host):
            return False
        cluster.kill(name)
        drive = cluster.drives[name]
        peer_views = [cluster.drives[peer].view() for peer in cluster.members() if peer != name]
        with cluster.destroying([name]):
            drive.roll_back(
                damage_and_rebuild(drive.snapshot(), self._step_rng(step), 3, peer_views)
            )
        return True

    def _fill(self, host: str, step: PlannedFault) -> bool:
        """Leave a host's disks only the share `amount` of their data as free space."""
        drives = [self.cluster.drives[name] for name in self.cluster.world.present_processes(host)]
        drives = [drive for drive in drives if drive.chunks_written]
        for drive in drives:
            drive.bytes_max = round(drive.bytes_used * (1 + step.amount))
        return bool(drives)

    def _leave_free_pages(self, host: str, step: PlannedFault) -> bool:
        for name in self.cluster.world.present_processes(host):
            self.cluster.drives[name].leave_free_pages()
        return True

    def _disk_down(self, host: str, step: PlannedFault) -> bool:
        name = self._select_member(host, step)
        self.cluster.unmounted.add(name)
        self._end_later(step, lambda: self.cluster.unmounted.discard(name))
        return True

    def _empty_disk(self, host: str, step: PlannedFault) -> bool:
        if is_possible := self._has_other_established_host(host):
            self.cluster.erase(self._select_member(host, step), "fault")
        return is_possible
