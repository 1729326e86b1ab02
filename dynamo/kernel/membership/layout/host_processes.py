"""The processes of hosts on their way into the ring and out of it.

The first member of a host speaks for all its members (`dynamo.kernel.hosts`). It *invites* the
others by gossip, once it has found its cluster and no member runs an earlier release. Until then
nobody sees them (`dynamo.kernel.gossip.swim.joining`). When they are ready, the whole host joins in
one change. A new number of processes, a new zone and a new weight are one change, too.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile

import attrs
from msgspec.structs import replace
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.gossip.swim.member import Role
from dynamo.kernel.hosts import index_of, is_first, member_name
from dynamo.kernel.membership.peer_table import PeerTable
from dynamo.kernel.membership.protocol_versions import ProtocolVersions
from dynamo.kernel.ring.layout.layout import NONE, Layout
from dynamo.kernel.ring.ring import RingMember
from dynamo.kernel.wire.protocol import HOSTS_AND_FEEDS
from dynamo.text.phrases import spoken_names

GATHER_S = 15.0
"""Seconds for which a change waits for one more process. Then it begins with those that are
ready, and the others join later."""


@attrs.define(eq=False)
class HostMembers:
    """The members that hosts should have in the ring.

    `me` is this node as it is configured, and `count` the number of processes of its host.
    """

    me: RingMember
    count: int
    peers: PeerTable
    protocol: ProtocolVersions
    clock: IReactorTime

    _ready_since: tuple[int, float] | None = None
    """The number of members that a change had to begin with, and since when it has so many."""

    def invited(self, layout: Layout) -> int:
        """Return how many processes of this host may take part in the cluster.

        Those that the ring has are among them also if the count is lower, because they must leave.
        """
        allowed = 1 if self.count == 1 or self._older_members(layout) else self.count
        return max(allowed, len(layout.members_of(self.me.name)))

    def own_members(self, layout: Layout) -> tuple[RingMember, ...]:
        """Return the members that this host should ask for now, or () if it waits to join."""
        count = min(self.count, self.invited(layout))
        ready = self._ready(self.me, count, layout)
        if self._has_gathered(len(ready), count):
            return ready
        return tuple(member for member in ready if layout.knows(member.name))

    def founders(self) -> Sequence[RingMember]:
        """Return the members that found a cluster now, or () if this node must not begin that."""
        firsts = self.peers.founders(self.me)
        if not firsts or self._older_members(NONE):
            return firsts
        counts = {first: self._count_of(first.name) for first in firsts}
        ready = [m for first, count in counts.items() for m in self._ready(first, count, NONE)]
        return ready if self._has_gathered(len(ready), sum(counts.values())) else ()

    def joiners(self, layout: Layout) -> list[tuple[RingMember, ...]]:
        """Return the members of each other host that wants to join, and can be added as a whole."""
        firsts = [first for first, is_ready in self.peers.joiners(layout).items() if is_ready]
        if layout.has_further_members or any(
            self._count_of(m.name) > 1 for m in (self.me, *firsts)
        ):
            if self._older_members(layout):
                return []  # Each asks for itself.
            firsts = [m for m in firsts if self.protocol.version_of(m.name) >= HOSTS_AND_FEEDS]
        hosts = [self._ready(first, self._count_of(first.name), layout) for first in firsts]
        return [own for own in hosts if len(own) == self._count_of(own[0].name)]

    def is_unwanted(self, layout: Layout) -> bool:
        """Return True if this process is above the count of its host, and in no ring.

        A process without a layout first waits a while, because a ring may have it.
        """
        if index_of(self.me.name) < self.count or layout.knows(self.me.name):
            return False
        return layout.version > 0 or self._has_gathered(0, 1)

    def why_fewer(self, layout: Layout) -> str:
        """Return why the ring has fewer members of this host than it is configured for, or ""."""
        name, there = self.me.name, len(layout.members_of(self.me.name))
        if not is_first(name) or not 0 < there < self.count:
            return ""
        uses = f"{name} uses {there} of its {self.count} processes"
        if older := self._older_members(layout):
            return f"{uses} until all members run this release. Upgrade {spoken_names(older)}."
        ready = len(self._ready(self.me, self.count, layout))
        if ready < self.count and self._has_gathered(ready, self.count):
            absent = member_name(name, ready)
            return f"{uses}, because {absent} is not ready. The log of {name} says why."
        return ""

    def _older_members(self, layout: Layout) -> list[str]:
        """Return the members that would take further members for hosts, and misplace all data."""
        if not layout.version:
            return [n for n in self.peers.by_name if self.protocol.version_of(n) < HOSTS_AND_FEEDS]
        if self.protocol.all_speak(HOSTS_AND_FEEDS):
            return []
        return self.protocol.members_before(HOSTS_AND_FEEDS)

    def _count_of(self, host: str) -> int:
        record = self.peers.record(host)
        return self.count if record is None else record.invited

    def _ready(self, first: RingMember, count: int, layout: Layout) -> tuple[RingMember, ...]:
        """Return a host's members up to the first one that is neither in the ring nor ready."""

        def is_ready(name: str) -> bool:
            peer = self.peers.by_name.get(name)
            if peer is None or peer.member.role is Role.LEAVING or peer.problem:
                return layout.knows(name)
            return layout.knows(name) or peer.can_join(layout)

        further = takewhile(is_ready, (member_name(first.name, i) for i in range(1, count)))
        return (first, *(replace(first, name=name) for name in further))

    def _has_gathered(self, ready: int, wanted: int) -> bool:
        """Return True if all members are ready, or if none has become ready for `GATHER_S`."""
        now = self.clock.seconds()
        if ready >= wanted:
            self._ready_since = None
            return True
        if self._ready_since is None or self._ready_since[0] != ready:
            self._ready_since = (ready, now)
        return now >= self._ready_since[1] + GATHER_S
