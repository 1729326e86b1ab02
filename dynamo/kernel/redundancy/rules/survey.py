"""Computes partition health from member reports, and checks whether a removal could lose data.

The number of tolerable host failures has two bounds. The lower counts only verified shards; the
upper counts all that are not known to be missing. "Healthy" and the data-loss check use the lower
bound, "degraded" and "unavailable" the upper.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import cached_property
from typing import NamedTuple

import attrs

from dynamo.api.model import RedundancyState, RequestKind
from dynamo.kernel.hosts import format_member
from dynamo.kernel.redundancy.rules.availability import ClusterAvailability
from dynamo.kernel.redundancy.rules.failure_domains import FailureDomains
from dynamo.kernel.redundancy.rules.shards import FragmentPlacement, count_tolerable_failures
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.wire.redundancy_messages import MemberReport, PlacementFinding
from dynamo.text.phrases import NAMES_MAX, format_names

STATES: tuple[RedundancyState, ...] = ("healthy", "unknown", "degraded", "unavailable")
"""Partition health states, from best to worst."""

IS_RECOVERING = "is still copying its data, and cannot finish while an owner is down"
AWAITS_HINTS = "is up, but may have missed writes for which the lost node or disk has hints"


class RedundancyGrade(NamedTuple):
    """The health and failure tolerance of a partition, bucket or cluster."""

    state: RedundancyState
    spare: int
    """Verified number of tolerable host failures. Negative if the data may be unreadable."""


def worst_grade(grades: Iterable[RedundancyGrade]) -> RedundancyGrade:
    """Combine grades into the worst state and the lowest failure tolerance."""
    states, spares = zip(*grades, strict=True)
    return RedundancyGrade(max(states, key=STATES.index), min(spares))


def _grade_from_bounds(lower: int, upper: int, target: int) -> RedundancyGrade:
    if upper < target:
        return RedundancyGrade("unavailable" if upper < 0 else "degraded", lower)
    return RedundancyGrade("healthy" if lower >= target else "unknown", lower)


def _flatten_gaps(gaps: Mapping[str, Mapping[int, Iterable[int]]]) -> set[tuple[str, int, int]]:
    """Flatten nested mappings into (member, replication factor, partition) tuples."""
    return {
        (name, copies, partition)
        for name in gaps
        for copies, partitions in gaps[name].items()
        for partition in partitions
    }


@attrs.frozen(slots=False, kw_only=True)
class Survey:
    """A snapshot of cluster redundancy, computed from all members' reports."""

    ring: Ring
    copy_counts: Collection[int]
    """The replication factors of the buckets, and the default one."""

    is_default_unused: bool = False
    """True if there are buckets, and none of them has the default replication factor."""

    reports: Mapping[str, MemberReport]
    schemes: Mapping[bytes, FragmentPlacement] = frozendict()
    bucket_names: Mapping[bytes, str] = frozendict()
    deleted_buckets: Mapping[bytes, int] = frozendict()
    """The generation of each bucket in `bucket_names` that is deleted but not purged."""

    locked_buckets: frozenset[bytes] = frozenset()
    """The buckets with object lock."""

    down: frozenset[str] = frozenset()
    silent: frozenset[str] = frozenset()
    """Members that appear to be up but did not respond."""

    availability: ClusterAvailability = attrs.field(factory=ClusterAvailability)

    @cached_property
    def partitions(self) -> list[RedundancyGrade]:
        """The health of each partition, by partition number."""
        if not self.ring.members:
            return [RedundancyGrade("unknown", -1)] * self.ring.partitions
        if self._is_uniform:
            return [worst_grade(self._grade_planned(0))] * self.ring.partitions
        grades = [
            worst_grade(self._grade_planned(partition)) for partition in range(self.ring.partitions)
        ]
        for finding, grade in self.findings:
            grades[finding.partition] = worst_grade((grades[finding.partition], grade))
        return grades

    @cached_property
    def counts(self) -> dict[RedundancyState, int]:
        """The number of partitions in each state."""
        counter = Counter(grade.state for grade in self.partitions)
        return {state: counter[state] for state in STATES}

    @cached_property
    def grade(self) -> RedundancyGrade:
        """The worst health of any partition."""
        return worst_grade(set(self.partitions))

    @cached_property
    def dataless_partition_count(self) -> int:
        """The number of partitions that are unavailable for lack of data, not just of a quorum."""
        grades = self._without_unused_default.partitions
        return sum(grade.state == "unavailable" and grade.spare < 0 for grade in grades)

    @property
    def spare_hosts(self) -> int:
        """The number of further host failures that all stored data is verified to survive."""
        return self._without_unused_default.grade.spare

    @cached_property
    def durability(self) -> int:
        """Like `spare_hosts`, but the hosts that share a device fail together."""
        spare = self.spare_hosts
        domains = self.availability.domains
        if spare > 0 and domains.shared:
            spare = min([spare, *self.list_finding_spares(domains)])
            for grade, holders in self._without_unused_default.list_placements():
                spare = min(spare, domains.count_spare(grade.spare, holders))
                if spare <= 0:
                    break
        return spare

    def list_finding_spares(self, domains: FailureDomains) -> Iterator[int]:
        """Yield the failures that the data of each finding survives, as in `durability`."""
        for finding, grade in self.findings:
            holders = (name for shards in finding.sets for _, name in shards.holders)
            yield domains.count_spare(grade.spare, holders)

    @cached_property
    def findings(self) -> list[tuple[PlacementFinding, RedundancyGrade]]:
        """Damaged or misplaced data, with its health."""
        return list(self._grade_findings(frozenset()))

    @cached_property
    def unavailable_buckets(self) -> dict[RequestKind, list[str]]:
        """The buckets in which requests fail, for lack of a quorum or of intact data."""
        return self.list_unavailable_buckets(self.availability)

    def list_unavailable_buckets(
        self, availability: ClusterAvailability
    ) -> dict[RequestKind, list[str]]:
        """Return the failing buckets of `availability`, and those that lack intact data."""
        ids = {
            finding.bucket_id for finding, grade in self.findings if grade.state == "unavailable"
        }
        ids.update(lost.bucket_id for report in self.reports.values() for lost in report.lost)
        ids = ids.intersection(self.bucket_names).difference(self.deleted_buckets)
        failing_buckets = availability.failing_buckets
        unreadable_names = {self.bucket_names[bucket_id] for bucket_id in ids}.union(
            failing_buckets["read"]
        )
        return {**failing_buckets, "read": sorted(unreadable_names)}

    @cached_property
    def coded_buckets(self) -> dict[bytes, RedundancyGrade]:
        """The health of each bucket's erasure-coded files."""
        partitions = range(1 if self._is_uniform else self.ring.partitions)
        by_scheme = {
            scheme: worst_grade(
                self._grade_fragments(scheme, partition) for partition in partitions
            )
            for scheme in self._schemes
        }
        grades = {bucket_id: by_scheme[scheme] for bucket_id, scheme in self.schemes.items()}
        for finding, grade in self.findings:
            if finding.is_coded and finding.bucket_id in grades:
                grades[finding.bucket_id] = worst_grade((grades[finding.bucket_id], grade))
        return grades

    @cached_property
    def unverified(self) -> dict[str, str]:
        """Running members whose data is unverified, each with the reason."""
        reasons = dict.fromkeys(sorted(self.silent), "did not answer in time")
        for name, report in sorted(self.reports.items()):
            if report.unverified or report.ring != self.ring.version:
                reasons[name] = report.unverified or "uses another version of the ring"
        return reasons

    @cached_property
    def outdated(self) -> list[str]:
        """The members whose inventory does not cover all members that have answered."""
        stores = {name: report.store_epoch for name, report in self.reports.items()}.items()
        return [
            name
            for name, report in sorted(self.reports.items())
            if (self.schemes or report.findings) and not stores <= report.inspected.items()
        ]

    def proves_handover(self, name: str) -> bool:
        """Return True if every owner is known to have each record that this member has."""
        has_gaps = self._incomplete_replicas or self._stale_replicas or self._uncompared_replicas
        is_complete = name in self.reports and not (self.down or self.unverified)
        return is_complete and not has_gaps and not self.reports[name].hints

    def describe_loss(self, members: Iterable[str], *, is_strict: bool = False) -> str:
        """Describe the data that removing these members may lose, or return "" if none.

        A write may have been acknowledged by only two owners. With `is_strict`, losing two counts
        as a possible loss; otherwise only if the remaining owners may have missed writes. Losing
        one counts if it has hints for all the others, as after a write with w=1.
        """
        removed_members = frozenset(members)
        losses = (
            self._replica_loss(removed_members, is_strict),
            self._shard_loss(removed_members),
            self._orphan_loss(removed_members),
            self.describe_merge_loss(removed_members),
        )
        return " ".join(filter(None, losses))

    def describe_merge_loss(self, members: Collection[str]) -> str:
        """Like `describe_loss`, for the only files that a member can lose before it owns any."""
        if any(name in members for report in self.reports.values() for name in report.merging):
            return "It comes from another cluster, and may have files that their owners still lack."
        return ""

    # Partition health.

    @cached_property
    def _without_unused_default(self) -> Survey:
        """This survey without a default replication factor that no bucket has."""
        if not self.is_default_unused:
            return self
        copy_counts = [copies for copies in self.copy_counts if copies != self.ring.copies]
        return attrs.evolve(self, copy_counts=copy_counts, is_default_unused=False)

    @cached_property
    def _schemes(self) -> list[FragmentPlacement]:
        return list(dict.fromkeys(self.schemes.values()))

    @cached_property
    def _is_uniform(self) -> bool:
        """True if no member reports an anomaly, so all partitions have the same health."""
        reports = self.reports.values()
        has_gaps = any(r.is_failing or r.incomplete or r.hints or r.findings for r in reports)
        has_gaps = has_gaps or bool(self._stale_replicas or self._uncompared_replicas)
        return not (has_gaps or self.down or self.unverified or self.outdated)

    @cached_property
    def _verified_members(self) -> set[str]:
        return self.reports.keys() - self.unverified.keys() - self._failing_members

    @cached_property
    def _failing_members(self) -> set[str]:
        return {name for name, report in self.reports.items() if report.is_failing}

    @cached_property
    def _inspected_members(self) -> dict[str, set[str]]:
        """For each member, the verified members whose current store its inventory scan
        inspected."""
        by_member = dict.fromkeys(self.reports, self._verified_members)
        for name in self.outdated:
            epochs = self.reports[name].inspected
            by_member[name] = {
                n for n in self._verified_members if epochs.get(n) == self.reports[n].store_epoch
            }
        return by_member

    @cached_property
    def _incomplete_replicas(self) -> set[tuple[str, int, int]]:
        return _flatten_gaps({name: report.incomplete for name, report in self.reports.items()})

    @cached_property
    def _stale_replicas(self) -> set[tuple[str, int, int]]:
        return _flatten_gaps({name: report.behind for name, report in self.reports.items()})

    @cached_property
    def _uncompared_replicas(self) -> set[tuple[str, int, int]]:
        """The replicas that may lack a write of another owner, or of a member that owns none."""
        uncompared = {name: report.uncompared for name, report in self.reports.items()}
        handovers = {name: report.handovers for name, report in self.reports.items()}
        return _flatten_gaps(uncompared).union(
            (owner, copies, partition)
            for _, copies, partition in _flatten_gaps(handovers)
            if partition < self.ring.partitions
            for owner in self.ring.owners(partition, copies)
        )

    @cached_property
    def _hinted_replicas(self) -> set[tuple[str, int | None]]:
        hints = (hint for report in self.reports.values() for hint in report.hints.items())
        return {
            (name, partition) for name, partitions in hints for partition in partitions or (None,)
        }

    def _recovering_owners(self, owners: Iterable[str], copies: int, partition: int) -> set[str]:
        return {n for n in owners if (n, copies, partition) in self._incomplete_replicas}

    def _may_lag(self, remaining_owners: Iterable[str], missing_owners: set[str]) -> bool:
        """Return True if every remaining owner may lack a write that a missing owner has."""
        return all(
            n in self.reports and missing_owners.intersection(self.reports[n].awaits)
            for n in remaining_owners
        )

    def list_placements(self) -> Iterator[tuple[RedundancyGrade, Iterable[str]]]:
        """Yield the health and the holders of each kind of data in each partition."""
        for partition in range(self.ring.partitions):
            for copies in self.copy_counts:
                yield self._grade_replicas(copies, partition), self.ring.owners(partition, copies)
            for scheme in self._schemes:
                yield self._grade_fragments(scheme, partition), scheme.holders(partition)

    def _grade_planned(self, partition: int) -> Iterator[RedundancyGrade]:
        yield from (self._grade_replicas(copies, partition) for copies in self.copy_counts)
        yield from (self._grade_fragments(scheme, partition) for scheme in self._schemes)

    def _grade_replicas(self, copies: int, partition: int) -> RedundancyGrade:
        owners = self.ring.owners(partition, copies)
        live_owners = set(owners) - self.down
        filled_owners = live_owners - self._recovering_owners(live_owners, copies, partition)
        unhinted_owners = {
            n
            for n in filled_owners - self._failing_members
            if self._hinted_replicas.isdisjoint(((n, partition), (n, None)))
        }
        verified_owners = unhinted_owners & self._verified_members
        current_owners = {
            n for n in unhinted_owners if (n, copies, partition) not in self._stale_replicas
        }
        compared_owners = {
            n
            for n in current_owners & verified_owners
            if (n, copies, partition) not in self._uncompared_replicas
        }
        # A missed write is on some other owner.
        lower = max(len(compared_owners), bool(verified_owners)) - 1
        missing_owners = set(owners) - filled_owners
        if len(missing_owners) > 1 and self._may_lag(filled_owners, missing_owners):
            lower = -1
        if partition in self.availability.unreadable or (
            len(live_owners) < len(owners) and not filled_owners
        ):
            return RedundancyGrade("unavailable", lower)
        if len(current_owners) < len(owners):  # Together, the stale owners still have every key.
            return RedundancyGrade("degraded", lower)
        return RedundancyGrade("healthy" if current_owners == compared_owners else "unknown", lower)

    def _grade_fragments(self, scheme: FragmentPlacement, partition: int) -> RedundancyGrade:
        live_holders = set(scheme.holders(partition)) - self.down
        lower = len(self._confirmed_holders(scheme, partition)) - scheme.k
        return _grade_from_bounds(lower, len(live_holders) - scheme.k, scheme.width - scheme.k)

    def _confirmed_holders(self, scheme: FragmentPlacement, partition: int) -> set[str]:
        """Return the assigned fragment holders that all running owners have inspected."""
        owners = {
            name for name in self.ring.owners(partition, scheme.copies) if name in self.reports
        }
        if not owners - self._recovering_owners(owners, scheme.copies, partition):
            return set()  # No owner has a complete list of files.
        return set(scheme.holders(partition)).intersection(
            *(self._inspected_members[name] for name in owners)
        )

    def _grade_findings(
        self, removed_members: frozenset[str]
    ) -> Iterator[tuple[PlacementFinding, RedundancyGrade]]:
        live_members = {*self.reports, *self.silent}
        for name, report in sorted(self.reports.items()):
            inspected_members = self._inspected_members[name] - removed_members
            has_seen_all = live_members <= report.inspected.keys()
            for finding in report.findings:
                if finding.bucket_id in self.bucket_names:
                    lower, upper = (
                        count_tolerable_failures(finding.sets, members)
                        for members in (inspected_members, live_members)
                    )
                    if upper < 0 and not has_seen_all:
                        yield finding, RedundancyGrade("degraded", lower)
                    else:
                        yield finding, _grade_from_bounds(lower, upper, finding.target)

    # Data-loss check.

    def _replica_loss(self, removed_members: frozenset[str], is_strict: bool) -> str:
        ring = self.ring
        doubts: dict[str, str] = {}
        usable_members = self._verified_members - removed_members
        for copies in sorted(self.copy_counts):
            groups = (
                (partition, set(ring.owners(partition, copies)))
                for partition in range(ring.partitions)
            )
            affected_groups = [
                (partition, owners) for partition, owners in groups if owners & removed_members
            ]
            if sole_count := sum(owners <= removed_members for _, owners in affected_groups):
                files = (
                    "all files" if len(ring.hosts) == 1 else f"the files in buckets with n={copies}"
                )
                percent = max(round(100 * sole_count / ring.partitions), 1)
                return f"It has the only copy of about {percent} % of {files}."
            for partition, owners in affected_groups:
                recovering_owners = self._recovering_owners(owners, copies, partition)
                remaining_owners = (owners & usable_members) - recovering_owners
                missing_owners = owners - remaining_owners
                if len(missing_owners) > 1 and (
                    is_strict or self._may_lag(remaining_owners, missing_owners)
                ):
                    for name in missing_owners - removed_members:
                        doubts[name] = self._describe_fault(name)
                if all(
                    n in self.reports and removed_members & {*self.reports[n].hinted_by}
                    for n in remaining_owners
                ):
                    for name in remaining_owners:
                        doubts.setdefault(name, AWAITS_HINTS)
        if not doubts:
            return ""
        clauses = [f"{format_member(name)} {doubt}" for name, doubt in sorted(doubts.items())]
        if len(clauses) > NAMES_MAX:
            clauses[NAMES_MAX - 1 :] = [f"{len(clauses) - NAMES_MAX + 1} others are in doubt too"]
        return f"It may have the last copy of some files: {'; '.join(clauses)}."

    def _describe_fault(self, name: str) -> str:
        """Return why some replicas of a member do not count, worded to follow its name."""
        if name in self.down:
            return "is down"
        if name in self._failing_members:
            return "has a failing disk"
        return self.unverified.get(name, IS_RECOVERING)

    def _shard_loss(self, removed_members: frozenset[str]) -> str:
        endangered_schemes = {
            scheme
            for scheme in self._schemes
            for partition in range(self.ring.partitions)
            if len(self._confirmed_holders(scheme, partition) - removed_members) < scheme.k
        }
        ids = {
            bucket_id for bucket_id, scheme in self.schemes.items() if scheme in endangered_schemes
        }
        ids |= {
            finding.bucket_id
            for finding, grade in self._grade_findings(removed_members)
            if grade.spare < 0
        }
        if not ids:
            return ""
        return (
            f"Files in {format_names(repr(self.bucket_names[bucket_id]) for bucket_id in ids)} "
            "may be lost with it, because too many of their other fragments or replicas are down, "
            "missing or not verified."
        )

    def _orphan_loss(self, removed_members: frozenset[str]) -> str:
        """Check the files that no inventory has seen, because no member has their records."""
        remaining_members = self._verified_members - removed_members
        names = {
            repr(self.bucket_names[bucket_id])
            for report in self.reports.values()
            for bucket_id in report.orphans.keys() & self.bucket_names.keys()
            for sets in report.orphans[bucket_id]
            if any(name in removed_members for shards in sets for _, name in shards.holders)
            and count_tolerable_failures(sets, remaining_members) < 0
        }
        if not names:
            return ""
        return (
            f"It has fragments of files in {format_names(names)} whose records no running node "
            "has. If a missing volume or node returns with them, these files may need it."
        )
