"""Computes the cluster's remaining capacity, growth rate and time until full.

Each node samples its disk usage and the total bucket size hourly, and reports its disk's growth
rate to its peers. The cluster is full as soon as one disk is, because the ring gives each member a
fixed share of new files.
"""

from __future__ import annotations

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

    known_s: float
    """The period over which the rate was measured."""


@attrs.frozen
class UsageHistory:
    """One node's usage samples, oldest first. Future samples from a wrong clock are ignored."""

    samples: tuple[UsageSample, ...] = ()

    steady_since: int = 0
    """When rebalancing was last active. Earlier samples are excluded from the disk growth rate."""

    def until(self, now: float) -> list[UsageSample]:
        return [sample for sample in self.samples if sample.at <= now]

    def is_due(self, now: float) -> bool:
        """Return True if there is no sample from the last hour, or since rebalancing ended."""
        has_settled = now - self.steady_since >= SETTLED_S
        earliest = max(now - HOUR_S + 1, self.steady_since if has_settled else 0)
        return all(sample.at < earliest for sample in self.until(now))

    def add(self, new: UsageSample) -> UsageHistory:
        """Return the history with `new` added, and earlier days thinned to one sample each."""
        kept: list[UsageSample] = []
        for sample in sorted((*self.samples, new)):
            is_first_of_day = not kept or kept[-1].at // DAY_S != sample.at // DAY_S
            if is_first_of_day or 0 <= new.at - sample.at <= DAY_S:
                kept.append(sample)
        nearest = sorted(kept, key=lambda sample: abs(sample.at - new.at))[:SAMPLES_MAX]
        return UsageHistory(tuple(sorted(nearest)), min(self.steady_since, new.at))

    def disk_growth_rate(self, now: float, used: int, free: int) -> GrowthRate | None:
        """Return the growth rate over the last week, or None with less than an hour of history.

        The last day's rate is used instead if it is higher and would fill the disk within a week.
        """
        steady = [sample for sample in self.until(now) if sample.at >= self.steady_since]
        starts = (_start(steady, now, seconds) for seconds in (WEEK_S, DAY_S))
        paces = [
            GrowthRate(round((used - start.disk) * DAY_S / (now - start.at)), now - start.at)
            for start in starts
            if start is not None
        ]
        if not paces:
            return None
        week, day = paces
        is_urgent = day.bytes_per_day > max(week.bytes_per_day, free * DAY_S / WEEK_S)
        return day if is_urgent else week

    def growth(self, now: float, files: int) -> tuple[int, float] | None:
        """Return bucket growth over about a week as (bytes, seconds); None in the first hour."""
        start = _start(self.until(now), now, WEEK_S)
        return None if start is None else (files - start.files, now - start.at)


def _start(samples: Sequence[UsageSample], now: float, seconds: float) -> UsageSample | None:
    """Return the sample whose age is closest to `seconds`, among those at least an hour old."""
    old = (sample for sample in samples if now - sample.at >= HOUR_S)
    return min(old, key=lambda sample: abs(now - sample.at - seconds), default=None)


def seconds_until_full(free: int, bytes_per_day: int | None) -> float | None:
    """Return the time until a disk is full, or None if its usage is not growing."""
    return free * DAY_S / bytes_per_day if bytes_per_day and bytes_per_day > 0 else None


@attrs.frozen(kw_only=True)
class MemberDisk:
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
class Capacity:
    """The combined capacity of all disks. A shared disk counts once."""

    size: int
    free: int

    fits: int
    """The logical bytes that can still be stored before the first disk is full."""

    full_in_s: float | None
    """The time until the first disk is full, or None if no disk is known to be filling."""

    full_first: str | None
    """The node whose disk will be full first."""


def find_capacity(members: Iterable[MemberDisk]) -> Capacity | None:
    """Return the combined capacity of these members, or None if none stores files."""
    by_id: dict[tuple[str, str], list[MemberDisk]] = {}
    for member in members:
        if member.share > 0:
            by_id.setdefault((member.id, "" if member.id else member.node), []).append(member)
    disks = list(by_id.values())
    if not disks:
        return None
    ends = [
        (seconds, member.node)
        for users in disks
        for member in users
        if (seconds := seconds_until_full(member.free, member.bytes_per_day)) is not None
    ]
    first = min(ends, default=None)
    return Capacity(
        size=sum(users[0].size for users in disks),
        free=sum(users[0].free for users in disks),
        fits=min(round(users[0].free / sum(user.share for user in users)) for users in disks),
        full_in_s=first[0] if first else None,
        full_first=first[1] if first else None,
    )
