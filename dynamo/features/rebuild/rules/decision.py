"""Decides whether nodes and disks that are down may be evicted.

A *unit* is what is evicted as one: a host, or one disk of a host that has others. It has the name
of its member.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Set
from fractions import Fraction
from functools import lru_cache
from itertools import count

import attrs

from dynamo.kernel.hosts import host_of, hosts_of, is_first, matches_member_or_host, members_by_host
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.ring.layout.layout import Layout, count_hosts, without_members
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.text.phrases import format_count, format_names

EVICTED_MAX = Fraction(1, 3)
"""The share of the cluster that may be evicted and down at any time."""

USAGE_MAX = 0.9
"""The share of the space available to the store that a rebuild may fill, on any disk."""


@attrs.frozen(kw_only=True)
class Outage:
    """What one node knows about the members that are down."""

    layout: Layout
    ring: Ring
    copy_counts: frozenset[int]

    single_replica_buckets: tuple[str, ...] = ()
    """The buckets with `n=1`. A deleted one that is retained has the suffix " (deleted)"."""

    down: frozenset[str]
    """The members that are dead or stopped, or whose disk has a fault."""

    overloaded: frozenset[str] = frozenset()
    """Those of `down` whose host is up and overloaded, and finds no fault with their disks."""

    recovering: frozenset[str] = frozenset()
    """The members that are up, but lack data."""

    waiting: frozenset[str] = frozenset()
    """The evicted members that are up, but have not rejoined."""

    older: frozenset[str] = frozenset()
    """The members whose last known release is refused. Running or not, they await an upgrade."""

    def list_down_units(self) -> tuple[str, ...]:
        """Return the units that are down, except those that are leaving already."""
        members = {member.name: member for member in self.layout.next_members}
        units = []
        for host, names in members_by_host(members).items():
            disks = [name for name in names if members[name].size]
            if self.down.issuperset(disks or names):
                units.append(host)
            else:
                units += [name for name in disks if name in self.down and not is_first(name)]
        return tuple(units)

    def list_timed_units(self) -> tuple[str, ...]:
        """Return the units whose downtime counts.

        It does not in a larger outage, after which the nodes come back one by one.
        """
        units = self.list_down_units() if self.has_majority else ()
        return tuple(unit for unit in units if not _find_lost_zone(self, [unit]))

    @property
    def has_majority(self) -> bool:
        hosts = self.layout.hosts
        return len(set(hosts) - self.down) >= majority(len(hosts))


@attrs.frozen(kw_only=True)
class EvictionPollResult:
    """What the other members have said about an eviction."""

    votes: int
    """The hosts for which all the units have been down long enough."""

    silent: frozenset[str] = frozenset()
    """The hosts that are down without a sign that their process has ended."""

    loss: str = ""
    """What an operator would have to accept with `--accept-loss`, or ""."""

    usage: float | None = 0.0
    """The share of its capacity that the cluster would use afterwards, or None if unknown."""


@lru_cache(maxsize=1)
def wait_reason(
    outage: Outage, units: tuple[str, ...], findings: EvictionPollResult | None = None
) -> str:
    """Return why `units` must not be evicted now, as sentences, or "".

    Without `findings`, only the reasons that need no other member are considered.
    """
    reasons = _check_outage(outage, units)
    return next(reasons, "") or (next(_check_findings(outage, findings), "") if findings else "")


def describe_single_replicas(outage: Outage) -> str:
    """Return the reason to wait if some files have no second replica."""
    if not outage.single_replica_buckets:
        return "With replication.n 1, files have only one replica, which would be lost."
    return (
        f"Files in {format_names(outage.single_replica_buckets)} have only one replica, which "
        "would be lost. `dynamo bucket set --n` adds replicas, and `dynamo bucket purge` frees a "
        "deleted bucket."
    )


def _check_outage(outage: Outage, units: Collection[str]) -> Iterator[str]:
    layout = outage.layout
    survivors = without_members(layout.next_members, *units)
    copies = max(outage.copy_counts)
    if not outage.has_majority:
        yield "Fewer than a majority of the nodes are up."
    if hosts := hosts_of(n for n in outage.overloaded if n in units or host_of(n) in units):
        yield (
            f"The overload of {format_names(hosts)} may explain the silence, and no disk fault is "
            "known there. Reduce the load, or add CPUs."
        )
    if outage.older:
        yield (
            f"The release on {format_names(hosts_of(outage.older))} is too old. Upgrade each such "
            "node, or remove it with `dynamo ring remove` if it is lost."
        )
    if layout.stage == "going":
        yield "The last ring change must finish first."
    if (host_count := count_hosts(survivors)) < min(copies, count_hosts(layout.next_members)):
        waiting_hosts = list(filter(is_first, outage.waiting))
        remedy = (
            f"{format_names(waiting_hosts)} must rejoin first" if waiting_hosts else "Add a node"
        )
        remaining_nodes = format_count(host_count, "node")
        yield f"Only {remaining_nodes} would remain for {copies} replicas. {remedy}."
    if 1 in outage.copy_counts:
        yield describe_single_replicas(outage)
    if zone := _find_lost_zone(outage, units):
        yield f"The whole zone {zone} is down, which is more likely an outage than a loss."
    for factor in sorted(outage.copy_counts):
        if _max_replicas_per_zone(survivors, factor) > _max_replicas_per_zone(
            layout.next_members, factor
        ):
            yield "More replicas would share a zone. Add a node to the zone that has lost one."
    if _evicted_host_fraction(outage, units) > EVICTED_MAX:
        yield (
            "More than a third of the cluster would be evicted. Start the nodes and disks that are "
            "down, or remove those that are permanently lost."
        )
    if absent_owners := _find_lost_majority(outage, units):
        yield (
            f"{format_names(absent_owners)} are down or recovering, and have a majority of the "
            "replicas of some files. The other replicas may lack acknowledged writes."
        )


def _check_findings(outage: Outage, findings: EvictionPollResult) -> Iterator[str]:
    host_count = len(outage.layout.hosts)
    if findings.votes < majority(host_count):
        yield (
            f"Only {findings.votes} of {host_count} nodes agree. The others have not seen the "
            "failure for long enough, or lack repair.rebuild_after."
        )
    if len(findings.silent) > 1:
        yield (
            f"{format_names(findings.silent)} may be running behind a network partition, and "
            "acknowledge writes together."
        )
    if findings.loss:
        yield findings.loss
    if findings.usage is None:
        yield "The free space of the other nodes is not known."
    elif findings.usage > USAGE_MAX:
        yield (
            "The data would fill the remaining disks, or leave one with too little free space. Add "
            "a node or a disk, or free up space."
        )


def _find_lost_zone(outage: Outage, units: Collection[str]) -> str:
    """Return the zone of one of `units` if it has several hosts, and none is up."""
    layout = outage.layout
    absent_units = {*outage.list_down_units(), *(member.name for member in layout.evicted)}
    absent_units -= outage.waiting
    zones = {m.name: m.zone for m in (*layout.evicted, *layout.next_members) if is_first(m.name)}
    for zone in sorted({zones[host_of(unit)] for unit in units}):
        hosts = [host for host in zones if zones[host] == zone]
        if len(hosts) > 1 and absent_units.issuperset(hosts):
            return zone
    return ""


def _max_replicas_per_zone(members: Iterable[RingMember], copies: int) -> int:
    """Return the largest number of a file's replicas that placement must put into one zone."""
    sizes = Counter(member.zone for member in members if is_first(member.name)).values()
    replica_count = min(copies, sum(sizes))
    return next(
        zone_max
        for zone_max in count()
        if sum(min(size, zone_max) for size in sizes) >= replica_count
    )


def _evicted_host_fraction(outage: Outage, units: Collection[str]) -> Fraction:
    """Return the share of the hosts that would be evicted and down. A disk is part of its host."""
    layout = outage.layout
    members = {member.name: member for member in (*layout.evicted, *layout.next_members)}
    survivors = {member.name for member in without_members(layout.next_members, *units)}
    survivors |= outage.waiting
    hosts = members_by_host(members)
    evicted_hosts = Fraction()
    for names in hosts.values():
        storage_members = [name for name in names if members[name].size] or names
        evicted_hosts += Fraction(len(set(storage_members) - survivors), len(storage_members))
    return evicted_hosts / len(hosts)


def _find_lost_majority(outage: Outage, units: Collection[str]) -> Set[str]:
    """Return absent owners that include one of `units`, and form a strict quorum of a partition.

    They may be the only ones with a write, or go on serving strict requests behind a partition.
    """
    ring = outage.ring
    absent_members = outage.down | outage.recovering
    if len(hosts_of(absent_members)) < 2:
        return frozenset()
    evicted_members = {
        name for name in absent_members if any(matches_member_or_host(name, unit) for unit in units)
    }
    for copies in sorted(outage.copy_counts):
        for partition in range(ring.partitions):
            owners = ring.owners(partition, copies)
            absent_owners = absent_members.intersection(owners)
            if len(absent_owners) >= majority(len(owners)) and not evicted_members.isdisjoint(
                absent_owners
            ):
                return absent_owners
    return frozenset()
