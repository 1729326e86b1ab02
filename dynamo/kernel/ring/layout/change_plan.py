"""Plan a change of the ring: what will move, how long it takes, and if it is allowed now.

A copy of a partition moves if a member becomes a new owner of it. The old ring stays complete until
the new one is (`dynamo.kernel.ring.layout.layout`). So during the change, a partition never has
fewer live copies than before or after it.

Sizes are estimates. They assume that the members' data is spread evenly over all partitions. This
is accurate for many keys, and poor for a few large files. All buckets are counted as if they used
the ring's number of copies.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from typing import Literal

import msgspec

from dynamo.errors import NoSuchMember, Refused
from dynamo.kernel.hosts import host_of, is_first, member_name
from dynamo.kernel.ring.layout.layout import Layout, count_hosts, on_host, with_member, without
from dynamo.kernel.ring.ring import Ring, RingMember

Kind = Literal["join", "leave", "remove", "weight", "zone"]

HERE = ("alive", "suspect")
"""Liveness of members whose copies count."""

NEARLY_THROUGH = "The last change of the ring is almost finished. Try again when it is."


class RingChange(msgspec.Struct, frozen=True):
    """A change of the ring that concerns one host, with all its members."""

    kind: Kind
    name: str
    zone: str | None = None
    """The member's new zone. None keeps the present one, or the one that a joining node has
    configured."""

    weight: float | None = None
    """The member's new weight. None works as for `zone`."""

    processes: int = 1
    """The members of a host that joins."""


class Held(msgspec.Struct, frozen=True):
    """The amount of data that a member reports."""

    objects: int
    bytes: int


class Rates(msgspec.Struct, frozen=True):
    """The most that a member can receive in one second."""

    objects: float
    bytes: float


class Move(msgspec.Struct, frozen=True):
    """The transfer of one partition to a new owner. `bytes` is an estimate."""

    partition: int
    source: str | None
    """An owner that can send the data, None if no owner is up."""

    target: str
    """The new owner."""

    bytes: int


class ChangePlan(msgspec.Struct, frozen=True):
    """The cost of a change of the ring."""

    now: str
    """Version of the present ring."""

    then: str
    """Version of the new ring."""

    moves: tuple[Move, ...]
    """The first moves, by partition."""

    moved: int
    """Number of all moves."""

    bytes: int
    """Estimated size of all moves."""

    lowest_copies: int
    """Fewest complete copies on live members that any partition has before, during or after the
    change."""

    seconds: float
    """Expected time until the member that receives most has all of its data."""

    moved_share: float
    """Part of all copies that moves."""

    ideal_share: float
    """Part of all copies that would move if only the growth of the members' shares moved."""

    @property
    def ratio(self) -> float | None:
        """Return the ratio of what moves to the ideal, or None if the ideal is nothing."""
        return self.moved_share / self.ideal_share if self.ideal_share > 1e-9 else None


def members_after(change: RingChange, layout: Layout, joiner: RingMember) -> tuple[RingMember, ...]:
    """Return the members of the ring after a change.

    If another change is in progress, this one starts from its result. `joiner` has the zone and
    weight that a joining node has configured.

    Raises `NoSuchMember`, `Refused` if a joining node is in the ring already, and `ValueError` if
    the weight is not valid.
    """
    members = layout.next_members
    if change.kind == "join":
        if any(m.name == change.name for m in members):
            raise Refused("already_member", f"{change.name} is in the ring already.")
        names = [member_name(change.name, index) for index in range(change.processes)]
        own = [msgspec.structs.replace(joiner, name=name) for name in names]
        return with_member(members, *[_changed(member, change) for member in own])
    if change.kind in ("leave", "remove"):
        if not layout.knows(change.name):
            raise NoSuchMember(change.name)
        return without(members, change.name)
    if present := on_host(members, change.name):
        return with_member(members, *[_changed(member, change) for member in present])
    raise NoSuchMember(change.name)


def plan(
    before: Ring,
    members: Iterable[RingMember],
    *,
    alive: AbstractSet[str],
    held: Mapping[str, Held],
    rates: Rates,
    limit: int,
    restoring: AbstractSet[str] = frozenset(),
    copies_least: int | None = None,
) -> ChangePlan:
    """Return the cost of changing the ring `before` to one with `members`.

    This takes as long as building a ring. `alive` has the members whose copies count. `held` has
    what members report to hold. It must leave out members whose report is known to be wrong, for
    example after the loss of a disk. At most `limit` moves are listed. `restoring` has the members
    that recover lost data, so their present copies are not complete. `copies_least` is the lowest
    number of copies that a bucket has.
    """
    after = Ring(members, before.partitions, before.copies)
    objects_each, bytes_each = _copy_size(before, held)
    listed: list[Move] = []
    takes: Counter[str] = Counter()
    lowest = before.copies
    for partition in range(before.partitions):
        old, new = _owners(before, partition), _owners(after, partition)
        whole = sum(o in alive and o not in restoring for o in old[:copies_least])
        lowest = min(lowest, whole, sum(o in alive for o in new[:copies_least]))
        for source, target in _transfers(old, new, alive):
            takes[target] += 1
            if len(listed) < limit:
                listed.append(Move(partition, source, target, round(bytes_each)))
    moved, most = takes.total(), max(takes.values(), default=0)
    copies = after.partitions * min(after.copies, len(after.hosts))
    # Members copy in parallel, so the one that receives most is the last to finish.
    seconds = most * max(objects_each / rates.objects, bytes_each / rates.bytes)
    return ChangePlan(
        now=before.version,
        then=after.version,
        moves=tuple(listed),
        moved=moved,
        bytes=round(moved * bytes_each),
        lowest_copies=lowest,
        seconds=round(seconds, 1),
        moved_share=moved / copies if copies else 0.0,
        ideal_share=_grown(before, after) / copies if copies else 0.0,
    )


def refusal_reason(
    kind: Literal["leave", "remove"],
    name: str,
    layout: Layout,
    liveness: Mapping[str, str],
    copies_wanted: int,
    me: str,
    *,
    force: bool = False,
) -> Refused | NoSuchMember | None:
    """Return why the host `name` cannot leave now, or why the member `me` cannot remove it.

    The result is None if it is allowed. `liveness` has the state of each known member. An unknown
    member counts as dead. `copies_wanted` is N. `force` allows a ring with fewer hosts than that.
    """
    if not layout.knows(name):
        return NoSuchMember(name)
    if not is_first(name):
        return Refused(
            "not_a_host",
            f"{name} is one process of {host_of(name)}. Name the whole host. To have fewer "
            f"processes, lower node.processes on {host_of(name)} and restart it. For fewer disks, "
            "use `dynamo disk remove`.",
        )
    if layout.stage == "going":
        return Refused("change_under_way", NEARLY_THROUGH)
    is_up = any(liveness.get(member, "dead") in HERE for member in layout.members_of(name))
    return (
        _refusal_by_liveness(kind, name, is_up, host_of(me))
        or _refusal_by_role(kind, name, layout)
        or _refusal_by_size(kind, name, layout, 0 if force else copies_wanted)
    )


def why_not(
    change: RingChange, layout: Layout, liveness: Mapping[str, str], copies_wanted: int, me: str
) -> str | None:
    """Return the reason why a planned change would be refused now, as a sentence, or None."""
    if change.kind in ("leave", "remove"):
        kind: Literal["leave", "remove"] = "leave" if change.kind == "leave" else "remove"
        refused = refusal_reason(kind, change.name, layout, liveness, copies_wanted, me)
        return str(refused) if refused is not None else None
    return NEARLY_THROUGH if layout.stage == "going" else None


def _changed(member: RingMember, change: RingChange) -> RingMember:
    zone = member.zone if change.zone is None else change.zone
    weight = member.weight if change.weight is None else change.weight
    return RingMember(member.name, zone, weight, member.size, member.place)


def _refusal_by_liveness(kind: str, name: str, is_up: bool, me: str) -> Refused | None:
    """A live member leaves by itself and hands over its data. A dead one is removed by another."""
    if kind == "remove" and name == me:
        return Refused(
            "leave_instead",
            f"{name} cannot remove itself. Let it leave (dynamo ring leave {name}), or stop it and "
            "remove it through another member.",
        )
    if kind == "remove" and is_up:
        return Refused(
            "not_dead",
            f"{name} is up. Let it leave, so that it hands over its data (dynamo ring leave "
            f"{name}). Or stop it first.",
        )
    if kind == "leave" and not is_up:
        return Refused(
            "not_alive",
            f"{name} is down and cannot hand over its data. Start it again, or remove it (dynamo "
            f"ring remove {name}).",
        )
    return None


def _refusal_by_role(kind: str, name: str, layout: Layout) -> Refused | None:
    """A joining member cannot leave, but it can be removed if it died. So can a leaving member,
    which then need not come back to hand over its data."""
    if not on_host(layout.next_members, name) and (kind == "leave" or name in layout.removed):
        why = f"{name} is leaving already. `dynamo status` shows the progress."
    elif kind == "leave" and not layout.in_ring(name):
        why = f"{name} is still joining. Wait until it has joined, or stop it and remove it."
    else:
        return None
    return Refused("change_under_way", why)


def _refusal_by_size(kind: str, name: str, layout: Layout, copies: int) -> Refused | None:
    """The ring keeps at least one host, and one for each of `copies`."""
    staying = without(layout.next_members, name)
    if not staying and kind == "leave":
        return Refused("last_member", f"{name} is the last member. All data would be lost.")
    if not staying:
        return Refused(
            "last_member",
            f"All other members are leaving. If {name} is gone for good, start an empty node under "
            f"the name {name}, which copies their data.",
        )
    if (left := count_hosts(staying)) >= copies or staying == layout.next_members:
        return None
    other = f", or replace it by starting an empty node under the name {name}"
    return Refused(
        "too_few_members",
        f"Without {name} there are {left} members for {copies} copies: add a node first"
        f"{other if kind == 'remove' else ''}, or send "
        '{"force": true} to go on with fewer copies.',
    )


def _owners(ring: Ring, partition: int) -> tuple[str, ...]:
    # Asking for more owners than exist would fill the ring's cache, and this may run in a thread.
    return ring.owners(partition, min(ring.copies, len(ring.hosts)))


def _transfers(
    old: tuple[str, ...], new: tuple[str, ...], alive: AbstractSet[str]
) -> Iterator[tuple[str | None, str]]:
    """Yield (source, target) for each new owner of a partition.

    The source is a live owner on the same host, or else one that gives up its copy. Otherwise it
    is the first live owner, which differs between partitions.
    """
    targets = [name for name in new if name not in old]
    if not targets:
        return
    there = [name for name in old if name in alive]
    on_hosts, hosts = {host_of(name): name for name in there}, set(map(host_of, new))
    sources = (name for name in there if host_of(name) not in hosts)
    for target in targets:
        yield on_hosts.get(host_of(target)) or next(sources, there[0] if there else None), target


def _copy_size(ring: Ring, held: Mapping[str, Held]) -> tuple[float, float]:
    """Return the average number of objects and bytes in one copy of a partition."""
    reporting = [m.name for m in ring.members if m.name in held]
    owned = sum(ring.partitions_owned(name) for name in reporting)
    if not owned:
        return 0.0, 0.0
    objects = sum(held[name].objects for name in reporting)
    return objects / owned, sum(held[name].bytes for name in reporting) / owned


def _grown(before: Ring, after: Ring) -> float:
    """Return the sum of the copies by which members' shares grow."""
    shares = {m.name: before.share(m.name) for m in before.members}
    grown = [after.share(m.name) - shares.get(m.name, 0.0) for m in after.members]
    return sum(more for more in grown if more > 0)
