"""Computes the cluster's remaining capacity, growth rate and time until full.

Each node samples its disk usage and the total bucket size hourly, and reports its disk's growth
rate to its peers. The cluster is full as soon as one disk is, because the ring gives each member a
fixed share of new files.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import attrs

HOUR_S = 3600.0
DAY_S = 24 * HOUR_S
WEEK_S = 7 * DAY_S

SETTLED_S = 60.0
"""Rebalancing counts as finished after this many seconds without transfers."""

SAMPLES_MAX = 120
"""The history size: hourly samples for one day, and daily samples for three months."""


class UsageSample(NamedTuple):
    """Disk and bucket usage at one point in time."""

    at: int
    """Seconds since the epoch."""

    files: int
    """The logical size of all buckets, excluding replication."""

    disk: int
    """The bytes used on this node's disk, including data of other programs."""


class GrowthRate(NamedTuple):
    bytes_per_day: int
    """Negative if usage is shrinking."""

    period_s: float
    """The period over which the rate was measured."""


@attrs.frozen
class UsageHistory:
    """One node's usage samples, oldest first. Future samples from a wrong clock are ignored."""

    samples: tuple[UsageSample, ...] = ()

    steady_since: int = 0
    """When rebalancing was last active. Earlier samples are excluded from the disk growth rate."""

    def samples_until(self, now: float) -> list[UsageSample]:
        return [sample for sample in self.samples if sample.at <= now]

    def is_due(self, now: float) -> bool:
        """Return True if there is no sample from the last hour, or since rebalancing ended."""
        has_settled = now - self.steady_since >= SETTLED_S
        cutoff = max(now - HOUR_S + 1, self.steady_since if has_settled else 0)
        return all(sample.at < cutoff for sample in self.samples_until(now))

    def add(self, new_sample: UsageSample) -> UsageHistory:
        """Return the history with a sample added, and earlier days thinned to one sample each."""
        samples: list[UsageSample] = []
        for sample in sorted((*self.samples, new_sample)):
            is_first_of_day = not samples or samples[-1].at // DAY_S != sample.at // DAY_S
            if is_first_of_day or 0 <= new_sample.at - sample.at <= DAY_S:
                samples.append(sample)
        closest_samples = sorted(samples, key=lambda sample: abs(sample.at - new_sample.at))[
            :SAMPLES_MAX
        ]
        return UsageHistory(tuple(sorted(closest_samples)), min(self.steady_since, new_sample.at))

    def disk_growth_rate(self, now: float, used_bytes: int, free_bytes: int) -> GrowthRate | None:
        """Return the growth rate over the last week, or None with less than an hour of history.

        The last day's rate is used instead if it is higher and would fill the disk within a week.
        """
        steady_samples = [
            sample for sample in self.samples_until(now) if sample.at >= self.steady_since
        ]
        baselines = (_find_baseline(steady_samples, now, seconds) for seconds in (WEEK_S, DAY_S))
        rates = [
            GrowthRate(
                round((used_bytes - baseline.disk) * DAY_S / (now - baseline.at)), now - baseline.at
            )
            for baseline in baselines
            if baseline is not None
        ]
        if not rates:
            return None
        week_rate, day_rate = rates
        is_urgent = day_rate.bytes_per_day > max(
            week_rate.bytes_per_day, free_bytes * DAY_S / WEEK_S
        )
        return day_rate if is_urgent else week_rate

    def growth(self, now: float, file_bytes: int) -> tuple[int, float] | None:
        """Return bucket growth over about a week as (bytes, seconds); None in the first hour."""
        baseline = _find_baseline(self.samples_until(now), now, WEEK_S)
        return None if baseline is None else (file_bytes - baseline.files, now - baseline.at)


def _find_baseline(samples: Sequence[UsageSample], now: float, age_s: float) -> UsageSample | None:
    """Return the sample whose age is closest to `age_s`, among those at least an hour old."""
    old_samples = (sample for sample in samples if now - sample.at >= HOUR_S)
    return min(old_samples, key=lambda sample: abs(now - sample.at - age_s), default=None)


def seconds_until_full(free_bytes: int, bytes_per_day: int | None) -> float | None:
    """Return the time until a disk is full, or None if its usage is not growing."""
    return free_bytes * DAY_S / bytes_per_day if bytes_per_day and bytes_per_day > 0 else None


@attrs.frozen(kw_only=True)
class MemberDiskUsage:
    node: str
    """The member's host."""

    id: str
    """The file system id, equal for members that share a disk. Empty if unknown."""

    size: int

    free: int
    """The bytes available for new replicas."""

    bytes_per_day: int | None

    share: float
    """The fraction of all files of which the member holds a replica."""


@attrs.frozen
class ClusterCapacity:
    """The combined capacity of all disks. A shared disk counts once."""

    size: int
    free: int

    fits: int
    """The logical bytes that can still be stored before the first disk is full."""

    full_in_s: float | None
    """The time until the first disk is full, or None if no disk is known to be filling."""

    full_first: str | None
    """The node whose disk will be full first."""


def combine_capacity(members: Iterable[MemberDiskUsage]) -> ClusterCapacity | None:
    """Return the combined capacity of these members, or None if none stores files."""
    members_by_disk: dict[tuple[str, str], list[MemberDiskUsage]] = {}
    for member in members:
        if member.share > 0:
            members_by_disk.setdefault((member.id, "" if member.id else member.node), []).append(
                member
            )
    disks = list(members_by_disk.values())
    if not disks:
        return None
    fill_times = [
        (seconds, member.node)
        for disk_members in disks
        for member in disk_members
        if (seconds := seconds_until_full(member.free, member.bytes_per_day)) is not None
    ]
    first_full = min(fill_times, default=None)
    return ClusterCapacity(
        size=sum(disk_members[0].size for disk_members in disks),
        free=sum(disk_members[0].free for disk_members in disks),
        fits=min(
            round(disk_members[0].free / sum(member.share for member in disk_members))
            for disk_members in disks
        ),
        full_in_s=first_full[0] if first_full else None,
        full_first=first_full[1] if first_full else None,
    )
