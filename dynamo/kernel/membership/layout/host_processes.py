"""Decides which of a host's processes and disks should be in the ring.

The host's primary member acts for all its processes (`dynamo.kernel.hosts`). Once it has found the
cluster, it invites the others by gossip (`dynamo.kernel.gossip.swim.joining`). The whole host then
joins in one ring change. Changes of process count, zone, weight or disks
(`dynamo.kernel.ring.layout.host_disks`) work the same way.
"""

from collections.abc import Sequence
from functools import partial
from itertools import takewhile

import attrs
from msgspec.structs import replace
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.gossip.swim.member import Role
from dynamo.kernel.hosts import host_of, is_first, member_name, process_index_of
from dynamo.kernel.membership.peer_table import PeerTable
from dynamo.kernel.ring.layout.host_disks import HostDisk, HostDiskList, members_with_disks
from dynamo.kernel.ring.layout.layout import NONE, Layout, members_on_host, without_members
from dynamo.kernel.ring.ring import RingMember

GATHER_S = 15.0
"""How long a ring change waits for another process of a host before it starts without it."""

MISSED_ROTATION = "If the process started during a secret rotation, restart {host}."


@attrs.frozen
class ReadmissionApproval:
    """Which of a host's ready members may be in the ring, if some of them are evicted."""

    layout: Layout
    ready_members: tuple[RingMember, ...]
    approved_members: tuple[RingMember, ...]

    def is_for(self, layout: Layout, ready_members: tuple[RingMember, ...]) -> bool:
        return (self.layout, self.ready_members) == (layout, ready_members)


@attrs.define(eq=False, repr=False)
class HostMembers:
    """Computes each host's desired ring members.

    `me` is this node as configured. Its host has one member per disk, or else `count` members.
    """

    me: RingMember
    count: int
    disks: HostDiskList
    peers: PeerTable
    clock: IReactorTime

    approval: ReadmissionApproval | None = None
    """Set by `dynamo.features.rebuild.readmission`. No evicted member rejoins without it."""

    _ready_since: tuple[int, float] | None = None
    """The number of ready members, and when that number last changed."""

    def invited_count(self, layout: Layout) -> int:
        """Return how many of this host's processes may gossip, including those being drained."""
        disks = self.disks.entries
        count = 1 + max(disk.index for disk in disks) if disks else self.count
        ring_counts = (1 + process_index_of(name) for name in layout.members_of(self.me.name))
        return max([count, *ring_counts])

    def has_disks(self, layout: Layout) -> bool:
        """Return True if this host has data disks in its configuration or in the ring."""
        if self.disks.entries or not layout.has_disks:
            return bool(self.disks.entries)
        return any(
            member.size for member in members_on_host(layout.next_members, host_of(self.me.name))
        )

    def lost_members(self) -> list[str]:
        """Return this host's members whose disks an operator has declared lost."""
        return [member_name(self.me.name, d.index) for d in self.disks.entries if d.state == "lost"]

    def own_members(self, layout: Layout) -> tuple[RingMember, ...]:
        """Return the ring members to propose for this host, or () if it is not ready to join."""
        if self.has_disks(layout):
            current_members = members_on_host(layout.next_members, self.me.name)
            ready_members, unready_disks = self._plan_disk_members(self.me, layout)
            return (
                self._check_gathering_done(
                    len(ready_members), len(ready_members) + len(unready_disks)
                )
                and ready_members
            ) or current_members
        ready_members = self._ready_members(self.me, self.count, layout)
        if self._check_gathering_done(len(ready_members), self.count):
            return ready_members
        return tuple(member for member in ready_members if _is_member(layout, member.name))

    def approved_members(self, layout: Layout) -> tuple[RingMember, ...]:
        """Return `own_members` without the evicted ones that may not rejoin yet."""
        members = self.own_members(layout)
        if not (evicted_names := [m.name for m in members if layout.is_evicted(m.name)]):
            return members
        approval = self.approval
        if approval and approval.approved_members and approval.is_for(layout, members):
            return approval.approved_members
        other_members = without_members(members, *evicted_names)
        has_disk = any(member.size for member in other_members)
        return other_members if has_disk else members_on_host(layout.next_members, self.me.name)

    def founders(self, *, is_alone: bool = False) -> Sequence[RingMember]:
        """Return the initial members of a new cluster, or () if this node must not bootstrap one
        now."""
        primaries = self.peers.founders(self.me, is_alone=is_alone)
        if not primaries:
            return primaries
        ready_members: list[RingMember] = []
        expected_count = 0
        for primary in primaries:
            if self._disks_of(primary.name):
                host_members, unready_disks = self._plan_disk_members(primary, NONE)
                expected_count += len(host_members) + len(unready_disks)
            else:
                host_members = self._ready_members(primary, self._process_count(primary.name), NONE)
                expected_count += self._process_count(primary.name)
            ready_members += host_members
        has_me = any(member.name == self.me.name for member in ready_members)
        return (
            ready_members
            if self._check_gathering_done(len(ready_members), expected_count) and has_me
            else ()
        )

    def joiners(self, layout: Layout) -> list[tuple[RingMember, ...]]:
        """Return the members of each other joining host whose processes are all ready.

        Multi-disk hosts are not included, because they propose their own join.
        """
        primaries = [
            primary for primary, is_ready in self.peers.joiners(layout).items() if is_ready
        ]
        hosts = [
            self._ready_members(primary, self._process_count(primary.name), layout)
            for primary in primaries
        ]
        return [
            members for members in hosts if len(members) == self._process_count(members[0].name)
        ]

    def is_unwanted(self, layout: Layout) -> bool:
        """Return True if this process is neither in the ring nor wanted by the host's
        configuration.

        A process that has no layout yet first waits, since it may still be in the ring.
        """
        if self._is_configured(self.me.name) or layout.has_member(self.me.name):
            return False
        return layout.version > 0 or self._check_gathering_done(0, 1)

    def retired_members(self, layout: Layout) -> list[str]:
        """Return this host's evicted members that its configuration no longer has."""
        names = (member.name for member in members_on_host(layout.evicted, self.me.name))
        return [name for name in names if not self._is_configured(name)]

    def _is_configured(self, name: str) -> bool:
        disks = self.disks.entries
        active_indexes = [0, *(disk.index for disk in disks if disk.state == "stays")]
        return process_index_of(name) in (active_indexes if disks else range(self.count))

    def shortfall_reason(self, layout: Layout) -> str:
        """Return why the ring has fewer members of this host than it is configured for, or ""."""
        name = self.me.name
        in_use = len(layout.members_of(self.me.name))
        if is_first(name) and self.disks.entries and layout.version:
            return self._disk_shortfall_reason(layout)
        if not is_first(name) or not 0 < in_use < self.count:
            return ""
        usage = f"{name} uses {in_use} of its {self.count} processes"
        ready_count = len(self._ready_members(self.me, self.count, layout))
        if ready_count < self.count and self._check_gathering_done(ready_count, self.count):
            unready_name = member_name(name, ready_count)
            return f"{usage}, because {unready_name} is not ready. {self._advise_on(unready_name)}"
        return ""

    def _disk_shortfall_reason(self, layout: Layout) -> str:
        name = self.me.name
        ready_members, unready_disks = self._plan_disk_members(self.me, layout)
        if unready_disks and self._check_gathering_done(
            len(ready_members), len(ready_members) + len(unready_disks)
        ):
            disk = unready_disks[0]
            return (
                f"{name} does not use its disk {disk.folder} yet, because the process for it is "
                f"not ready. {self._advise_on(member_name(name, disk.index))}"
            )
        return ""

    def _advise_on(self, unready_name: str) -> str:
        """Return the advice for a process of this host that is not ready.

        A process reads the host's secrets once. Until it gossips, a rotation waits for it only if
        its disk is new and has no fault.
        """
        advice = f"The log of {self.me.name} says why."
        record = self.peers.record(unready_name)
        if record is not None and record.is_running:
            return advice
        return f"{advice} {MISSED_ROTATION.format(host=self.me.name)}"

    def _process_count(self, host: str) -> int:
        record = self.peers.record(host)
        if self._disks_of(host):
            return 1  # Its other members join with their disk sizes, not with equal shares.
        return self.count if record is None else record.invited_process_count

    def _disks_of(self, host: str) -> tuple[HostDisk, ...]:
        if host == self.me.name:
            return self.disks.entries
        peer = self.peers.by_name.get(host)
        return () if peer is None or peer.info is None else peer.info.disks

    def _plan_disk_members(
        self, primary: RingMember, layout: Layout
    ) -> tuple[tuple[RingMember, ...], list[HostDisk]]:
        """Return a multi-disk host's ready members, and the disks whose processes are not ready."""

        def is_ready(disk: HostDisk) -> bool:
            name = member_name(primary.name, disk.index)
            if disk.fault and disk.index:
                # Adding a failing disk would block the change.
                return layout.in_ring(name) and not layout.is_evicted(name)
            return not disk.index or self._is_ready(layout, name)

        disks = self._disks_of(primary.name)
        current_members = members_on_host(layout.next_members, primary.name)
        unready_disks = [d for d in disks if d.state == "stays" and not (d.fault or is_ready(d))]
        # The placement algorithm is chosen at bootstrap, because changing it would move data.
        is_new = not layout.version
        primary = replace(primary, balances_fragments=is_new or layout.balances_fragments)
        return members_with_disks(primary, disks, current_members, is_ready), unready_disks

    def _is_ready(self, layout: Layout, name: str) -> bool:
        """Return True if a secondary process is in the ring or ready to join it."""
        peer = self.peers.by_name.get(name)
        if peer is None or peer.member.role is Role.LEAVING or peer.problem:
            return _is_member(layout, name)
        return _is_member(layout, name) or peer.can_join(layout)

    def _ready_members(
        self, primary: RingMember, count: int, layout: Layout
    ) -> tuple[RingMember, ...]:
        """Return a host's members up to the first one that is neither in the ring nor ready."""
        names = (member_name(primary.name, index) for index in range(1, count))
        secondaries = takewhile(partial(self._is_ready, layout), names)
        return (primary, *(replace(primary, name=name) for name in secondaries))

    def _check_gathering_done(self, ready_count: int, expected_count: int) -> bool:
        """Return True if all members are ready, or if none has become ready for `GATHER_S`."""
        now = self.clock.seconds()
        if ready_count >= expected_count:
            self._ready_since = None
            return True
        if self._ready_since is None or self._ready_since[0] != ready_count:
            self._ready_since = (ready_count, now)
        return now >= self._ready_since[1] + GATHER_S


def _is_member(layout: Layout, name: str) -> bool:
    """Return True if a member is in either ring, and is not being evicted."""
    return layout.has_member(name) and not layout.is_evicted(name)
