"""Determines which requests fail while members are down, and how many more hosts may fail.

Partitions whose owners and fallbacks are in the same states behave alike, so each such group is
judged once.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from itertools import islice
from typing import Literal, NamedTuple

import attrs

from dynamo.api.model import ClientApi, RequestKind
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.redundancy.rules.failure_domains import FailureDomains
from dynamo.kernel.redundancy.rules.participants import Impairment, Participant, Participants
from dynamo.kernel.redundancy.rules.shards import FragmentPlacement
from dynamo.kernel.ring.ring import Ring

REQUEST_KINDS: tuple[RequestKind, ...] = ("read", "write", "list")

CLIENT_APIS: tuple[ClientApi, ...] = ("rest", "s3")

Replica = tuple[str, int, int]
"""A member, a replication factor and a partition."""


@attrs.frozen
class BucketRequirements:
    """The settings of a bucket that decide whether its requests succeed."""

    read: QuorumOptions
    write: QuorumOptions
    is_versioned: bool = False
    scheme: FragmentPlacement | None = None


@attrs.frozen
class AvailabilityForecast:
    """What happens to the requests of buckets with the same needs."""

    unreadable: frozenset[int]
    """The partitions with files that cannot be read."""

    unwritable: frozenset[int]
    can_list: bool
    is_listing_partial: bool
    """True if a sloppy listing succeeds, but without the files whose owners are all down."""

    spare: int
    """The number of further hosts that may fail before a request does. Negative if some do."""

    may_miss_writes: bool
    """True if all owners that acknowledged a write may be down."""

    def fails(self, kind: RequestKind) -> bool:
        if kind == "list":
            return not self.can_list
        return bool(self.unreadable if kind == "read" else self.unwritable)


Groups = Mapping[Participants, Sequence[int]]
Spares = list[tuple[int, Sequence[int]]]
"""Groups of partitions, each after the number of hosts that may fail."""


@attrs.define(eq=False, repr=False)
class RingOutage:
    """The rings, and the members that cannot take part in requests."""

    ring: Ring
    second_ring: Ring | None
    down: frozenset[str]
    stalled: frozenset[Replica] = frozenset()
    """Replicas that count in a strict quorum only together with an owner that is down."""

    impairments: Mapping[str, Impairment] = attrs.field(factory=dict)
    domains: FailureDomains = attrs.field(factory=FailureDomains)

    _groups: dict[object, Groups] = attrs.field(factory=dict, init=False)

    def assess(self, needs: BucketRequirements) -> AvailabilityForecast:
        """Return what happens to the requests of a bucket."""
        read = needs.read
        groups = self._group_partitions(self.ring, read.copies, self.down)
        reads = [(members.spare_for_read(read), group) for members, group in groups.items()]
        reads += self._other_read_spares(needs)
        writes = list(self._write_spares(needs.write))
        if needs.is_versioned:  # A write first looks for the newest version.
            writes += (
                (members.spare_for_responses(read), group) for members, group in groups.items()
            )
        # A strict listing cannot use any partition of a member that has a stalled one.
        stalled_members = {name for name, copies, _ in self.stalled if copies == read.copies}
        listing_groups = (
            self._group_partitions(self.ring, read.copies, self.down | stalled_members)
            if read.strict
            else groups
        )
        spares = [spare for spare, _ in (*reads, *writes)]
        spares += [members.spare_for_read(read) for members in listing_groups]
        is_covered = all(members.is_covered(read) for members in listing_groups)
        has_all_files = all(members.complete_owners for members in listing_groups)
        return AvailabilityForecast(
            unreadable=_list_failing(reads),
            unwritable=_list_failing(writes),
            can_list=is_covered and has_all_files,
            is_listing_partial=is_covered and not has_all_files,
            spare=max(min(spares), -1),
            may_miss_writes=any(
                members.n - len(members.complete_owners) >= needs.write.w for members in groups
            ),
        )

    @property
    def unwritable_members(self) -> frozenset[str]:
        impairments = self.impairments
        return frozenset(name for name in impairments if impairments[name] is Impairment.UNWRITABLE)

    @property
    def can_change_buckets(self) -> bool:
        """True if a majority of the hosts in each ring can store a vote."""
        voters = (set(ring.hosts) for ring in self._rings)
        absent_members = self.down | self.unwritable_members
        return all(len(hosts - absent_members) >= majority(len(hosts)) for hosts in voters)

    @property
    def _rings(self) -> Iterator[Ring]:
        return filter(None, (self.ring, self.second_ring))

    def _other_read_spares(self, needs: BucketRequirements) -> Iterator[tuple[int, Sequence[int]]]:
        if needs.read.is_exact and self.second_ring is not None:  # See `write_back`.
            groups = self._group_partitions(self.second_ring, needs.read.copies, self.down)
            yield from ((members.spare_for_majority(), group) for members, group in groups.items())
        if (scheme := needs.scheme) is not None and scheme.k > 1:
            for members, group in self._group_partitions(
                scheme.ring, scheme.width, self.down
            ).items():
                yield members.spare_for_owners(scheme.k), group

    def _write_spares(self, quorum: QuorumOptions) -> Iterator[tuple[int, Sequence[int]]]:
        for ring in self._rings:
            for members, group in self._group_partitions(ring, quorum.copies, self.down).items():
                yield members.spare_for_write(quorum), group
                if ring is self.ring and quorum.strict and quorum.keeps_latest:
                    yield members.spare_for_majority(), group  # See `timestamp_reads`.

    def _group_partitions(self, ring: Ring, copies: int, down: frozenset[str]) -> Groups:
        if (ring, copies, down) not in self._groups:
            self._groups[ring, copies, down] = self._find_participants(ring, copies, down)
        return self._groups[ring, copies, down]

    def _find_participants(self, ring: Ring, copies: int, down: frozenset[str]) -> Groups:
        n = min(copies, len(ring.hosts))
        are_alike = not (self.impairments or self.domains.shared)
        intact_members = (Participant(),) * n
        if are_alike and not down:
            fallbacks = intact_members[: len(ring.hosts) - n]
            return {Participants(n, intact_members, fallbacks): range(ring.partitions)}
        live_members = {
            name: Participant(
                self.impairments.get(name, Impairment.NONE), self.domains.domain_of(name)
            )
            for name in {member.name for member in ring.members} - down
        }
        needs_ranking = not are_alike or len(set(ring.hosts).difference(hosts_of(down))) < 2 * n
        groups: dict[Participants, list[int]] = {}
        for partition in range(ring.partitions):
            owners = sorted(
                live_members[name]._replace(is_stalled=True)
                if (name, copies, partition) in self.stalled
                else live_members[name]
                for name in ring.owners(partition, n)
                if name not in down
            )
            fallbacks = intact_members
            if needs_ranking:  # It is costly.
                names = (name for name in ring.ranking(partition)[n:] if name not in down)
                fallbacks = tuple(live_members[name] for name in islice(names, n))
            groups.setdefault(Participants(n, tuple(owners), fallbacks), []).append(partition)
        return groups


def _list_failing(spares: Spares) -> frozenset[int]:
    return frozenset().union(*(partitions for spare, partitions in spares if spare < 0))


class LowerQuorumSuggestion(NamedTuple):
    """A smaller quorum that lets failing requests succeed."""

    option: Literal["r", "w"]
    replicas: int
    previous: str
    """The bucket's present setting, or "default"."""

    is_stale: bool
    """True if reads no longer overlap with writes."""


@attrs.frozen
class BucketGroup:
    """Buckets with the same settings."""

    names: tuple[str, ...]
    rest_outlook: AvailabilityForecast
    """For requests with the buckets' own quorum."""

    s3_outlook: AvailabilityForecast
    """For requests with a strict quorum, which includes all of S3."""

    is_used_through_s3: bool = False
    reliefs: tuple[LowerQuorumSuggestion, ...] = ()

    @property
    def outlook(self) -> AvailabilityForecast:
        """For the requests that clients are known to send. A strict quorum never needs less."""
        return self.s3_outlook if self.is_used_through_s3 else self.rest_outlook


@attrs.frozen(slots=False, eq=False)
class ClusterAvailability:
    """What happens to the requests of all buckets."""

    groups: tuple[BucketGroup, ...] = ()
    """Without buckets, there is one group with the default settings and no names."""

    can_change_buckets: bool = True

    unwritable_members: frozenset[str] = frozenset()
    """The members that are up, but whose disks reject writes."""

    domains: FailureDomains = attrs.field(factory=FailureDomains)

    with_separate_disks: ClusterAvailability | None = None
    """The same if each host failed alone. None if no hosts share a device."""

    def assume_api(self, api: ClientApi) -> ClusterAvailability:
        """Return the availability if all buckets were used through only this API."""
        groups = (attrs.evolve(group, is_used_through_s3=api == "s3") for group in self.groups)
        return attrs.evolve(self, groups=tuple(groups))

    @cached_property
    def spare(self) -> int:
        """The number of further hosts that may fail before a request does. -1 if some do."""
        return min((group.outlook.spare for group in self.groups), default=-1)

    @cached_property
    def unreadable(self) -> frozenset[int]:
        """The partitions in which a bucket has files that cannot be read."""
        return frozenset().union(*(group.outlook.unreadable for group in self.groups))

    @cached_property
    def failing_buckets(self) -> dict[RequestKind, list[str]]:
        """The sorted names of the buckets in which some requests of each kind fail."""
        return {
            kind: sorted(
                name for group in self.groups if group.outlook.fails(kind) for name in group.names
            )
            for kind in REQUEST_KINDS
        }
