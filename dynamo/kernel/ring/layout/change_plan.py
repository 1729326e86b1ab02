"""Plans a ring change: which data moves, how long that takes, and whether it is allowed.

The old ring stays complete until the new one is, so a change never temporarily reduces redundancy.
Sizes assume evenly spread data and the default replication factor, so they are inaccurate for a few
large files.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from shlex import join, quote
from typing import Literal

import msgspec

from dynamo.errors import NoSuchMember, Refused
from dynamo.kernel.hosts import host_of, is_first, member_name
from dynamo.kernel.ring.layout.layout import (
    Layout,
    count_hosts,
    keeps_majorities,
    on_host,
    with_member,
    without,
)
from dynamo.kernel.ring.layout.paxos import Votes
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.text.phrases import format_names

Kind = Literal["join", "leave", "remove", "weight", "zone"]

HERE = ("alive", "suspect")
"""The liveness states in which a member's replicas count as available."""

NEARLY_THROUGH = "The last change of the ring is almost finished. Try again when it is."


class RingChange(msgspec.Struct, frozen=True):
    """A requested ring change for one host and all its members."""

    kind: Kind
    name: str
    zone: str | None = None
    """The new zone. None keeps the current or configured one."""

    weight: float | None = None
    """The member's new weight. None works as for `zone`."""

    processes: int = 1
    """The number of members on a joining host."""

    others: tuple[str, ...] = ()
    """Further hosts that are removed in the same change."""

    @property
    def hosts(self) -> tuple[str, ...]:
        return (self.name, *self.others)


class Held(msgspec.Struct, frozen=True):
    """The amount of data that a member reports."""

    objects: int
    bytes: int


class Rates(msgspec.Struct, frozen=True):
    """A member's maximum receive rate, per second."""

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
    """The estimated cost of a ring change."""

    now: str
    """Version of the present ring."""

    then: str
    """Version of the new ring."""

    moves: tuple[Move, ...]
    """A truncated list of the moves, in partition order."""

    moved: int
    """Number of all moves."""

    bytes: int
    """Estimated size of all moves."""

    lowest_copies: int
    """The fewest complete, live replicas of any partition before, during or after the change."""

    seconds: float
    """The estimated duration, determined by the member that receives the most data."""

    moved_share: float
    """The fraction of all replicas that moves."""

    ideal_share: float
    """The minimum fraction that must move to reach the new shares."""

    @property
    def ratio(self) -> float | None:
        """The ratio of actual to minimum movement, or None if the minimum is zero."""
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
        for host in change.hosts:
            if not layout.may_hold_data(host):
                raise NoSuchMember(host)
        return without(members, *change.hosts)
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
    """Estimate the cost of changing the ring `before` to `members`. This builds a new ring.

    `held` has the members' reported data sizes, and must omit unreliable reports, as after a disk
    loss. Members in `restoring` have incomplete replicas. `copies_least` is the lowest replication
    factor of any bucket. At most `limit` moves are listed.
    """
    after = Ring(members, before.partitions, before.copies)
    objects_each, bytes_each = _copy_size(before, held)
    listed: list[Move] = []
    received: Counter[str] = Counter()
    lowest = before.copies
    for partition in range(before.partitions):
        old = _owners(before, partition)
        new = _owners(after, partition)
        whole = sum(o in alive and o not in restoring for o in old[:copies_least])
        lowest = min(lowest, whole, sum(o in alive for o in new[:copies_least]))
        for source, target in _transfers(old, new, alive):
            received[target] += 1
            if len(listed) < limit:
                listed.append(Move(partition, source, target, round(bytes_each)))
    moved = received.total()
    largest = max(received.values(), default=0)
    copies = after.partitions * min(after.copies, len(after.hosts))
    # Members copy in parallel, so the one that receives most is the last to finish.
    seconds = largest * max(objects_each / rates.objects, bytes_each / rates.bytes)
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
    others: Sequence[str] = (),
) -> Refused | NoSuchMember | None:
    """Return the error that prevents decommissioning or removing the host `name`, or None.

    Members missing from `liveness` count as dead. `force` allows fewer hosts than the replication
    factor `copies_wanted`. `others` are removed too; some may be being removed already.
    """
    hosts = (name, *others)
    for host in hosts:
        if refusal := _refusal_by_host(kind, host, layout, liveness, me):
            return refusal
    by_role = [_refusal_by_role(kind, host, layout) for host in hosts]
    if all(by_role):
        return by_role[0]
    by_size = _refusal_by_size(kind, hosts, layout, 0 if force else copies_wanted)
    return by_size or _refusal_by_departures(kind, hosts, layout, copies_wanted)


def why_not(
    change: RingChange, layout: Layout, liveness: Mapping[str, str], copies_wanted: int, me: str
) -> str | None:
    """Return the reason why a planned change would be refused now, as a sentence, or None."""
    if change.kind in ("leave", "remove"):
        kind: Literal["leave", "remove"] = "leave" if change.kind == "leave" else "remove"
        refused = refusal_reason(
            kind, change.name, layout, liveness, copies_wanted, me, others=change.others
        )
        return str(refused) if refused is not None else None
    return NEARLY_THROUGH if layout.stage == "going" else None


def describe_missing_votes(votes: Votes, removed: Sequence[str]) -> str:
    """Explain why a ring change cannot be decided, and what to do. It would remove `removed`."""
    shortfall = votes.needed - len(votes.present)
    absent = sorted(votes.absent if shortfall > 0 else votes.absent - votes.exempt)
    verb = "is" if len(absent) == 1 else "are"
    them = "it" if len(absent) == 1 else "them"
    down = f"{format_names(absent)} {verb} down. Start {them} again."
    if_lost = "If it is permanently lost" if len(absent) == 1 else "If they are permanently lost"
    replace = f"`dynamo ring replace {quote(absent[0])}`"
    if shortfall > 0:
        count = them if len(absent) == 1 else f"{shortfall} of them"
        return (
            f"A ring change needs {votes.needed} of the {len(votes.present | votes.absent)} "
            f"members, but {down} {if_lost}, first replace {count} with "
            f"{'an empty node' if shortfall == 1 else 'empty nodes'}. {replace} prints the steps."
        )
    when = "in the same command" if removed else "first"
    return (
        f"The data directory of {format_names(votes.forgetful)} was replaced or reset, so this "
        f"ring change needs every member that it does not remove. But {down} {if_lost}, replace "
        f"{them} ({replace}), or remove {them} {when}: "
        f"`dynamo ring remove {join(sorted({*removed, *absent}))}`."
    )


def _changed(member: RingMember, change: RingChange) -> RingMember:
    zone = member.zone if change.zone is None else change.zone
    weight = member.weight if change.weight is None else change.weight
    return msgspec.structs.replace(member, zone=zone, weight=weight)


def _refusal_by_host(
    kind: str, name: str, layout: Layout, liveness: Mapping[str, str], me: str
) -> Refused | NoSuchMember | None:
    if not layout.may_hold_data(name):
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
    return _refusal_by_liveness(kind, name, is_up, host_of(me))


def _refusal_by_liveness(kind: str, name: str, is_up: bool, me: str) -> Refused | None:
    """Allow decommissioning only for live hosts, and removal only for dead ones."""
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
    """Reject decommissioning a host that is joining or leaving. It can still be removed."""
    is_removed = name in layout.removed and not layout.is_evicted(name)
    if not on_host(layout.next_members, name) and (kind == "leave" or is_removed):
        why = f"{name} is leaving already. `dynamo status` shows the progress."
    elif kind == "leave" and not layout.in_ring(name):
        why = f"{name} is still joining. Wait until it has joined, or stop it and remove it."
    else:
        return None
    return Refused("change_under_way", why)


def _refusal_by_size(
    kind: str, hosts: Sequence[str], layout: Layout, copies: int
) -> Refused | None:
    """Reject a change that leaves no host, or fewer hosts than replicas."""
    staying = without(layout.next_members, *hosts)
    name = next((host for host in hosts if on_host(layout.next_members, host)), hosts[0])
    if not staying and kind == "leave":
        return Refused("last_member", f"{name} is the last member. All data would be lost.")
    if not staying:
        return Refused(
            "last_member",
            f"All other members are leaving. If {name} is permanently lost, start an "
            f"empty node under the name {name}, which copies their data.",
        )
    if (left := count_hosts(staying)) >= copies or staying == layout.next_members:
        return None
    which = "it" if len(hosts) == 1 else name
    other = f", or replace {which} by starting an empty node under the name {name}"
    return Refused(
        "too_few_members",
        f"Without {format_names(hosts)} there are {left} members for {copies} replicas: add a "
        f"node first{other if kind == 'remove' else ''}, or send "
        '{"force": true} to continue with fewer replicas.',
    )


def _refusal_by_departures(
    kind: str, hosts: Sequence[str], layout: Layout, copies: int
) -> Refused | None:
    """Reject a change in which live hosts leave, if the rest could lack acknowledged writes."""
    leavers = [host for host in layout.hosts if layout.leaves_by_itself(host) and host not in hosts]
    before = min(copies, len(layout.hosts))
    after = min(copies, count_hosts(without(layout.next_members, *hosts)))
    if keeps_majorities(before, after) or (kind == "remove" and not leavers):
        return None
    # Their departure may be waiting for these hosts.
    commands = ", ".join(f"`dynamo ring cancel {quote(host)}`" for host in leavers)
    cancel = f" Or cancel their departure first: {commands}." if leavers else ""
    return Refused(
        "change_under_way",
        f"Other members are leaving already. Without {format_names(hosts)} as well, data that only "
        f"these members hold would be lost. Try again when they have left.{cancel}",
    )


def _owners(ring: Ring, partition: int) -> tuple[str, ...]:
    # Asking for more owners than exist would fill the ring's cache, and this may run in a thread.
    return ring.owners(partition, min(ring.copies, len(ring.hosts)))


def _transfers(
    old: tuple[str, ...], new: tuple[str, ...], alive: AbstractSet[str]
) -> Iterator[tuple[str | None, str]]:
    """Yield (source, target) for each new owner of a partition.

    The preferred source is on the same host, then a departing owner, then the first live owner.
    """
    targets = [name for name in new if name not in old]
    if not targets:
        return
    there = [name for name in old if name in alive]
    on_hosts = {host_of(name): name for name in there}
    hosts = set(map(host_of, new))
    sources = (name for name in there if host_of(name) not in hosts)
    for target in targets:
        yield on_hosts.get(host_of(target)) or next(sources, there[0] if there else None), target


def _copy_size(ring: Ring, held: Mapping[str, Held]) -> tuple[float, float]:
    """Return the average number of objects and bytes in one replica of a partition."""
    reporting = [m.name for m in ring.members if m.name in held]
    owned = sum(ring.partitions_owned(name) for name in reporting)
    if not owned:
        return 0.0, 0.0
    objects = sum(held[name].objects for name in reporting)
    return objects / owned, sum(held[name].bytes for name in reporting) / owned


def _grown(before: Ring, after: Ring) -> float:
    """Return the total increase of the members' shares, in partition replicas."""
    shares = {m.name: before.share(m.name) for m in before.members}
    grown = [after.share(m.name) - shares.get(m.name, 0.0) for m in after.members]
    return sum(more for more in grown if more > 0)
