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

Before reads switch, each live member must hold the data that it will own. Down members are awaited
only if they are joining, are being decommissioned, or form a majority of a partition's owners
(`dynamo.kernel.ring.layout.data_requirements`).
"""

from collections.abc import Collection, Iterable, Sequence
from functools import cached_property
from hashlib import blake2b
from typing import Literal

import msgspec

from dynamo.api.model import Stage
from dynamo.kernel.hosts import host_of, hosts_of, is_first, matches_member_or_host, members_by_host
from dynamo.kernel.ring.ring import RingMember

BIRTH_BITS = 48
"""The number of random low bits in a cluster id. The high bits count the additional founders."""


class Layout(msgspec.Struct, frozen=True, array_like=True, dict=True):
    """An agreed version of the ring membership, including any change in progress."""

    version: int = 0
    """The sequence number, starting at 1. 0 means that there is no layout yet."""

    birth: int = 0
    """The cluster lineage id. Of two separately bootstrapped clusters, the one with more founders
    has the higher id."""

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
    """Members that an operator has declared permanently lost, or that are being evicted. Unlike
    decommissioned members, they are not awaited while down."""

    former_births: tuple[int, ...] = ()
    """The earlier values of `birth`, which changes when one of two members removes the other."""

    evicted: tuple[RingMember, ...] = ()
    """Members that were removed, or are being removed, without an operator. They may rejoin with
    their data."""

    returning: tuple[str, ...] = ()
    """Members of the pending ring that were evicted. Their join is withdrawn if it fails."""

    @property
    def stage(self) -> Stage:
        if not self.second_members:
            return "steady"
        return "coming" if self.coming else "going"

    @property
    def order(self) -> tuple[int, int]:
        """The sort key by which the higher of two competing layouts wins."""
        return (self.version, self.birth)

    @property
    def lineage(self) -> int:
        """The id of the cluster, which is its first `birth`."""
        return self.former_births[0] if self.former_births else self.birth

    @property
    def next_members(self) -> tuple[RingMember, ...]:
        """Return the ring that remains after the present change."""
        return self.second_members if self.stage == "coming" else self.members

    @property
    def shared_key(self) -> bytes:
        """The members' shared key. Clusters bootstrapped without one use their lineage id."""
        return self.key or b"%d" % self.birth

    def in_ring(self, name: str) -> bool:
        """Return True if the member is in the ring that reads use."""
        return name in self._names[0]

    def has_member(self, name: str) -> bool:
        """Return True if the member is in either ring."""
        read_names, second_names = self._names
        return name in read_names or name in second_names

    def is_evicted(self, name: str) -> bool:
        return any(member.name == name for member in self.evicted)

    def list_fully_evicted(self) -> list[str]:
        """Return the evicted members whose removal is complete."""
        return [member.name for member in self.evicted if not self.has_member(member.name)]

    def may_hold_data(self, name: str) -> bool:
        """Return True for a member of either ring, and for one that may rejoin with its data."""
        return self.has_member(name) or self.is_evicted(name)

    def role(self, name: str) -> Literal["joining", "active", "leaving"]:
        """Return a member's role in the ring. A node that is in neither ring counts as joining."""
        read_names, second_names = self._names
        if name in (second_names if self.stage == "coming" else read_names):
            return "active" if name in read_names else "joining"
        return "leaving" if self.has_member(name) else "joining"

    def is_decommissioning(self, name: str) -> bool:
        """Return True if the member is being decommissioned rather than removed."""
        return self.role(name) == "leaving" and name not in self.removed

    def has_handed_over(self, name: str) -> bool:
        """Return True if the member is being decommissioned and has transferred all its data."""
        return self.stage == "going" and self.is_decommissioning(name)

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
    def has_secondary_members(self) -> bool:
        """True if a host has several members."""
        return not all(map(is_first, self.names()))

    @cached_property
    def has_disks(self) -> bool:
        """True if a member has a size."""
        return any(member.size for member in (*self.members, *self.second_members))

    @cached_property
    def balances_fragments(self) -> bool:
        """True if a ring balances fragments."""
        return any(member.balances_fragments for member in (*self.members, *self.second_members))

    def descends_from(self, earlier: Layout) -> bool:
        """Return True if this layout descends from `earlier`.

        If two members have removed each other, their lineages have diverged.
        """
        return earlier.birth in (self.birth, *self.former_births)

    def has_forgotten(self, name: str, earlier: Layout) -> bool:
        """Return True if this layout lacks a member of `earlier` that nobody can have removed.

        Without a new `birth`, a removal takes three layouts. So this one stems from members that
        were restored to a time before that member joined. A longer interval proves nothing.
        """
        is_too_soon = self.birth == earlier.birth and self.version < earlier.version + 3
        return is_too_soon and earlier.role(name) == "active" and not self.may_hold_data(name)

    def bootstrap(self, members: Iterable[RingMember], birth: int, key: bytes = b"") -> Layout:
        """Return the first layout of a cluster."""
        assert self.version == 0, "a cluster is founded once"
        return Layout(1, birth, _sort_by_name(members), key=key)

    def change(
        self, members: Iterable[RingMember], removed: str = "", lost: Iterable[str] = ()
    ) -> Layout | None:
        """Return the layout that makes `members` the pending ring, or None if nothing changes.

        This replaces a pending change, or cancels it if `members` is the current ring. It is not
        allowed while the old ring drains. `removed` is a permanently lost host, and `lost` lists
        members whose disks are lost. Evicted members among `members` are readmitted.
        """
        target_members = _sort_by_name(members)
        assert self.stage != "going", "the old ring has to drain before the next change"
        leavers = self._names[0] - {member.name for member in target_members}
        removed_names = tuple(sorted(leavers & {*self.removed, *self.members_of(removed), *lost}))
        if target_members == self.next_members and removed_names == self.removed:
            return None
        if target_members == self.members:
            return self._successor(members=target_members)
        if len(self.hosts) == 2 and removed in removed_names:
            return self._remove_unilaterally(removed, target_members)
        return self._successor(
            members=self.members,
            second_members=target_members,
            is_pending=True,
            removed=removed_names,
        )

    def remove_hosts(self, hosts: Sequence[str]) -> Layout | None:
        """Return the layout that removes permanently lost hosts together. See `change`."""
        voter = next(filter(self.in_ring, hosts), "")
        lost_members = [name for host in hosts for name in self.members_of(host)]
        base = self.without_evicted(hosts)
        successor = base.change(
            without_members(self.next_members, *hosts), removed=voter, lost=lost_members
        )
        return successor or self.forget_evicted(hosts)

    def evict(self, names: Collection[str]) -> Layout | None:
        """Return the layout that removes hosts or members, but lets them rejoin. See `change`."""
        remaining_members = without_members(self.next_members, *names)
        members = [member for member in self.next_members if member not in remaining_members]
        base = msgspec.structs.replace(self, evicted=_sort_by_name((*self.evicted, *members)))
        return base.change(remaining_members, lost=[member.name for member in members])

    def forget_evicted(self, names: Collection[str]) -> Layout | None:
        """Return the layout that makes the removal of evicted hosts or members final, or None."""
        base = self.without_evicted(names)
        return None if base == self else msgspec.structs.replace(base, version=self.version + 1)

    def without_evicted(self, names: Collection[str]) -> Layout:
        """Return the same version of the layout, in which these hosts or members cannot rejoin."""
        return msgspec.structs.replace(self, evicted=without_members(self.evicted, *names))

    def renew(self) -> Layout:
        """Return the same rings under a new version.

        A member that lost its disk may have forgotten its promises for the version after this one.
        It can vote again after the version has moved on. Restored members may even have decided
        this version a second time, and the new one outranks both results.
        """
        assert self.stage != "going", "the end of the change renews the layout anyway"
        if self.stage == "coming":
            return msgspec.structs.replace(self, version=self.version + 1)
        return self._successor(members=self.members)

    def switch_reads(self) -> Layout:
        """Return the layout in which reads use the pending ring, and the old one is draining."""
        assert self.stage == "coming", "no ring is pending"
        return self._successor(
            members=self.second_members, second_members=self.members, removed=self.removed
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

    def _remove_unilaterally(
        self, removed_host: str, target_members: tuple[RingMember, ...]
    ) -> Layout:
        """Return the layout after one of two hosts has removed the other without its vote.

        The other host may have done the same, so a new lineage id keeps the two rings apart. The
        old ring ends immediately, or that host could rejoin it and be evicted permanently. Further
        members in `target_members` become pending.
        """
        remaining_members = without_members(self.members, removed_host)
        names = [member.name for member in remaining_members]
        seed = f"{self.birth} {self.version + 1} {names}".encode()
        birth_bits = int.from_bytes(blake2b(seed, digest_size=BIRTH_BITS // 8).digest())
        is_growing = target_members != remaining_members
        successor = self._successor(
            members=remaining_members,
            second_members=target_members if is_growing else (),
            is_pending=is_growing,
        )
        return msgspec.structs.replace(
            successor,
            birth=(self.birth >> BIRTH_BITS << BIRTH_BITS) + birth_bits,
            former_births=(*self.former_births, self.birth),
            key=self.shared_key,
        )

    @cached_property
    def _names(self) -> tuple[frozenset[str], frozenset[str]]:
        """The names in both rings. They are cached, because each gossip update looks them up."""
        read_members = self.members
        second_members = self.second_members
        return frozenset(m.name for m in read_members), frozenset(m.name for m in second_members)

    @cached_property
    def _sorted_names(self) -> tuple[str, ...]:
        return tuple(sorted(self._names[0] | self._names[1]))

    @cached_property
    def _by_host(self) -> dict[str, tuple[str, ...]]:
        return members_by_host(self.names())

    def _successor(
        self,
        *,
        members: tuple[RingMember, ...],
        second_members: tuple[RingMember, ...] = (),
        is_pending: bool = False,
        removed: tuple[str, ...] = (),
    ) -> Layout:
        returning = {*self.returning, *(member.name for member in self.evicted)}
        joiners = (m.name for m in second_members if is_pending and not self.in_ring(m.name))
        return msgspec.structs.replace(
            self,
            version=self.version + 1,
            members=members,
            second_members=second_members,
            coming=is_pending,
            removed=removed,
            evicted=self._still_evicted(second_members if is_pending else members),
            returning=tuple(n for n in joiners if not returning.isdisjoint((n, host_of(n)))),
        )

    def _still_evicted(self, next_members: Iterable[RingMember]) -> tuple[RingMember, ...]:
        """Return the evicted members, except readmitted ones and the disks of departed hosts."""
        names = {member.name for member in next_members}
        hosts = names.union(member.name for member in self.evicted)
        return tuple(m for m in self.evicted if m.name not in names and host_of(m.name) in hosts)


NONE = Layout()
"""The layout of a node that has not yet bootstrapped or joined a cluster."""


def are_compatible(local_version: int, peer_version: int, min_layout: int = 0) -> bool:
    """Return True if a node on layout `local_version` may serve a peer on layout `peer_version`.

    Neighbouring layouts are compatible. 0 stands for an unknown layout and is always accepted. No
    known member uses a layout below `min_layout`, so requests from there are refused.
    """
    return (
        not local_version
        or not peer_version
        or (peer_version >= min_layout and abs(local_version - peer_version) <= 1)
    )


def keeps_majorities(before: int, after: int) -> bool:
    """Return True if the owners of a key may shrink from `before` to `after` in one step.

    Up to `(before - 1) // 2` owners may lack an acknowledged write. They must not become a majority
    of the owners that stay. Those also pull missing writes
    (`dynamo.kernel.ring.layout.data_requirements`), but only from members that are up.
    """
    return (before - 1) // 2 <= after // 2


def replace_host_members(
    members: Iterable[RingMember], *host_members: RingMember
) -> tuple[RingMember, ...]:
    """Return `members` with all members of one host replaced by `host_members`."""
    return (*without_members(members, host_of(host_members[0].name)), *host_members)


def members_on_host(members: Iterable[RingMember], host: str) -> tuple[RingMember, ...]:
    """Return those members of a ring that run on a host."""
    return tuple(m for m in members if host_of(m.name) == host)


def without_members(members: Iterable[RingMember], *names: str) -> tuple[RingMember, ...]:
    """Return the ring without some members. For the name of a host, leave out all its members."""
    return tuple(
        m for m in members if not any(matches_member_or_host(m.name, name) for name in names)
    )


def count_hosts(members: Iterable[RingMember]) -> int:
    """Return the number of hosts in a ring. A key has at most that many owners."""
    return len(hosts_of(m.name for m in members))


def _sort_by_name(members: Iterable[RingMember]) -> tuple[RingMember, ...]:
    return tuple(sorted(members, key=lambda m: m.name))


MissingStep = Literal["", "presence", "use", "data"]
"""What a ring change awaits from a member: being up, adopting the layout, or pulling its data."""


def missing_step(
    layout: Layout, name: str, *, is_up: bool, acked_version: int, synced_version: int
) -> MissingStep:
    """Return what a member must still do before the layout can advance, or "".

    `acked_version` is the layout version that the member has acknowledged. `synced_version` is the
    version for which it holds all data that it should own.
    """
    if layout.stage == "steady":
        return ""
    is_pending = layout.stage == "coming"
    if not is_up:
        # A leaving member may hold the only replica of some data, such as hints.
        must_hand_over = layout.is_decommissioning(name) and synced_version < layout.version
        is_needed = must_hand_over or not layout.in_ring(name)
        return "presence" if is_pending and is_needed else ""
    if acked_version < layout.version:
        return "use"
    return "data" if is_pending and synced_version < layout.version else ""


LAGGING_ADVICE = "Older requests must end there first. Stop a member that stays behind for minutes."


def describe_awaited_members(
    layout: Layout, missing_steps: Iterable[tuple[str, MissingStep]]
) -> list[str]:
    """Describe, for operators, which running members a ring change is waiting for."""
    by_name = dict(missing_steps)
    reasons = []
    if lagging_hosts := ", ".join(hosts_of(name for name in by_name if by_name[name] == "use")):
        reasons.append(f"Not yet using layout {layout.version}: {lagging_hosts}. {LAGGING_ADVICE}")
    if copying_hosts := ", ".join(hosts_of(name for name in by_name if by_name[name] == "data")):
        reasons.append(
            f"Still copying data that they will own, or handing over hints: {copying_hosts}."
        )
    return reasons
