"""Plans and applies changes to a running node's disk list.

Any process can write the list. The supervisor reads it, and the primary process then proposes the
matching ring change.
"""

import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from dynamo.api.disks import DiskChange, DiskPlan
from dynamo.config.restart_request import request_restart
from dynamo.errors import BadRequest, NotReady, OperationRefused
from dynamo.features.disks import folders as local_folders
from dynamo.features.disks.folders import DiskFileOperations
from dynamo.features.disks.rules import plan
from dynamo.features.disks.rules.changes import (
    SIZE_MIN,
    check_new_folder,
    find_disk,
    make_disk,
    measure_disks,
)
from dynamo.features.disks.rules.disk_list import (
    TIMED_OUT_PROBE,
    DiskList,
    DiskProbeResult,
    ListedDisk,
    has_label_of,
    update_paths_from_labels,
)
from dynamo.features.disks.start import PROBE_TIMEOUT_S, new_id, process_dirs_as_disks
from dynamo.features.erasure_coding.forecasts import CodeForecaster
from dynamo.features.erasure_coding.rules.forecast import CodedFilesForecast
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import host_of, member_name, process_index_of
from dynamo.kernel.interfaces import MemberStatus
from dynamo.kernel.redundancy.rules.survey import Survey
from dynamo.kernel.ring.layout.change_plan import LIVE_STATES
from dynamo.kernel.ring.layout.host_disks import list_faulty_members, members_with_disks
from dynamo.kernel.ring.layout.layout import members_on_host, replace_host_members
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.storage.disk.files import suggest_remedy
from dynamo.ops.capacity.fit import DiskUsage, warn_of_shortage
from dynamo.text.phrases import format_size

# How often a request checks whether the supervisor has picked up its change.
POLL_S = 0.1
POLLS_MAX = 40


@attrs.define(eq=False, repr=False)
class DiskService:
    """Applies operators' disk changes. `data_dir` is the primary process's data directory."""

    kernel: Kernel
    data_dir: Path
    codes: CodeForecaster | None = None
    folders: DiskFileOperations = local_folders
    metadata_dir: Path | None = None

    _has_checked_list: bool = False

    def start(self) -> None:
        """Watch for a lost disk list: the ring has disks of this node, but the node lists none."""
        if not self.kernel.env.disks.entries:
            self.kernel.cluster.view.watch_ring(self._recover_lost_list)
            self._recover_lost_list()

    def _recover_lost_list(self) -> None:
        """If the disk list was lost, restart with an empty one, so that missing disks are
        reported."""
        view = self.kernel.cluster.view
        if not self._has_checked_list and view.processes.has_disks(view.layout):
            self._has_checked_list = True
            with suppress(OSError):  # The self-check reports a disk that cannot be written.
                if (
                    not self.kernel.env.disks.entries
                    and self.folders.read_disk_list(self.data_dir) is None
                ):
                    self.folders.update_disk_list(
                        self.data_dir, lambda stored_list: stored_list or DiskList()
                    )
                    request_restart(self.data_dir)

    async def change(self, change: DiskChange) -> DiskPlan:
        """Make a change, or in a dry run only plan it. Raise `OperationRefused` or `BadRequest`."""
        view = self.kernel.cluster.view
        in_thread = self.kernel.env.in_thread
        self._check_change(change)
        await view.refresh()
        forecast = (self.codes and await self.codes.forecast()) or CodedFilesForecast()
        load = await in_thread(partial(forecast.load, view.ring))
        try:
            stored_list = await in_thread(partial(self.folders.read_disk_list, self.data_dir))
            metadata_dir = str(self.metadata_dir or "")
            paths = filter(None, (change.add, metadata_dir, "/", str(self.data_dir)))
            probes = {path: await self.probe_folder(path) for path in paths}
            if change.add is not None:
                await self._reject_duplicate(
                    change.add, probes[change.add], stored_list or DiskList()
                )
            pending = _PendingChange(
                self.kernel, self.data_dir, change, stored_list, probes, forecast, load
            )
            loss = (
                pending.check_loss(await self.kernel.redundancy.survey())
                if pending.abandons_disk
                else ""
            )
            disk_plan = await in_thread(partial(pending.make_plan, loss))
            if not change.dry_run:
                await in_thread(partial(pending.store, self.folders))
        except OSError as error:
            reason = (
                f"{error.filename} cannot be used ({error.strerror}); "
                f"{suggest_remedy(error.errno)}."
            )
            raise OperationRefused("bad_folder", reason) from None
        return disk_plan

    async def wait_until_published(self) -> None:
        """Wait a few seconds at most until this node's status shows the stored list of disks."""
        env = self.kernel.env
        view = self.kernel.cluster.view
        for _ in range(POLLS_MAX):
            with suppress(OSError):
                stored_list = await env.in_thread(
                    partial(self.folders.read_disk_list, self.data_dir)
                )
                expected_disks = (
                    [disk.with_fault("") for disk in stored_list.disks] if stored_list else []
                )
                if [replace(disk, fault="") for disk in env.disks.entries] == expected_disks:
                    await view.refresh()
                    return
            await deferLater(env.reactor, POLL_S)

    def _check_change(self, change: DiskChange) -> None:
        view = self.kernel.cluster.view
        if not (change.add or change.remove):
            raise BadRequest("bad_body", "Specify a directory to add, a disk to remove, or both.")
        if change.add is not None:
            if not (os.path.isabs(change.add) and change.add.isprintable()):
                raise BadRequest(
                    "bad_body", "Specify the directory by its absolute path on the node."
                )
            change.add = os.path.normpath(change.add)
        if change.remove and os.path.isabs(change.remove):
            change.remove = os.path.normpath(change.remove)
        if change.size is not None and not (change.add and SIZE_MIN <= change.size < 2**62):
            reason = (
                "A size applies only to an added disk, and must be at least "
                f"{format_size(SIZE_MIN)}."
            )
            raise BadRequest("bad_body", reason)
        if change.node != (local_host := host_of(view.name)):
            raise OperationRefused(
                "other_node", f"This is {local_host}. Send the request to {change.node} itself."
            )
        if sys.platform != "linux":
            raise OperationRefused("needs_linux", "A node with several disks needs Linux.")
        if not view.joined:
            raise NotReady(view.not_joined_reason())

    async def _reject_duplicate(
        self, folder: str, probe: DiskProbeResult, disk_list: DiskList
    ) -> None:
        """Raise `OperationRefused` if a directory has the label of a disk mounted elsewhere."""
        for disk in disk_list.disks:
            if not has_label_of(disk, probe) or disk.folder == folder:
                continue
            original = await self.probe_folder(disk.folder)
            if original is TIMED_OUT_PROBE or has_label_of(
                disk, original
            ):  # A slow disk is still mounted.
                raise OperationRefused(
                    "bad_folder",
                    f"{folder} is the disk {disk.folder} under another path, or a copy of it. To "
                    f"use it in its place, unmount {disk.folder} first.",
                )

    def probe_folder(self, folder: str) -> Deferred[DiskProbeResult]:
        reactor = self.kernel.env.reactor
        probe = Deferred[DiskProbeResult]()
        self.folders.probe_in_thread(folder, partial(reactor.callFromThread, probe.callback))

        def on_timeout(*_: object) -> DiskProbeResult:
            if self.folders.is_probe_starved(folder):
                raise NotReady(f"This node is too overloaded to examine {folder}. Try again later.")
            return TIMED_OUT_PROBE

        return probe.addTimeout(PROBE_TIMEOUT_S, reactor, on_timeout)


class _PendingChange:
    """A requested disk change with a snapshot of the cluster state, for use in a thread."""

    def __init__(
        self,
        kernel: Kernel,
        data_dir: Path,
        change: DiskChange,
        stored_list: DiskList | None,
        probes: Mapping[str, DiskProbeResult],
        forecast: CodedFilesForecast,
        load: Mapping[str, float],
    ) -> None:
        view = kernel.cluster.view
        self._data_dir = data_dir
        self._change = change
        self._stored_list = stored_list
        self._probes = probes
        self._node = change.node
        self._layout = view.layout
        self._ring = view.ring
        self._faults = {disk.index: disk.fault for disk in kernel.env.disks.entries}
        self._live_members = {m.name: m for m in view.members() if m.liveness in LIVE_STATES}
        self._forecast = forecast
        self._load = load
        self._usages = {
            name: self._estimate_usage(m)
            for name, m in self._live_members.items()
            if m.disk is not None
        }
        self._ring_indexes = [process_index_of(name) for name in view.layout.members_of(self._node)]
        self._disk_list = self._initial_disk_list() if stored_list is None else stored_list
        self._unlabelled_indexes = (
            [disk.index for disk in self._disk_list.disks] if stored_list is None else []
        )
        self._old_disk = None if change.remove is None else self._remove_disk(change.remove)
        self._new_disk = None if change.add is None else self._add_disk(change.add)
        if not any(not self._faults.get(disk.index) for disk in self._disk_list.active_disks):
            raise OperationRefused(
                "last_disk",
                f"{self._node} would have no working disk. Add one, or replace this one.",
            )

    def _member_name(self, disk: ListedDisk) -> str:
        return member_name(self._node, disk.index)

    def _estimate_usage(self, member: MemberStatus) -> DiskUsage:
        assert member.disk is not None
        replicated_bytes = member.bytes - self._forecast.coded_bytes(member.name)
        return plan.estimate_usage(
            member.name, member.disk, replicated_bytes, self._load[member.name]
        )

    def _measure(self, disk_list: DiskList, *file_systems: str) -> DiskList:
        usages = {
            process_index_of(n): usage
            for n, usage in self._usages.items()
            if host_of(n) == self._node
        }
        return measure_disks(
            disk_list, usages, file_systems or {usage.file_system for usage in usages.values()}
        )

    def _initial_disk_list(self) -> DiskList:
        """Build a node's first disk list from its processes' directories."""
        names = set(self._layout.members_of(self._node))
        is_at_rest = all(self._layout.role(name) == "active" for name in names)
        if not (names and is_at_rest and names <= self._usages.keys()):
            raise OperationRefused(
                "change_under_way",
                f"All processes of {self._node} must be up and in the ring before its first change "
                "of disks. `dynamo wait` ends when they are.",
            )
        return self._measure(process_dirs_as_disks(self._data_dir, self._ring_indexes))

    def _remove_disk(self, name: str) -> ListedDisk:
        old_disk = find_disk(self._disk_list, self._node, name)
        is_dead = (
            bool(self._faults.get(old_disk.index))
            or self._member_name(old_disk) not in self._live_members
        )
        old_disk = replace(old_disk, state="lost" if is_dead and old_disk.index else "leaves")
        self._disk_list = self._disk_list.put(old_disk)
        return old_disk

    def _add_disk(self, folder: str) -> ListedDisk:
        probe = self._probes[folder]
        old_disk = self._old_disk
        self._disk_list = disk_list = update_paths_from_labels(
            self._disk_list, self._node, {folder: probe}
        )
        existing = next(
            (disk for disk in disk_list.disks if self._is_in_folder(disk, folder)), None
        )
        if existing is not None and old_disk is not None:
            raise OperationRefused(
                "bad_folder",
                f"{folder} is a disk of {self._node} already. Mount the new disk, and name an "
                "empty folder on it.",
            )
        added_disk = (
            replace(existing, state="stays", folder=folder) if existing else self._make_disk(folder)
        )
        if added_disk.index and not added_disk.id:
            added_disk = replace(added_disk, id=new_id())
        name = self._member_name(added_disk)
        stored_bytes = self._usages[name].stored if name in self._usages else 0
        self._usages[name] = DiskUsage(probe.file_system, probe.free, stored_bytes)
        disk_list = disk_list.put(added_disk)
        # Only the process of an existing disk can tell how much it has stored.
        if existing is None or not existing.size or name in self._live_members:
            disk_list = self._measure(disk_list, probe.file_system)
        added_disk = find_disk(disk_list, self._node, name)
        added_disk = replace(added_disk, size=self._change.size or added_disk.size)
        self._disk_list = disk_list.put(added_disk)
        self._unlabelled_indexes.append(added_disk.index)
        self._faults.pop(added_disk.index, None)
        return added_disk

    def _is_in_folder(self, disk: ListedDisk, folder: str) -> bool:
        if disk.index and disk.index not in self._unlabelled_indexes:
            probe = self._probes[folder]
            return has_label_of(disk, probe) or probe.member == self._member_name(disk)
        return disk.folder == folder

    def _make_disk(self, folder: str) -> ListedDisk:
        probe = self._probes[folder]
        node = self._node
        disk_list = self._disk_list
        place = None if self._old_disk is None else self._old_disk.place
        if folder == str(self._data_dir):
            return make_disk(disk_list, folder, "", (), place)
        check_new_folder(folder, node, probe)
        if any(disk.folder == folder for disk in disk_list.active_disks):
            raise OperationRefused(
                "bad_folder",
                f"The disk that was at {folder} is missing. Mount it. If it is "
                f"permanently lost and this is a new one, run `dynamo disk replace {node} "
                f"{folder}`.",
            )
        system = "/", str(self._data_dir)
        occupants = {
            probe.own_file_system or probe.file_system: "the system" if path in system else path
            for path, probe in self._probes.items()
            if path != folder or path in system
        }
        for disk in disk_list.disks:
            if self._member_name(disk) in self._usages and disk.state != "lost":
                occupants[self._usages[self._member_name(disk)].file_system] = disk.folder
        if probe.file_system in occupants and not self._change.force:
            raise OperationRefused(
                "shared_file_system",
                f"{folder} is on the same disk as {occupants[probe.file_system]}. "
                'Mount its own disk. If they should share a file system, send {"force": true}.',
            )
        return make_disk(disk_list, folder, new_id(), self._ring_indexes, place)

    def make_plan(self, loss: str) -> DiskPlan:
        """Estimate the change's effect. Raise `OperationRefused` if the data would not fit, unless
        forced."""
        ring = self._ring
        old_disk = self._old_disk
        added_disk = self._new_disk
        old_ring, new_ring = self._build_rings()
        complete_members = self._find_complete_members()
        forecast = self._forecast
        replicated_bytes = plan.estimate_logical_bytes(ring, complete_members)
        used_bytes = replicated_bytes + forecast.size
        old_capacity, capacity = (
            plan.find_capacity(
                candidate,
                self._usages,
                plan.compute_storage_shares(candidate, replicated_bytes, forecast),
            )
            for candidate in (old_ring, new_ring)
        )
        shrinks = capacity is not None and (
            old_capacity is None or capacity.size < old_capacity.size
        )
        if capacity and shrinks and capacity.size < used_bytes and not self._change.force:
            raise OperationRefused(
                "too_little_room",
                f"The files take {format_size(used_bytes)}, and only "
                f"{format_size(capacity.size)} would fit. "
                f'Add a disk to {capacity.limited_by} first, or send {{"force": true}}.',
            )
        leaving_indexes = [
            d.index for d in (self._stored_list or DiskList()).disks if d.state == "leaves"
        ]
        return DiskPlan(
            added=None if added_disk is None else self._member_name(added_disk),
            removed=None if old_disk is None else self._member_name(old_disk),
            size=None if added_disk is None else added_disk.size,
            used=used_bytes,
            room_before=None if old_capacity is None else old_capacity.size,
            room_after=None if capacity is None else capacity.size,
            limited_by=None if capacity is None else capacity.limited_by,
            moved=plan.count_moves(old_ring, new_ring) * replicated_bytes // ring.partitions
            + forecast.plan_change(old_ring, new_ring, complete_members).bytes,
            is_lost=self.abandons_disk,
            loss=loss or None,
            warning=self._warn_of_shortage(new_ring, replicated_bytes) if shrinks else "",
            restarts=self._stored_list is None,
            cancels_removal=added_disk is not None and added_disk.index in leaving_indexes,
        )

    def _warn_of_shortage(self, ring: Ring, replicated_bytes: int) -> str:
        shares = plan.compute_storage_shares(ring, replicated_bytes, self._forecast)
        used_bytes = replicated_bytes + self._forecast.size
        loads = {name: share * used_bytes for name, share in shares.items()}
        return warn_of_shortage(plan.forecast_ring(ring, self._usages, loads))

    def _build_rings(self) -> tuple[Ring, Ring]:
        """Return the rings before and after the change. Raises `OperationRefused`."""
        ring = self._ring
        members = self._layout.next_members
        if not (host_members := members_on_host(members, self._node)):
            raise OperationRefused(
                "change_under_way", f"{self._node} is not in the ring, or is leaving it."
            )
        primary = RingMember(
            self._node,
            host_members[0].zone,
            host_members[0].weight,
            balances_fragments=self._layout.balances_fragments,
        )
        new_members = members_with_disks(
            primary, self._disk_list.disks, host_members, lambda disk: True
        )
        old_ring, new_ring = (
            ring if member_set == ring.members else Ring(member_set, ring.partitions, ring.copies)
            for member_set in (members, replace_host_members(members, *new_members))
        )
        return old_ring, new_ring

    @property
    def abandons_disk(self) -> bool:
        """True if the change removes a disk that cannot hand over its data."""
        return self._old_disk is not None and self._old_disk.state == "lost"

    def check_loss(self, survey: Survey) -> str:
        """Return what may be lost with the dead disk. Raise `OperationRefused` unless accepted."""
        assert self._old_disk is not None
        loss = survey.describe_loss([self._member_name(self._old_disk)], is_strict=True)
        if loss and not self._change.accept_loss:
            raise OperationRefused(
                "last_copies",
                f"The disk cannot hand over its data. {loss} Try to bring it back first. A copy of "
                "its whole folder on another disk will do. Only if its files are permanently lost, "
                'send {"accept_loss": true}.',
            )
        return loss

    def _find_complete_members(self) -> dict[str, int]:
        """Return the replicated bytes of each member that is healthy and has all its data."""
        faulty_members = list_faulty_members(
            {name: member.disks for name, member in self._live_members.items()}
        )
        return {
            name: max(usage.stored - round(self._load[name]), 0)
            for name, usage in self._usages.items()
            if name in self._live_members
            and self._live_members[name].refill is None
            and name not in faulty_members
        }

    def store(self, folders: DiskFileOperations) -> None:
        """Label the new disks, and store the list."""

        def replace_list(stored_list: DiskList | None) -> DiskList:
            if stored_list != self._stored_list:
                raise OperationRefused(
                    "disks_changed", "The disks have changed meanwhile. Try again."
                )
            return self._disk_list

        for disk in self._disk_list.disks:
            if disk.index and disk.index in self._unlabelled_indexes:
                folders.write_label(disk.folder, disk.label(self._node))
        folders.update_disk_list(self._data_dir, replace_list)
        if self._stored_list is None:
            request_restart(self._data_dir)
