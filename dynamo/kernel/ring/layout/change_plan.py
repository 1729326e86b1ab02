"""Plans a ring change: which data moves, how long that takes, and whether it is allowed.

The old ring stays complete until the new one is, so a change never temporarily reduces redundancy.
Sizes assume evenly spread data, so they are inaccurate for a few large files.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from shlex import join, quote
from typing import Literal

import msgspec

from dynamo.errors import NoSuchMember, OperationRefused
from dynamo.kernel.hosts import host_of, is_first, member_name
from dynamo.kernel.ring.layout.layout import (
    Layout,
    count_hosts,
    keeps_majorities,
    members_on_host,
    replace_host_members,
    without_members,
)
from dynamo.kernel.ring.layout.paxos import AcceptorAvailability
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.text.phrases import format_names

ChangeKind = Literal["join", "leave", "remove", "weight", "zone"]

LIVE_STATES = ("alive", "suspect")
"""The liveness states in which a member's replicas count as available."""

ALMOST_FINISHED = "The last change of the ring is almost finished. Try again when it is."


class RingChange(msgspec.Struct, frozen=True):
    """A requested ring change for one host and all its members."""

    kind: ChangeKind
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


class DataUsage(msgspec.Struct, frozen=True):
    """The amount of data that a member reports."""

    objects: int
    bytes: int


class ReceiveRates(msgspec.Struct, frozen=True):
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

    lacks_majority: bool
    """True if the live old or new owners of some partition are no majority."""

    seconds: float
    """The estimated duration, determined by the member that receives the most data."""

    moved_share: float
    """The fraction of the replicas that moves, at the default replication factor."""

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

    Raises `NoSuchMember`, `OperationRefused` if a joining node is in the ring already, and
    `ValueError` if the weight is not valid.
    """
    members = layout.next_members
    if change.kind == "join":
        if any(m.name == change.name for m in members):
            raise OperationRefused("already_member", f"{change.name} is in the ring already.")
        names = [member_name(change.name, index) for index in range(change.processes)]
        new_members = [msgspec.structs.replace(joiner, name=name) for name in names]
        return replace_host_members(
            members, *[_apply_change(member, change) for member in new_members]
        )
    if change.kind in ("leave", "remove"):
        for host in change.hosts:
            if not layout.may_hold_data(host):
                raise NoSuchMember(host)
        return without_members(members, *change.hosts)
    if host_members := members_on_host(members, change.name):
        return replace_host_members(
            members, *[_apply_change(member, change) for member in host_members]
        )
    raise NoSuchMember(change.name)


def estimate_change(
    before: Ring,
    members: Iterable[RingMember],
    *,
    alive: AbstractSet[str],
    usage: Mapping[str, DataUsage],
    rates: ReceiveRates,
    limit: int,
    restoring: AbstractSet[str] = frozenset(),
    bytes_by_copies: Mapping[int, int] | None = None,
) -> ChangePlan:
    """Estimate the cost of changing the ring `before` to `members`. This builds a new ring.

    `usage` has the members' reported data sizes, and must omit unreliable reports, as after a disk
    loss. Members in `restoring` have incomplete replicas. `bytes_by_copies` has the replication
    factors in use, with a sample of the bytes stored under each. At most `limit` moves are
    listed.
    """
    after = Ring(members, before.partitions, before.copies)
    replica_objects, replica_bytes = _mean_replica_size(before, usage)
    replica_s = max(replica_objects / rates.objects, replica_bytes / rates.bytes)
    moves: list[Move] = []
    weights = _weigh_copy_counts(before, {before.copies: 0, **(bytes_by_copies or {})})
    if max(weights) > before.copies:  # That fills the ring's cache, and this may run in a thread.
        before = Ring(before.members, before.partitions, before.copies)
    load_by_target: defaultdict[str, float] = defaultdict(float)
    default_move_count = 0
    lowest_copies, lacks_majority = _assess_redundancy(before, after, weights, alive, restoring)
    for partition in range(before.partitions):
        sources: dict[str, str | None] = {}
        loads: defaultdict[str, float] = defaultdict(float)
        for copies, weight in weights.items():
            old_owners = _owners(before, partition, copies)
            new_owners = _owners(after, partition, copies)
            for source, target in _plan_transfers(old_owners, new_owners, alive):
                sources.setdefault(target, source)
                loads[target] += weight
                if copies == before.copies:
                    default_move_count += 1
        for target, load in loads.items():
            load_by_target[target] += load
            moves.append(Move(partition, sources[target], target, round(load * replica_bytes)))
    copies = after.partitions * min(after.copies, len(after.hosts))
    # Members copy in parallel, so the one that receives most is the last to finish.
    seconds = max(load_by_target.values(), default=0) * replica_s
    return ChangePlan(
        now=before.version,
        then=after.version,
        moves=tuple(moves[:limit]),
        moved=len(moves),
        bytes=round(sum(load_by_target.values()) * replica_bytes),
        lowest_copies=lowest_copies,
        lacks_majority=lacks_majority,
        seconds=round(seconds, 1),
        moved_share=default_move_count / copies if copies else 0.0,
        ideal_share=_total_share_growth(before, after) / copies if copies else 0.0,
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
) -> OperationRefused | NoSuchMember | None:
    """Return the error that prevents decommissioning or removing the host `name`, or None.

    Members missing from `liveness` count as dead. `force` allows fewer hosts than the replication
    factor `copies_wanted`. `others` are removed too; some may be being removed already.
    """
    hosts = (name, *others)
    for host in hosts:
        if refusal := _refusal_by_host(kind, host, layout, liveness, me):
            return refusal
    role_refusals = [_refusal_by_role(kind, host, layout) for host in hosts]
    if all(role_refusals):
        return role_refusals[0]
    size_refusal = _refusal_by_size(kind, hosts, layout, 0 if force else copies_wanted)
    return size_refusal or _refusal_by_departures(kind, hosts, layout, copies_wanted)


def describe_refusal(
    change: RingChange, layout: Layout, liveness: Mapping[str, str], copies_wanted: int, me: str
) -> str | None:
    """Return the reason why a planned change would be refused now, as a sentence, or None."""
    if change.kind in ("leave", "remove"):
        kind: Literal["leave", "remove"] = "leave" if change.kind == "leave" else "remove"
        refusal = refusal_reason(
            kind, change.name, layout, liveness, copies_wanted, me, others=change.others
        )
        return str(refusal) if refusal is not None else None
    return ALMOST_FINISHED if layout.stage == "going" else None


def describe_missing_quorum(votes: AcceptorAvailability, removed: Sequence[str]) -> str:
    """Explain why a ring change cannot be decided, and what to do. It would remove `removed`."""
    shortfall = votes.needed - len(votes.present)
    absent_voters = sorted(votes.absent if shortfall > 0 else votes.absent - votes.exempt)
    verb = "is" if len(absent_voters) == 1 else "are"
    pronoun = "it" if len(absent_voters) == 1 else "them"
    down_advice = f"{format_names(absent_voters)} {verb} down. Start {pronoun} again."
    if_lost = (
        "If it is permanently lost" if len(absent_voters) == 1 else "If they are permanently lost"
    )
    replace_command = f"`dynamo ring replace {quote(absent_voters[0])}`"
    if shortfall > 0:
        count = pronoun if len(absent_voters) == 1 else f"{shortfall} of them"
        return (
            f"A ring change needs {votes.needed} of the {len(votes.present | votes.absent)} "
            f"members, but {down_advice} {if_lost}, first replace {count} with "
            f"{'an empty node' if shortfall == 1 else 'empty nodes'}. {replace_command} prints "
            "the steps."
        )
    timing = "in the same command" if removed else "first"
    return (
        f"The data directory of {format_names(votes.forgetful)} was replaced or reset, so this "
        f"ring change needs every member that it does not remove. But {down_advice} {if_lost}, "
        f"replace {pronoun} ({replace_command}), or remove {pronoun} {timing}: "
        f"`dynamo ring remove {join(sorted({*removed, *absent_voters}))}`."
    )


def _apply_change(member: RingMember, change: RingChange) -> RingMember:
    zone = member.zone if change.zone is None else change.zone
    weight = member.weight if change.weight is None else change.weight
    return msgspec.structs.replace(member, zone=zone, weight=weight)


def _refusal_by_host(
    kind: str, name: str, layout: Layout, liveness: Mapping[str, str], me: str
) -> OperationRefused | NoSuchMember | None:
    if not layout.may_hold_data(name):
        return NoSuchMember(name)
    if not is_first(name):
        return OperationRefused(
            "not_a_host",
            f"{name} is one process of {host_of(name)}. Name the whole host. To have fewer "
            f"processes, lower node.processes on {host_of(name)} and restart it. For fewer disks, "
            "use `dynamo disk remove`.",
        )
    if layout.stage == "going":
        return OperationRefused("change_under_way", ALMOST_FINISHED)
    is_up = any(liveness.get(member, "dead") in LIVE_STATES for member in layout.members_of(name))
    return _refusal_by_liveness(kind, name, is_up, host_of(me))


def _refusal_by_liveness(kind: str, name: str, is_up: bool, me: str) -> OperationRefused | None:
    """Allow decommissioning only for live hosts, and removal only for dead ones."""
    if kind == "remove" and name == me:
        return OperationRefused(
            "leave_instead",
            f"{name} cannot remove itself. Let it leave (dynamo ring leave {name}), or stop it and "
            "remove it through another member.",
        )
    if kind == "remove" and is_up:
        return OperationRefused(
            "not_dead",
            f"{name} is up. Let it leave, so that it hands over its data (dynamo ring leave "
            f"{name}). Or stop it first.",
        )
    if kind == "leave" and not is_up:
        return OperationRefused(
            "not_alive",
            f"{name} is down and cannot hand over its data. Start it again. Only if its disk is "
            f"permanently lost, remove it (dynamo ring remove {name}).",
        )
    return None


def _refusal_by_role(kind: str, name: str, layout: Layout) -> OperationRefused | None:
    """Reject decommissioning a host that is joining or leaving. It can still be removed."""
    is_removed = name in layout.removed and not layout.is_evicted(name)
    if not members_on_host(layout.next_members, name) and (kind == "leave" or is_removed):
        reason = f"{name} is leaving already. `dynamo status` shows the progress."
    elif kind == "leave" and not layout.in_ring(name):
        reason = f"{name} is still joining. Wait until it has joined, or stop it and remove it."
    else:
        return None
    return OperationRefused("change_under_way", reason)


def _refusal_by_size(
    kind: str, hosts: Sequence[str], layout: Layout, copies: int
) -> OperationRefused | None:
    """Reject a change that leaves no host, or fewer hosts than replicas."""
    remaining_members = without_members(layout.next_members, *hosts)
    name = next((host for host in hosts if members_on_host(layout.next_members, host)), hosts[0])
    if not remaining_members and kind == "leave":
        return OperationRefused(
            "last_member", f"{name} is the last member. All data would be lost."
        )
    if not remaining_members:
        return OperationRefused(
            "last_member",
            f"All other members are leaving. Start {name} again. Only if its disk is permanently "
            f"lost, start an empty node under the name {name}, which copies their data.",
        )
    if (
        host_count := count_hosts(remaining_members)
    ) >= copies or remaining_members == layout.next_members:
        return None
    subject = "it" if len(hosts) == 1 else name
    alternative = f", or replace {subject} by starting an empty node under the name {name}"
    return OperationRefused(
        "too_few_members",
        f"Without {format_names(hosts)} there are {host_count} members for {copies} replicas: add "
        f"a node first{alternative if kind == 'remove' else ''}, or send "
        '{"force": true} to continue with fewer replicas.',
    )


def _refusal_by_departures(
    kind: str, hosts: Sequence[str], layout: Layout, copies: int
) -> OperationRefused | None:
    """Reject a change in which live hosts leave, if the rest could lack acknowledged writes."""
    leavers = [
        host for host in layout.hosts if layout.is_decommissioning(host) and host not in hosts
    ]
    copies_before = min(copies, len(layout.hosts))
    copies_after = min(copies, count_hosts(without_members(layout.next_members, *hosts)))
    if keeps_majorities(copies_before, copies_after) or (kind == "remove" and not leavers):
        return None
    # Their departure may be waiting for these hosts.
    commands = ", ".join(f"`dynamo ring cancel {quote(host)}`" for host in leavers)
    cancel_advice = f" Or cancel their departure first: {commands}." if leavers else ""
    return OperationRefused(
        "change_under_way",
        f"Other members are leaving already. Without {format_names(hosts)} as well, data that only "
        f"these members hold would be lost. Try again when they have left.{cancel_advice}",
    )


def _assess_redundancy(
    before: Ring,
    after: Ring,
    copy_counts: Iterable[int],
    alive: AbstractSet[str],
    restoring: AbstractSet[str],
) -> tuple[int, bool]:
    """Return `ChangePlan.lowest_copies` and `ChangePlan.lacks_majority`."""
    lowest_copies = before.copies
    lacks_majority = False
    for copies in copy_counts:
        for partition in range(before.partitions):
            old_owners = _owners(before, partition, copies)
            new_owners = _owners(after, partition, copies)
            complete_copies = sum(name in alive and name not in restoring for name in old_owners)
            live_copies = sum(name in alive for name in new_owners)
            lowest_copies = min(lowest_copies, complete_copies, live_copies)
            lacks_majority |= _lacks_majority(alive, old_owners, new_owners)
    return lowest_copies, lacks_majority


def _weigh_copy_counts(ring: Ring, bytes_by_copies: Mapping[int, int]) -> dict[int, float]:
    """Return the size of a partition's replica for each factor, relative to the mean size."""
    total = sum(bytes_by_copies.values())
    host_count = max(len(ring.hosts), 1)
    weights = {}
    for copies, size in bytes_by_copies.items():
        share = size / total if total else 1 / len(bytes_by_copies)
        weights[copies] = share * min(ring.copies, host_count) / min(copies, host_count)
    return weights


def _owners(ring: Ring, partition: int, copies: int) -> tuple[str, ...]:
    # Asking for more owners than exist would fill the ring's cache, and this may run in a thread.
    return ring.owners(partition, min(copies, len(ring.hosts)))


def _lacks_majority(alive: AbstractSet[str], *owner_sets: tuple[str, ...]) -> bool:
    return any(2 * sum(name in alive for name in owners) <= len(owners) for owners in owner_sets)


def _plan_transfers(
    old_owners: tuple[str, ...], new_owners: tuple[str, ...], alive: AbstractSet[str]
) -> Iterator[tuple[str | None, str]]:
    """Yield (source, target) for each new owner of a partition.

    The preferred source is on the same host, then a departing owner, then the first live owner.
    """
    targets = [name for name in new_owners if name not in old_owners]
    if not targets:
        return
    live_owners = [name for name in old_owners if name in alive]
    owner_by_host = {host_of(name): name for name in live_owners}
    new_hosts = set(map(host_of, new_owners))
    sources = (name for name in live_owners if host_of(name) not in new_hosts)
    for target in targets:
        yield (
            owner_by_host.get(host_of(target))
            or next(sources, live_owners[0] if live_owners else None),
            target,
        )


def _mean_replica_size(ring: Ring, usage: Mapping[str, DataUsage]) -> tuple[float, float]:
    """Return the average number of objects and bytes in one replica of a partition."""
    reporters = [m.name for m in ring.members if m.name in usage]
    replica_count = sum(ring.partitions_owned(name) for name in reporters)
    if not replica_count:
        return 0.0, 0.0
    objects = sum(usage[name].objects for name in reporters)
    return objects / replica_count, sum(usage[name].bytes for name in reporters) / replica_count


def _total_share_growth(before: Ring, after: Ring) -> float:
    """Return the total increase of the members' shares, in partition replicas."""
    shares = {m.name: before.share(m.name) for m in before.members}
    deltas = [after.share(m.name) - shares.get(m.name, 0.0) for m in after.members]
    return sum(delta for delta in deltas if delta > 0)
