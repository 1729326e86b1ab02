"""Tells the supervisor which processes to run: the primary one, and one per available disk.

Every second it rereads the disk list and probes each disk in a separate thread, to detect operator
changes, failures and recoveries.
"""

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

from msgspec.structs import replace
from twisted.internet.task import LoopingCall
from twisted.python.failure import Failure

from dynamo.config import Config
from dynamo.features.disks import folders
from dynamo.features.disks.rules.disk_list import (
    TIMED_OUT_PROBE,
    DiskList,
    DiskProbeResult,
    ListedDisk,
    find_fault,
    has_label_of,
    update_paths_from_labels,
)
from dynamo.features.multicore.child import WorkerProcess
from dynamo.features.multicore.roster import WorkerRoster
from dynamo.features.multicore.supervisor_messages import OwnDisk, ProcessStatus
from dynamo.kernel.hosts import member_name
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.log import RetryFailureLogger, make_logger
from dynamo.runtime.node_reactor import INodeReactor
from dynamo.runtime.worker_threads import Executor

POLL_S = 1.0
UNRESPONSIVE_POLLS = 10
"""Polls after which a disk counts as unresponsive if its probe still waits for it."""

OPENING_S = 30.0
"""Time after which a disk whose process has not started counts as down. Waiting for a CPU does not
count."""

LANES_MIN = 24
"""The minimum number of client lanes, which leaves some for disks that are added later."""

_FAULTS = {"disk_fails": "fails", "disk_hangs": TIMED_OUT_PROBE.fault}
"""Maps the readiness problems of a disk's process to fault descriptions."""

NOT_STORED = "The list of this node's disks cannot be stored; retrying: {why}"

log = make_logger()


class DiskRoster(WorkerRoster):
    """Decides which processes a multi-disk node runs. `probes` has the disk probes from startup."""

    stall_timeout_s = 15.0  # Only for a process that is blocked on its disk.

    def __init__(
        self,
        config: Config,
        disk_list: DiskList,
        probes: Mapping[str, DiskProbeResult],
        reactor: INodeReactor,
        in_thread: Executor,
    ) -> None:
        super().__init__(config)
        self.required = frozenset((0,))
        self._disk_list = disk_list
        self._probes = dict(probes)
        self._is_directory_new = not probes[str(self.node.data_dir)].has_store
        self._reactor = reactor
        self._in_thread = in_thread
        self._poll_loop = LoopingCall(self._poll)
        self._poll_loop.clock = reactor
        self._pending_probes: dict[str, int] = {}
        """The age of each unfinished probe, in polls."""
        self._opening_s: dict[int, float] = {}
        """How long each starting process has taken so far."""
        self._blocked_indexes: set[int] = set()
        """The stalled processes that are blocked on their disks."""
        self._process_faults: dict[int, str] = {}
        """The latest fault reported by each disk's process."""
        self._children: dict[int, WorkerProcess] = {}
        self._primary_status: ProcessStatus | None = None
        self._emptied_ids: set[str] = set()
        """The ids of the disks whose members have left."""
        self._logged_faults: dict[int, str] = {}
        self._is_updating = False
        self._store_fault = RetryFailureLogger(log, NOT_STORED)

    def start(self) -> None:
        self._poll_loop.start(POLL_S, now=False)

    def stop(self) -> None:
        if self._poll_loop.running:
            self._poll_loop.stop()

    def count_lanes(self) -> int:
        return max(LANES_MIN, 2 * len(self._disk_list.disks))

    def disks(self) -> tuple[HostDisk, ...]:
        return tuple(disk.with_fault(self._find_fault(disk)) for disk in self._disk_list.disks)

    def desired_processes(self) -> set[int]:
        available_disks = (disk for disk in self._disk_list.disks if self._needs_process(disk))
        return {0, *(disk.index for disk in available_disks if disk.id not in self._emptied_ids)}

    def client_processes(self) -> set[int]:
        return self.desired_processes()

    def standby_processes(self) -> set[int]:
        return {0, *self.desired_processes()} - {
            disk.index for disk in self._disk_list.active_disks
        }

    def own_disk(self, index: int) -> OwnDisk | None:
        disk = self._find_disk(index)
        return OwnDisk(Path(disk.folder), disk.id) if index and disk is not None else None

    def directory(self, index: int) -> Path:
        disk = self.own_disk(index)
        return super().directory(index) if disk is None else disk.folder

    def is_vital(self, index: int) -> bool:
        return index == 0

    def describe(self, index: int) -> str:
        return f"Process {index + 1} for the disk {self.directory(index)}" if index else "Process 1"

    def describe_start(self) -> list[str]:
        disk_names = ", ".join(map(self._disk_name, self._disk_list.active_disks))
        return (
            [f"{self.node.name} stores its data on the disks {disk_names}."] if disk_names else []
        )

    def observe(self, children: Mapping[int, WorkerProcess]) -> None:
        self._children = dict(children)
        opening_indexes = (
            i for i, child in children.items() if child.was_started and child.status is None
        )
        self._opening_s = {index: self._opening_s.get(index, 0.0) for index in opening_indexes}
        self._blocked_indexes &= {index for index, child in children.items() if child.is_stalled}
        for index, child in children.items():
            if child.left_report is not None:
                self._process_faults.pop(index, None)  # Its disk stays listed until it is emptied.
            elif child.status is not None:
                reason = child.status.why_not_ready
                self._process_faults[index] = _FAULTS.get(reason.code, "") if reason else ""
        self._primary_status = children[0].status if 0 in children else None

    def record_refusal(self, index: int, reason: str) -> None:
        self._process_faults[index] = f"cannot be opened: {reason.rstrip('.')}"

    def on_emptied(self, index: int) -> None:
        if (disk := self._find_disk(index)) is not None and disk.state != "stays":
            self._emptied_ids.add(disk.id)

    def _find_disk(self, index: int) -> ListedDisk | None:
        return next((disk for disk in self._disk_list.disks if disk.index == index), None)

    def _needs_process(self, disk: ListedDisk) -> bool:
        """Return True if a disk should have a process.

        A hung or read-only disk keeps its running process until its member has left the ring.
        """
        probe = self._probes.get(disk.folder, TIMED_OUT_PROBE)
        is_given_up = disk.state == "lost" or (disk.state == "leaves" and probe.is_read_only)
        if is_given_up and self._is_out_of_ring(disk) and self._find_fault(disk):
            return False
        if disk.index in self._children:
            return probe is TIMED_OUT_PROBE or has_label_of(disk, probe)
        return has_label_of(disk, probe) and not probe.is_read_only

    def _is_out_of_ring(self, disk: ListedDisk) -> bool:
        primary = self._primary_status
        return primary is not None and 0 in primary.in_ring and disk.index not in primary.in_ring

    def _find_fault(self, disk: ListedDisk) -> str:
        if disk.folder and disk.folder not in self._probes:
            return ""  # Newly listed, and not probed yet.
        if fault := find_fault(disk, self.node.name, self._probes.get(disk.folder)):
            return fault
        if disk.index in self._blocked_indexes:
            return TIMED_OUT_PROBE.fault
        is_slow = self._opening_s.get(disk.index, 0.0) >= OPENING_S
        return "takes long to open" if is_slow else self._process_faults.get(disk.index, "")

    def _poll(self) -> None:
        for index in self._opening_s:
            self._opening_s[index] += POLL_S - self._children[index].measure_cpu_wait_s()
        self._blocked_indexes = {
            i for i, child in self._children.items() if child.is_stalled and child.check_blocked()
        }
        paths = {*map(str, self.node.disks), *(d.folder for d in self._disk_list.disks if d.folder)}
        self._probes = {folder: probe for folder, probe in self._probes.items() if folder in paths}
        for folder in sorted(paths):
            if folder not in self._pending_probes:
                self._pending_probes[folder] = 0
                on_result = partial(self._reactor.callFromThread, self._on_probe, folder)
                is_known = any(
                    has_label_of(disk, self._probes.get(folder)) for disk in self._disk_list.disks
                )
                folders.probe_in_thread(folder, on_result, is_suspect=not is_known)
            elif self._pending_probes[folder] < UNRESPONSIVE_POLLS:
                self._pending_probes[folder] += 1
            elif not folders.is_probe_starved(folder):
                self._probes[folder] = TIMED_OUT_PROBE
        if not self._is_updating:
            self._is_updating = True
            removed_disks = [disk for disk in self._disk_list.disks if self._is_removed(disk)]
            revise = partial(
                self._update_list,
                self._disk_list,
                dict(self._probes),
                removed_disks,
                self._primary_status,
            )
            self._in_thread(revise).addCallbacks(self._on_list_updated, self._on_update_failed)
        self._log_faults()
        self.on_change()

    def _on_probe(self, folder: str, probe: DiskProbeResult) -> None:
        del self._pending_probes[folder]
        previous_probe = self._probes.get(folder)
        self._probes[folder] = probe
        if self._poll_loop.running and (
            previous_probe is None or previous_probe.label != probe.label
        ):
            self.on_change()

    def _is_removed(self, disk: ListedDisk) -> bool:
        """Return True if a removed disk has left the ring and needs no further cleanup."""
        primary = self._primary_status
        if primary is None or 0 not in primary.in_ring or (disk.state == "stays" and disk.folder):
            return False
        if not disk.index:
            return bool(primary.ring_disks) and all(d.index for d in primary.ring_disks)
        if disk.index in primary.in_ring or disk.index in self._children:
            return False
        is_broken = bool(self._find_fault(disk)) or not self._needs_process(disk)
        return is_broken or disk.id in self._emptied_ids

    def _update_list(
        self,
        current_list: DiskList,
        probes: Mapping[str, DiskProbeResult],
        removed_disks: list[ListedDisk],
        primary: ProcessStatus | None,
    ) -> DiskList:
        """Bring the stored list up to date, and return it. This runs in another thread."""

        def revise(stored_list: DiskList | None) -> DiskList:
            disk_list = (
                stored_list if stored_list is not None and stored_list.disks else current_list
            )
            for disk in primary.ring_disks if primary is not None else ():
                if all(d.index != disk.index for d in disk_list.disks):
                    disk_list = disk_list.put(self._recover_entry(disk, disk_list))
            return update_paths_from_labels(
                disk_list.without(removed_disks), self.node.name, probes
            )

        disk_list = folders.update_disk_list(self.node.data_dir, revise)
        for disk in removed_disks:
            if disk.id in self._emptied_ids and all(d.id != disk.id for d in disk_list.disks):
                folders.delete_label(disk.folder)
        return disk_list

    def _recover_entry(self, disk: HostDisk, disk_list: DiskList) -> ListedDisk:
        """Recreate a list entry from the ring, as after the loss of the disk list."""
        recovered_disk = ListedDisk(disk.index, disk.size, disk.place)
        if disk.index:
            return recovered_disk
        # A newly created data directory may be too small to serve as a disk.
        is_spare = self._is_directory_new and any(d.id for d in disk_list.active_disks)
        state: Any = "leaves" if is_spare else "stays"
        return replace(recovered_disk, folder=str(self.node.data_dir), state=state)

    def _on_list_updated(self, disk_list: DiskList) -> None:
        self._is_updating = False
        self._store_fault.record_success()
        old_list, self._disk_list = self._disk_list, disk_list
        if disk_list == old_list or not self._poll_loop.running:
            return
        for disk in old_list.disks:
            if self._find_disk(disk.index) is None:
                self._process_faults.pop(disk.index, None)
                log.info("{disk} has been removed from this node.", disk=self._disk_name(disk))
        for disk in disk_list.disks:
            if all(disk.id != old_disk.id for old_disk in old_list.disks):
                self._probes.pop(disk.folder, None)  # The last probe may predate the label.
        self._emptied_ids &= {disk.id for disk in disk_list.disks if disk.state != "stays"}
        self.on_change()

    def _on_update_failed(self, failure: Failure) -> None:
        self._is_updating = False
        self._store_fault.record_failure(failure)

    def _log_faults(self) -> None:
        faults = {disk.index: self._find_fault(disk) for disk in self._disk_list.active_disks}
        for disk in self._disk_list.active_disks:
            if faults[disk.index] != self._logged_faults.get(disk.index, ""):
                if faults[disk.index]:
                    template = "The disk {disk} {fault}. This node continues with its other disks."
                    log.error(template, disk=self._disk_name(disk), fault=faults[disk.index])
                else:
                    log.info("The disk {disk} is back.", disk=self._disk_name(disk))
        self._logged_faults = faults

    def _disk_name(self, disk: ListedDisk) -> str:
        return disk.folder or member_name(self.node.name, disk.index)
