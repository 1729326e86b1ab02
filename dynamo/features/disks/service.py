"""Plans and applies changes to a running node's disk list.

Any process can write the list. The supervisor reads it, and the primary process then proposes the
matching ring change.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

import attrs
import msgspec
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from dynamo.config.restart_request import request_restart
from dynamo.errors import BadRequest, NotReady, Refused
from dynamo.features.disks import folders as local_folders
from dynamo.features.disks.folders import DiskFolders
from dynamo.features.disks.rules import plan
from dynamo.features.disks.rules.changes import (
    SIZE_MIN,
    Use,
    check_new_folder,
    find_disk,
    measure,
    new_disk,
)
from dynamo.features.disks.rules.disk_list import (
    SILENT,
    DiskList,
    DiskProbe,
    ListedDisk,
    follow_labels,
    is_at,
)
from dynamo.features.disks.start import ANSWER_S, list_processes, new_id
from dynamo.features.erasure_coding.forecasts import Forecasts
from dynamo.features.erasure_coding.rules.forecast import CodedFilesForecast
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import host_of, index_of, member_name
from dynamo.kernel.interfaces import MemberStatus
from dynamo.kernel.redundancy.rules.survey import Survey
from dynamo.kernel.ring.layout.change_plan import HERE
from dynamo.kernel.ring.layout.host_disks import list_faulty, members_with_disks
from dynamo.kernel.ring.layout.layout import on_host, with_member
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.storage.disk.files import remedy
from dynamo.kernel.wire.protocol import DISK_SIZES
from dynamo.text.phrases import format_names, format_size

# How often a request checks whether the supervisor has picked up its change.
POLL_S = 0.1
POLLS_MAX = 40


class DiskChange(msgspec.Struct, forbid_unknown_fields=True):
    """A change of a node's disks. With both `add` and `remove`, one disk replaces the other."""

    node: str
    """The name of the node that receives this request."""

    add: str | None = None
    """The absolute path of an empty directory. An existing disk is measured again, and its pending
    removal is cancelled."""

    remove: str | None = None
    """The path of the disk to remove, or its name in `/v1/cluster`."""

    size: int | None = None
    """The capacity in bytes by which the added disk is weighted. Defaults to its usable space."""

    force: bool = False
    """Proceed even if the directory shares a file system, or the data may not fit."""

    accept_loss: bool = False
    """Remove a failed disk even if it may hold the last replica of some files."""

    dry_run: bool = False
    """Only return the plan."""


class DiskPlan(msgspec.Struct):
    """The effect of a change of disks. The sizes are estimates, in bytes."""

    added: str | None
    removed: str | None
    """The name of the removed disk in `/v1/cluster`."""

    size: int | None
    """The capacity by which the added disk is weighted."""

    used: int
    """The size of all files, each counted once."""

    room_before: int | None
    room_after: int | None
    """The cluster's logical capacity after the change, or null if unknown."""

    limited_by: str | None
    """The node whose disk will be full first."""

    moved: int
    is_lost: bool
    """True if the removed disk has failed, so that its data is rebuilt from other nodes."""

    loss: str | None
    """A description of the data that may be lost."""

    restarts: bool
    """True if the node will restart, which happens only for its first disk change."""

    cancels_removal: bool = False
    """True if the added disk was being removed, and now stays."""


@attrs.define(eq=False)
class DiskService:
    """Applies operators' disk changes. `data_dir` is the primary process's data directory."""

    kernel: Kernel
    data_dir: Path
    codes: Forecasts | None = None
    folders: DiskFolders = local_folders

    _has_recalled: bool = False

    def start(self) -> None:
        """Watch for a lost disk list: the ring has disks of this node, but the node lists none."""
        if not self.kernel.env.disks.listed:
            self.kernel.cluster.view.watch_ring(self._recall)
            self._recall()

    def _recall(self) -> None:
        """If the disk list was lost, restart with an empty one, so that missing disks are
        reported."""
        view = self.kernel.cluster.view
        if not self._has_recalled and view.processes.has_disks(view.layout):
            self._has_recalled = True
            with suppress(OSError):  # The self-check reports a disk that cannot be written.
                if (
                    not self.kernel.env.disks.listed
                    and self.folders.read_list(self.data_dir) is None
                ):
                    self.folders.update_list(self.data_dir, lambda stored: stored or DiskList())
                    request_restart(self.data_dir)

    async def change(self, asked: DiskChange) -> DiskPlan:
        """Plan a change, and make it unless it is a dry run. Raise `Refused` or `BadRequest`."""
        view = self.kernel.cluster.view
        in_thread = self.kernel.env.in_thread
        self._check(asked)
        await view.refresh()
        coded = (self.codes and await self.codes.forecast()) or CodedFilesForecast()
        load = await in_thread(partial(coded.load, view.ring))
        try:
            stored = await in_thread(partial(self.folders.read_list, self.data_dir))
            paths = filter(None, (asked.add, "/", str(self.data_dir)))
            seen = {path: await self._probe(path) for path in paths}
            if asked.add is not None:
                await self._reject_duplicate(asked.add, seen[asked.add], stored or DiskList())
            pending = _PendingChange(self.kernel, self.data_dir, asked, stored, seen, coded, load)
            loss = (
                pending.check_loss(await self.kernel.redundancy.survey())
                if pending.gives_up
                else ""
            )
            made = await in_thread(partial(pending.make_plan, loss))
            if not asked.dry_run:
                await in_thread(partial(pending.store, self.folders))
        except OSError as error:
            why = f"{error.filename} cannot be used ({error.strerror}); {remedy(error.errno)}."
            raise Refused("bad_folder", why) from None
        return made

    async def wait_until_published(self) -> None:
        """Wait a few seconds at most until this node's status shows the stored list of disks."""
        env = self.kernel.env
        view = self.kernel.cluster.view
        for _ in range(POLLS_MAX):
            with suppress(OSError):
                stored = await env.in_thread(partial(self.folders.read_list, self.data_dir))
                wanted = [disk.with_fault("") for disk in stored.disks] if stored else []
                if [replace(disk, fault="") for disk in env.disks.listed] == wanted:
                    await view.refresh()
                    return
            await deferLater(env.reactor, POLL_S)

    def _check(self, asked: DiskChange) -> None:
        view = self.kernel.cluster.view
        if not (asked.add or asked.remove):
            raise BadRequest("bad_body", "Specify a directory to add, a disk to remove, or both.")
        if asked.add is not None:
            if not (os.path.isabs(asked.add) and asked.add.isprintable()):
                raise BadRequest(
                    "bad_body", "Specify the directory by its absolute path on the node."
                )
            asked.add = os.path.normpath(asked.add)
        if asked.remove and os.path.isabs(asked.remove):
            asked.remove = os.path.normpath(asked.remove)
        if asked.size is not None and not (asked.add and SIZE_MIN <= asked.size < 2**62):
            why = (
                "A size applies only to an added disk, and must be at least "
                f"{format_size(SIZE_MIN)}."
            )
            raise BadRequest("bad_body", why)
        if asked.node != (me := host_of(view.name)):
            raise Refused("other_node", f"This is {me}. Send the request to {asked.node} itself.")
        if sys.platform != "linux":
            raise Refused("needs_linux", "A node with several disks needs Linux.")
        if not view.joined:
            raise NotReady(view.why_not_joined())
        if not view.protocol.all_support(DISK_SIZES):
            older = format_names(view.protocol.members_before(DISK_SIZES))
            raise Refused(
                "older_members", f"Disks need this release on all nodes. Upgrade {older}."
            )

    async def _reject_duplicate(self, folder: str, seen: DiskProbe, listed: DiskList) -> None:
        """Raise `Refused` if a directory duplicates the label of a disk mounted elsewhere."""
        for disk in listed.disks:
            if not is_at(disk, seen) or disk.folder == folder:
                continue
            original = await self._probe(disk.folder)
            if original is SILENT or is_at(disk, original):  # A slow disk is still mounted.
                raise Refused(
                    "bad_folder",
                    f"{folder} is the disk {disk.folder} under another path, or a copy of it. To "
                    f"use it in its place, unmount {disk.folder} first.",
                )

    def _probe(self, folder: str) -> Deferred[DiskProbe]:
        reactor = self.kernel.env.reactor
        seen = Deferred[DiskProbe]()
        self.folders.probe_in_thread(folder, partial(reactor.callFromThread, seen.callback))
        return seen.addTimeout(ANSWER_S, reactor, lambda *_: SILENT)


class _PendingChange:
    """A requested disk change with a snapshot of the cluster state, for use in a thread."""

    def __init__(
        self,
        kernel: Kernel,
        data_dir: Path,
        asked: DiskChange,
        stored: DiskList | None,
        seen: Mapping[str, DiskProbe],
        coded: CodedFilesForecast,
        load: Mapping[str, float],
    ) -> None:
        view = kernel.cluster.view
        self._data_dir = data_dir
        self._asked = asked
        self._stored = stored
        self._seen = seen
        self._node = asked.node
        self._layout = view.layout
        self._ring = view.ring
        self._faults = {disk.index: disk.fault for disk in kernel.env.disks.listed}
        self._up = {m.name: m for m in view.members() if m.liveness in HERE}
        self._coded = coded
        self._load = load
        self._uses = {name: self._use_of(m) for name, m in self._up.items() if m.disk is not None}
        self._in_ring = [index_of(name) for name in view.layout.members_of(self._node)]
        self._listed = self._list_processes() if stored is None else stored
        self._unlabelled = [disk.index for disk in self._listed.disks] if stored is None else []
        self._old = None if asked.remove is None else self._remove(asked.remove)
        self._new = None if asked.add is None else self._add(asked.add)
        if not any(not self._faults.get(disk.index) for disk in self._listed.staying):
            raise Refused(
                "last_disk",
                f"{self._node} would have no working disk. Add one, or replace this one.",
            )

    def _name(self, disk: ListedDisk) -> str:
        return member_name(self._node, disk.index)

    def _use_of(self, member: MemberStatus) -> Use:
        assert member.disk is not None
        replicated = member.bytes - self._coded.coded_bytes(member.name)
        return plan.estimate_use(member.name, member.disk, replicated, self._load[member.name])

    def _measure(self, listed: DiskList, *file_systems: str) -> DiskList:
        uses = {index_of(n): use for n, use in self._uses.items() if host_of(n) == self._node}
        return measure(listed, uses, file_systems or {use.file_system for use in uses.values()})

    def _list_processes(self) -> DiskList:
        """Build a node's first disk list from its processes' directories."""
        names = set(self._layout.members_of(self._node))
        is_at_rest = all(self._layout.role(name) == "active" for name in names)
        if not (names and is_at_rest and names <= self._uses.keys()):
            raise Refused(
                "change_under_way",
                f"All processes of {self._node} must be up and in the ring before its first change "
                "of disks. `dynamo wait` ends when they are.",
            )
        return self._measure(list_processes(self._data_dir, self._in_ring))

    def _remove(self, name: str) -> ListedDisk:
        old = find_disk(self._listed, self._node, name)
        is_dead = bool(self._faults.get(old.index)) or self._name(old) not in self._up
        old = replace(old, state="lost" if is_dead and old.index else "leaves")
        self._listed = self._listed.put(old)
        return old

    def _add(self, folder: str) -> ListedDisk:
        seen = self._seen[folder]
        old = self._old
        self._listed = listed = follow_labels(self._listed, self._node, {folder: seen})
        known = next((disk for disk in listed.disks if self._is_in(disk, folder)), None)
        if known is not None and old is not None:
            raise Refused(
                "bad_folder",
                f"{folder} is a disk of {self._node} already. Mount the new disk, and name an "
                "empty folder on it.",
            )
        new = replace(known, state="stays", folder=folder) if known else self._make_disk(folder)
        if new.index and not new.id:
            new = replace(new, id=new_id())
        stored = self._uses[name].stored if (name := self._name(new)) in self._uses else 0
        self._uses[name] = Use(seen.file_system, seen.free, stored)
        if known is not None and known.size and name not in self._up:
            listed = listed.put(new)  # Only its process could tell how much it has stored.
        else:
            listed = self._measure(listed.put(new), seen.file_system)
        new = find_disk(listed, self._node, name)
        new = replace(new, size=self._asked.size or new.size)
        self._listed = listed.put(new)
        self._unlabelled.append(new.index)
        self._faults.pop(new.index, None)
        return new

    def _is_in(self, disk: ListedDisk, folder: str) -> bool:
        if disk.index and disk.index not in self._unlabelled:
            return is_at(disk, self._seen[folder]) or self._seen[folder].member == self._name(disk)
        return disk.folder == folder

    def _make_disk(self, folder: str) -> ListedDisk:
        seen = self._seen[folder]
        node = self._node
        listed = self._listed
        place = None if self._old is None else self._old.place
        if folder == str(self._data_dir):
            return new_disk(listed, folder, "", (), place)
        check_new_folder(folder, node, seen)
        if any(disk.folder == folder for disk in listed.staying):
            raise Refused(
                "bad_folder",
                f"The disk that was at {folder} is missing. Mount it. If it is "
                f"permanently lost and this is a new one, run `dynamo disk replace {node} "
                f"{folder}`.",
            )
        shared = {self._seen[path].file_system: "the system" for path in ("/", str(self._data_dir))}
        for disk in listed.disks:
            if self._name(disk) in self._uses and disk.state != "lost":
                shared[self._uses[self._name(disk)].file_system] = disk.folder
        if seen.file_system in shared and not self._asked.force:
            raise Refused(
                "shared_file_system",
                f"{folder} is on the same disk as {shared[seen.file_system]}. "
                'Mount its own disk. If they should share a file system, send {"force": true}.',
            )
        return new_disk(listed, folder, new_id(), self._in_ring, place)

    def make_plan(self, loss: str) -> DiskPlan:
        """Estimate the change's effect. Raise `Refused` if the data would not fit, unless
        forced."""
        ring = self._ring
        members = self._layout.next_members
        old = self._old
        new = self._new
        if not (own := on_host(members, self._node)):
            raise Refused("change_under_way", f"{self._node} is not in the ring, or is leaving it.")
        first = RingMember(
            self._node,
            own[0].zone,
            own[0].weight,
            balances_fragments=self._layout.balances_fragments,
        )
        wanted = members_with_disks(first, self._listed.disks, own, lambda disk: True)
        before, after = (
            ring if each == ring.members else Ring(each, ring.partitions, ring.copies)
            for each in (members, with_member(members, *wanted))
        )
        whole = self._find_complete()
        coded = self._coded
        plain = plan.estimate_files(ring, whole)
        used = plain + coded.size
        room_before, capacity = (
            plan.find_capacity(each, self._uses, plan.find_shares(each, plain, coded))
            for each in (before, after)
        )
        shrinks = capacity is not None and (room_before is None or capacity.size < room_before.size)
        if capacity is not None and shrinks and capacity.size < used and not self._asked.force:
            raise Refused(
                "too_little_room",
                f"The files take {format_size(used)}, and only "
                f"{format_size(capacity.size)} would fit. "
                f'Add a disk to {capacity.limited_by} first, or send {{"force": true}}.',
            )
        leaving = [d.index for d in (self._stored or DiskList()).disks if d.state == "leaves"]
        return DiskPlan(
            added=None if new is None else self._name(new),
            removed=None if old is None else self._name(old),
            size=None if new is None else new.size,
            used=used,
            room_before=None if room_before is None else room_before.size,
            room_after=None if capacity is None else capacity.size,
            limited_by=None if capacity is None else capacity.limited_by,
            moved=plan.count_moves(before, after) * plain // ring.partitions
            + coded.plan_change(before, after, whole).bytes,
            is_lost=self.gives_up,
            loss=loss or None,
            restarts=self._stored is None,
            cancels_removal=new is not None and new.index in leaving,
        )

    @property
    def gives_up(self) -> bool:
        """True if the change removes a disk that cannot hand over its data."""
        return self._old is not None and self._old.state == "lost"

    def check_loss(self, survey: Survey) -> str:
        """Return what may be lost with the dead disk. Raise `Refused` unless that is accepted."""
        assert self._old is not None
        loss = survey.describe_loss([self._name(self._old)], is_strict=True)
        if loss and not self._asked.accept_loss:
            raise Refused(
                "last_copies",
                f"The disk cannot hand over its data. {loss} Try to bring it back first. A copy of "
                "its whole folder on another disk will do. Only if its files are permanently lost, "
                'send {"accept_loss": true}.',
            )
        return loss

    def _find_complete(self) -> dict[str, int]:
        """Return the replicated bytes of each member that is healthy and has all its data."""
        failing = list_faulty({name: member.disks for name, member in self._up.items()})
        return {
            name: max(use.stored - round(self._load[name]), 0)
            for name, use in self._uses.items()
            if name in self._up and self._up[name].refill is None and name not in failing
        }

    def store(self, folders: DiskFolders) -> None:
        """Label the new disks, and store the list."""

        def change(stored: DiskList | None) -> DiskList:
            if stored != self._stored:
                raise Refused("disks_changed", "The disks have changed meanwhile. Try again.")
            return self._listed

        for disk in self._listed.disks:
            if disk.index and disk.index in self._unlabelled:
                folders.write_label(disk.folder, disk.label(self._node))
        folders.update_list(self._data_dir, change)
        if self._stored is None:
            request_restart(self._data_dir)
