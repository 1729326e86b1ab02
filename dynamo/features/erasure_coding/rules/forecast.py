"""Predicts how a ring, disk or scheme change affects erasure-coded files.

Sizes assume that files are large, and spread evenly over the partitions.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import lru_cache
from typing import NamedTuple

import attrs

from dynamo.features.erasure_coding.rules.descriptions import (
    format_down_members,
    zone_tolerance_warnings,
)
from dynamo.features.erasure_coding.rules.placement import CodePlan, arrange_holders
from dynamo.features.erasure_coding.rules.scheme import OFF
from dynamo.kernel.hosts import host_of
from dynamo.kernel.ring.ring import Ring
from dynamo.ops.capacity.fit import DiskUsage, forecast_disks
from dynamo.ops.erasure_coding_forecasts import ErasureCodingForecast, FragmentMoveEstimate
from dynamo.text.phrases import format_count, format_names, format_size

SAMPLED_PARTITIONS = 1024
"""The number of partitions sampled to estimate fragment movement."""


class _BucketGroup(NamedTuple):
    """Buckets with the same fragment placement, both before and after a change."""

    old_plan: CodePlan
    new_plan: CodePlan
    size: int
    buckets: str
    """The bucket names, formatted for a message."""


@attrs.frozen(eq=False)
class CodedFilesForecast(ErasureCodingForecast):
    """Forecasts data movement and space for the erasure-coded files of all buckets."""

    sizes: Mapping[CodePlan, int] = attrs.field(factory=dict)
    """The logical erasure-coded bytes of each bucket."""

    owned_bytes: Mapping[str, int] = attrs.field(factory=dict)
    """The logical erasure-coded bytes whose records each member owns."""

    verified_spare: Mapping[bytes, int] = attrs.field(factory=dict)
    """By bucket id, the host failures that its coded files are verified to survive."""

    free_space: Mapping[str, DiskUsage] = attrs.field(factory=dict)

    @property
    def size(self) -> int:
        """Return the size of all coded files, each counted once."""
        return sum(self.sizes.values())

    def coded_bytes(self, member: str) -> int:
        return self.owned_bytes.get(member, 0)

    def coded_size(self, bucket_id: bytes) -> int:
        return sum(size for plan, size in self.sizes.items() if plan.bucket_id == bucket_id)

    def load(self, ring: Ring) -> Mapping[str, float]:
        return _member_load(
            (group.old_plan, group.size) for group in self._group_buckets(ring, ring)
        )

    def plan_change(
        self, before: Ring, after: Ring, healthy_members: Collection[str]
    ) -> FragmentMoveEstimate:
        groups = self._group_buckets(before, after)
        down_members = [m.name for m in before.members if m.name not in healthy_members]
        notes = list[str]()
        warnings = list[str]()
        received_bytes: dict[str, float] = defaultdict(float)
        for group in groups:
            for name, share in _received_shares(group.old_plan, group.new_plan).items():
                received_bytes[name] += share * group.size
            notes += _describe_new_code(group)
            if not any(zone_tolerance_warnings(group.old_plan)):
                warnings += zone_tolerance_warnings(group.new_plan)
            if group.old_plan.k > 1:
                spare = self._count_spare(group.old_plan, down_members)
                (notes if spare > 0 else warnings).append(
                    _describe_spare(group, down_members, spare)
                )
        leaving_members = [m.name for m in before.members if not after.has_member(m.name)]
        down_receivers = list(filter(after.has_member, down_members))
        if groups and down_receivers and any(name in healthy_members for name in leaving_members):
            warning = (
                "Fragments are handed over only after the recovery of "
                f"{format_down_members(down_receivers)}."
            )
            warnings.append(warning)
        overflow = self._describe_overflow(groups)
        warnings += filter(None, [overflow])
        total_bytes = sum(received_bytes.values())
        largest_bytes = max(received_bytes.values(), default=0)
        return FragmentMoveEstimate(
            round(total_bytes), round(largest_bytes), tuple(notes), tuple(warnings), not overflow
        )

    def describe_overflow(self, new_plan: CodePlan) -> str:
        """Return a warning if a bucket's encoded files would not fit under `new_plan`, or ""."""
        old_plans = (plan for plan in self.sizes if plan.bucket_id == new_plan.bucket_id)
        return self._describe_overflow(
            [_BucketGroup(plan, new_plan, self.sizes[plan], "") for plan in old_plans]
        )

    def _describe_overflow(self, groups: list[_BucketGroup]) -> str:
        old_load = _member_load((group.old_plan, group.size) for group in groups)
        new_load = _member_load((group.new_plan, group.size) for group in groups)
        growth = {name: new_load[name] - old_load[name] for name in self.free_space}
        for disk in forecast_disks(self.free_space, growth):
            if disk.growth > max(disk.free, 1):
                return (
                    f"{host_of(disk.names[0])} would need {format_size(disk.growth)} more for the "
                    f"existing erasure-coded files, and has only {format_size(disk.free)} free."
                )
        return ""

    def _count_spare(self, plan: CodePlan, down_members: Collection[str]) -> int:
        """Return the further failures that the worst partition survives with these members down,
        or fewer if no more are verified."""
        down_names = set(down_members)
        most_down = max(
            len(down_names.intersection(plan.ring.owners(partition, plan.terms.holders)))
            for partition in range(plan.ring.partitions)
        )
        bucket_ids = {p.bucket_id for p in self.sizes if p.setting.code == plan.setting.code}
        verified = [self.verified_spare[i] for i in bucket_ids & self.verified_spare.keys()]
        return min([plan.spare - most_down, *verified])

    def _group_buckets(self, before: Ring, after: Ring) -> list[_BucketGroup]:
        plans_by_scheme: dict[tuple[int, ...], list[CodePlan]] = {}
        for plan in self.sizes:
            plans_by_scheme.setdefault((plan.setting.k, plan.setting.m, plan.copies), []).append(
                plan
            )
        groups = []
        for plans in plans_by_scheme.values():
            old_plan, new_plan = (
                CodePlan.make(plans[0].bucket, plans[0].copies, 0, ring) for ring in (before, after)
            )
            names = format_names(repr(plan.bucket.name) for plan in plans)
            buckets = f"bucket {names}" if len(plans) == 1 else f"the buckets {names}"
            groups.append(
                _BucketGroup(old_plan, new_plan, sum(map(self.sizes.__getitem__, plans)), buckets)
            )
        return groups


def storage_shares(plan: CodePlan) -> Mapping[str, float]:
    """Return the bytes that each member stores per logical byte of erasure-coded data."""
    return _count_shares(plan.ring, plan.k, plan.terms.holders)


@lru_cache(maxsize=8)
def _count_shares(ring: Ring, k: int, holders: int) -> Mapping[str, float]:
    partition_counts = Counter(
        name for partition in range(ring.partitions) for name in ring.owners(partition, holders)
    )
    return {name: count / ring.partitions / k for name, count in partition_counts.items()}


def _member_load(sizes: Iterable[tuple[CodePlan, int]]) -> Mapping[str, float]:
    load: dict[str, float] = defaultdict(float)
    for plan, size in sizes:
        for name, share in storage_shares(plan).items():
            load[name] += share * size
    return load


def _received_shares(old_plan: CodePlan, new_plan: CodePlan) -> dict[str, float]:
    """Return the bytes that each member receives in a change, per logical byte."""

    def fragments(plan: CodePlan, partition: int) -> set[tuple[str, int, int]]:
        holders = arrange_holders(partition, plan.ring.owners(partition, plan.terms.holders))
        return {(name, plan.k, index if plan.k > 1 else 0) for index, name in enumerate(holders)}

    partitions = range(min(old_plan.ring.partitions, SAMPLED_PARTITIONS))
    arrivals = Counter(
        fragment[0]
        for partition in partitions
        for fragment in fragments(new_plan, partition) - fragments(old_plan, partition)
    )
    return {name: count / len(partitions) / new_plan.k for name, count in arrivals.items()}


def _describe_new_code(group: _BucketGroup) -> Iterator[str]:
    old_plan = group.old_plan
    new_plan = group.new_plan
    if old_plan.in_use != new_plan.in_use:
        old_code, new_code = (
            "replicas" if plan.in_use == OFF else plan.in_use for plan in (old_plan, new_plan)
        )
        growth = group.size * (new_plan.storage_overhead - old_plan.storage_overhead)
        yield (
            f"The large files in {group.buckets} change from {old_code} to {new_code}, "
            f"and then take {format_size(abs(growth))} {'more' if growth > 0 else 'less'}."
        )


def _describe_spare(group: _BucketGroup, down_members: Collection[str], spare: int) -> str:
    if spare > 0:
        return (
            f"Erasure-coded files in {group.buckets} survive the loss of "
            f"{format_count(spare, 'more node' if down_members else 'node')} meanwhile."
        )
    if not down_members:
        return (
            f"Fragments in {group.buckets} are missing or not verified, so one more lost disk may "
            "lose files. Run `dynamo wait` first."
        )
    if spare == 0:
        return (
            f"Without {format_down_members(down_members)}, erasure-coded files in "
            f"{group.buckets} have no redundancy. Until they are rebuilt, one more lost disk "
            "loses files."
        )
    return (
        f"Without {format_down_members(down_members)}, too few fragments are left of "
        f"erasure-coded files in {group.buckets}. Bring them back first, or these files are "
        "lost."
    )
