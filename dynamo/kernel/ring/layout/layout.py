"""Layouts: which ring reads use, and which second ring writes must reach during a change.

All members agree on a sequence of layouts (`dynamo.kernel.ring.layout.paxos`). A change from ring A
to ring B takes three of them:

    steady A  ──▶  coming: B is pending  ──▶  going: A is draining  ──▶  steady B
                   reads A, writes A + B      reads B, writes A + B

Two neighbouring layouts may be in use at the same time. This is safe, because writes under one of
them always reach the ring that the other reads from. So the next layout is decided only after every
live member has acknowledged the last one. Nodes refuse requests that are two or more layouts
behind. The idea comes from joint consensus (Ongaro 2014, §4.3) and from the layout trackers of
Garage 0.9.

Before reads move to the pending ring, each live member must also hold the data that it will own. A
member that is down is not waited for. A joining member is an exception, because it holds nothing
yet. So is a leaving member, because nobody else may have some of its data. So are the owners of a
partition if most of them are cut off, because together they can answer reads by the old ring
(`dynamo.kernel.ring.layout.data_requirements`).
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property
from hashlib import blake2b
from typing import Literal

import msgspec

from dynamo.kernel.hosts import belongs_to, by_host, host_of, hosts_of, is_first
from dynamo.kernel.ring.ring import RingMember

BIRTH_BITS = 48
"""The random bits in the id of a cluster. The number of founders besides the first one lies above
them."""

Stage = Literal["steady", "coming", "going"]
"""`coming`: the second ring is pending. `going`: it is the old one, which is draining."""


class Layout(msgspec.Struct, frozen=True, array_like=True, dict=True):
    """A layout that the members have decided."""

    version: int = 0
    """Number of the layout, from 1 on. 0 means that there is none yet."""

    birth: int = 0
    """Id of the cluster. It differs if two clusters were founded separately, and is higher for the
    one with more founders."""

    members: tuple[RingMember, ...] = ()
    """The ring that reads use."""

    second_members: tuple[RingMember, ...] = ()
    """The second ring, which writes must reach as well. Empty while the layout is steady."""

    coming: bool = False
    """True if the second ring is pending, False if it is draining."""

    key: bytes = b""
    """Random bytes that all members share. They sign context tokens if `cluster.secret` is not
    set."""

    removed: tuple[str, ...] = ()
    """Members that leave the ring and are gone for good, as their operator says. Nothing waits for
    them while they are down. A member that leaves by itself may only restart, so it is not here."""

    former_births: tuple[int, ...] = ()
    """The earlier values of `birth`, which changes when one of two members removes the other."""

    @property
    def stage(self) -> Stage:
        if not self.second_members:
            return "steady"
        return "coming" if self.coming else "going"

    @property
    def order(self) -> tuple[int, int]:
        """Return a sort key. If two layouts compete, the higher one counts."""
        return (self.version, self.birth)

    @property
    def next_members(self) -> tuple[RingMember, ...]:
        """Return the ring that remains after the present change."""
        return self.second_members if self.stage == "coming" else self.members

    @property
    def shared_key(self) -> bytes:
        """Return a key that only members know.

        Clusters that were founded without a key use their birth instead.
        """
        return self.key or b"%d" % self.birth

    def in_ring(self, name: str) -> bool:
        """Return True if the member is in the ring that reads use."""
        return name in self._names[0]

    def knows(self, name: str) -> bool:
        """Return True if the member is in either ring."""
        now, second = self._names
        return name in now or name in second

    def role(self, name: str) -> Literal["joining", "active", "leaving"]:
        """Return a member's role in the ring. A node that is in neither ring counts as joining."""
        now, second = self._names
        if name in (second if self.stage == "coming" else now):
            return "active" if name in now else "joining"
        return "leaving" if self.knows(name) else "joining"

    def leaves_by_itself(self, name: str) -> bool:
        """Return True if the member leaves, but was not removed. It may come back if it is down."""
        return self.role(name) == "leaving" and name not in self.removed

    def has_handed_over(self, name: str) -> bool:
        """Return True if the member leaves by itself, and the others have all its data already."""
        return self.stage == "going" and self.leaves_by_itself(name)

    def names(self) -> tuple[str, ...]:
        """Return the names of all members of both rings, sorted."""
        return self._sorted_names

    @cached_property
    def hosts(self) -> tuple[str, ...]:
        """The hosts of the ring that reads use, sorted. The members with these names vote."""
        return tuple(sorted(hosts_of(self._names[0])))

    def members_of(self, host: str) -> tuple[str, ...]:
        """Return the names of a host's members in both rings, by index."""
        return self._by_host.get(host, ())

    @cached_property
    def has_further_members(self) -> bool:
        """True if a host has several members. Releases before 0.3.0 would take them for hosts."""
        return not all(map(is_first, self.names()))

    @cached_property
    def has_disks(self) -> bool:
        """True if a member has a size. Releases before 0.4.0 would compute other owners."""
        return any(member.size for member in (*self.members, *self.second_members))

    def continues(self, earlier: Layout) -> bool:
        """Return True if the ring of an earlier layout has become the ring of this one.

        If two members removed each other, neither ring continues the other one.
        """
        return earlier.birth in (self.birth, *self.former_births)

    def found_cluster(self, members: Iterable[RingMember], birth: int, key: bytes = b"") -> Layout:
        """Return the first layout of a cluster."""
        assert self.version == 0, "a cluster is founded once"
        return Layout(1, birth, _sorted(members), key=key)

    def change(
        self, members: Iterable[RingMember], removed: str = "", lost: Iterable[str] = ()
    ) -> Layout | None:
        """Return the layout that makes `members` the pending ring, or None if nothing changes.

        An unfinished change is replaced. If `members` is the present ring, the change is cancelled.
        This is not possible while the old ring is draining, which ends soon by itself. `removed` is
        a host that is not in `members` because it is gone for good. `lost` are single members
        whose disks are.
        """
        wanted = _sorted(members)
        assert self.stage != "going", "the old ring has to drain before the next change"
        leaving = self._names[0] - {member.name for member in wanted}
        gone = tuple(sorted(leaving & {*self.removed, *self.members_of(removed), *lost}))
        if wanted == self.next_members and gone == self.removed:
            return None
        if wanted == self.members:
            return self._successor(members=wanted)
        if len(self.hosts) == 2 and removed in gone:
            return self._go_on_alone(removed, wanted)
        return self._successor(members=self.members, second=wanted, coming=True, removed=gone)

    def with_removed(self, names: Iterable[str]) -> Layout:
        """Return the same version of the layout, in which these members count as removed."""
        return msgspec.structs.replace(self, removed=tuple(sorted({*self.removed, *names})))

    def renew(self) -> Layout:
        """Return the same ring under a new version.

        A member that lost its disk may have forgotten its promises for the version after this one.
        It can vote again after the version has moved on.
        """
        assert self.stage == "steady", "a change renews the layout anyway"
        return self._successor(members=self.members)

    def switch_reads(self) -> Layout:
        """Return the layout in which reads use the pending ring, and the old one is draining."""
        assert self.stage == "coming", "no ring is pending"
        return self._successor(
            members=self.second_members, second=self.members, removed=self.removed
        )

    def finish(self) -> Layout:
        """Return the steady layout after the old ring has drained.

        Writes no longer reach the old ring.
        """
        assert self.stage == "going", "no ring is draining"
        return self._successor(members=self.members)

    def without_old_ring(self) -> Layout:
        """Return this layout as if the old ring had drained already, to begin another change."""
        assert self.stage == "going", "no ring is draining"
        return msgspec.structs.replace(self, second_members=(), removed=())

    def _go_on_alone(self, gone: str, wanted: tuple[RingMember, ...]) -> Layout:
        """Return the layout in which one of two hosts is the whole ring, because the other one is
        gone for good. If `wanted` has more members, they are pending.

        The member has decided this alone. If that was wrong, the other one may have done the same.
        The new birth keeps the two rings apart. The old ring ends at once, or a member of the other
        ring could come back into it, and would be taken out of it for good.
        """
        staying = without(self.members, gone)
        names = [member.name for member in staying]
        seed = f"{self.birth} {self.version + 1} {names}".encode()
        drawn = int.from_bytes(blake2b(seed, digest_size=BIRTH_BITS // 8).digest())
        grows = wanted != staying
        alone = self._successor(members=staying, second=wanted if grows else (), coming=grows)
        return msgspec.structs.replace(
            alone,
            birth=(self.birth >> BIRTH_BITS << BIRTH_BITS) + drawn,
            former_births=(*self.former_births, self.birth),
            key=self.shared_key,
        )

    @cached_property
    def _names(self) -> tuple[frozenset[str], frozenset[str]]:
        """The names in both rings. They are cached, because each gossip update looks them up."""
        now, second = self.members, self.second_members
        return frozenset(m.name for m in now), frozenset(m.name for m in second)

    @cached_property
    def _sorted_names(self) -> tuple[str, ...]:
        return tuple(sorted(self._names[0] | self._names[1]))

    @cached_property
    def _by_host(self) -> dict[str, tuple[str, ...]]:
        return by_host(self.names())

    def _successor(
        self,
        *,
        members: tuple[RingMember, ...],
        second: tuple[RingMember, ...] = (),
        coming: bool = False,
        removed: tuple[str, ...] = (),
    ) -> Layout:
        version, births = self.version + 1, self.former_births
        return Layout(version, self.birth, members, second, coming, self.key, removed, births)


NONE = Layout()
"""The layout of a node that has not founded or found a cluster yet."""


def are_compatible(mine: int, theirs: int, min_layout: int = 0) -> bool:
    """Return True if a node on layout `mine` may serve a request from a node on layout `theirs`.

    Neighbouring layouts are compatible. 0 stands for an unknown layout and is always accepted. No
    known member uses a layout below `min_layout`, so requests from there are refused.
    """
    return not mine or not theirs or (theirs >= min_layout and abs(mine - theirs) <= 1)


def keeps_majorities(before: int, after: int) -> bool:
    """Return True if the owners of a key may shrink from `before` to `after` in one step.

    Up to `(before - 1) // 2` owners may lack an acknowledged write. They must not become a majority
    of the owners that stay. Those also pull missing writes
    (`dynamo.kernel.ring.layout.data_requirements`), but only from members that are up.
    """
    return (before - 1) // 2 <= after // 2


def with_member(members: Iterable[RingMember], *own: RingMember) -> tuple[RingMember, ...]:
    """Return the ring with these members of one host. They replace all that the host had."""
    return (*without(members, host_of(own[0].name)), *own)


def on_host(members: Iterable[RingMember], host: str) -> tuple[RingMember, ...]:
    """Return those members of a ring that run on a host."""
    return tuple(m for m in members if host_of(m.name) == host)


def without(members: Iterable[RingMember], name: str) -> tuple[RingMember, ...]:
    """Return the ring without a member. If `name` is a host, leave out all its members."""
    return tuple(m for m in members if not belongs_to(m.name, name))


def count_hosts(members: Iterable[RingMember]) -> int:
    """Return the number of hosts in a ring. A key has at most that many owners."""
    return len(hosts_of(m.name for m in members))


def _sorted(members: Iterable[RingMember]) -> tuple[RingMember, ...]:
    return tuple(sorted(members, key=lambda m: m.name))


Lack = Literal["", "presence", "use", "data"]
"""First thing that a member lacks: to be up, to use the layout, or to hold its new data. "" if
nothing."""


def missing_step(layout: Layout, name: str, *, there: bool, uses: int, synced: int) -> Lack:
    """Return what a member must still do before the layout can advance, or "".

    `uses` is the layout version that the member has acknowledged. `synced` is the version for which
    it holds all data that it should own.
    """
    if layout.stage == "steady":
        return ""
    coming = layout.stage == "coming"
    if not there:
        # Only a member that leaves may have some files, for example with hints that it keeps.
        leaves = layout.leaves_by_itself(name) and synced < layout.version
        is_needed = leaves or not layout.in_ring(name)
        return "presence" if coming and is_needed else ""
    if uses < layout.version:
        return "use"
    return "data" if coming and synced < layout.version else ""


FOLLOWING = "Older requests must end there first. Stop a member that stays behind for minutes."


def describe_waiting(layout: Layout, lacks: Iterable[tuple[str, Lack]]) -> list[str]:
    """Return sentences that tell an operator which members that are up are not ready yet.

    `lacks` has the name of each member and what it lacks.
    """
    by_name = dict(lacks)
    found = []
    if behind := ", ".join(hosts_of(name for name in by_name if by_name[name] == "use")):
        found.append(f"Not yet using layout {layout.version}: {behind}. {FOLLOWING}")
    if who := ", ".join(hosts_of(name for name in by_name if by_name[name] == "data")):
        found.append(f"Still copying data that they will own, or handing over hints: {who}.")
    return found
