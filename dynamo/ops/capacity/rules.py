"""The room of a cluster: how much is left, how fast it fills, and when it will be full.

Each node notes once an hour how much its disk holds, and how much all buckets hold. From these
samples it knows the pace of its own disk, and tells it to the others. A cluster is full when its
first disk is, because the ring gives each member a fixed share of all new files.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import attrs

HOUR_S = 3600.0
DAY_S = 24 * HOUR_S
WEEK_S = 7 * DAY_S

SETTLED_S = 60.0
"""Seconds after which copies count as having stopped moving."""

SAMPLES_MAX = 120
"""Samples that a history keeps: those of the last day, and one a day for three months."""


class RoomSample(NamedTuple):
    """The bytes that were used at one moment."""

    at: int
    """Seconds since the epoch."""

    files: int
    """The size of all buckets. Each file counts once, however many copies it has."""

    disk: int
    """The used part of this node's disk, with all that other programs store there."""


class DiskPace(NamedTuple):
    """The pace at which a disk fills."""

    bytes_per_day: int
    """It is negative if the disk gets emptier."""

    known_s: float
    """The length of time over which the pace was measured."""


@attrs.frozen
class RoomHistory:
    """The samples of one node, the oldest first.

    A wrong clock may have left samples that lie in the future. They are ignored.
    """

    samples: tuple[RoomSample, ...] = ()

    steady_since: int = 0
    """The last time at which copies moved between nodes. That is no growth, so the pace of the disk
    ignores older samples."""

    def until(self, now: float) -> list[RoomSample]:
        """Return the samples up to a time."""
        return [sample for sample in self.samples if sample.at <= now]

    def is_due(self, now: float) -> bool:
        """Return True if the last hour has no sample, or if copies have stopped moving since."""
        has_settled = now - self.steady_since >= SETTLED_S
        earliest = max(now - HOUR_S + 1, self.steady_since if has_settled else 0)
        return all(sample.at < earliest for sample in self.until(now))

    def add(self, new: RoomSample) -> RoomHistory:
        """Return the history with one more sample. Of earlier days only the first sample stays."""
        kept: list[RoomSample] = []
        for sample in sorted((*self.samples, new)):
            is_first_of_day = not kept or kept[-1].at // DAY_S != sample.at // DAY_S
            if is_first_of_day or 0 <= new.at - sample.at <= DAY_S:
                kept.append(sample)
        nearest = sorted(kept, key=lambda sample: abs(sample.at - new.at))[:SAMPLES_MAX]
        return RoomHistory(tuple(sorted(nearest)), min(self.steady_since, new.at))

    def disk_pace(self, now: float, used: int, free: int) -> DiskPace | None:
        """Return the pace of the last week, or None if less than an hour is known.

        If the disk would be full within a week at the faster pace of the last day, return that one.
        """
        steady = [sample for sample in self.until(now) if sample.at >= self.steady_since]
        starts = (_start(steady, now, seconds) for seconds in (WEEK_S, DAY_S))
        paces = [
            DiskPace(round((used - start.disk) * DAY_S / (now - start.at)), now - start.at)
            for start in starts
            if start is not None
        ]
        if not paces:
            return None
        week, day = paces
        is_urgent = day.bytes_per_day > max(week.bytes_per_day, free * DAY_S / WEEK_S)
        return day if is_urgent else week

    def growth(self, now: float, files: int) -> tuple[int, float] | None:
        """Return the bytes by which the buckets grew in about the last week, and its seconds.

        Return None if less than an hour is known.
        """
        start = _start(self.until(now), now, WEEK_S)
        return None if start is None else (files - start.files, now - start.at)


def _start(samples: Sequence[RoomSample], now: float, seconds: float) -> RoomSample | None:
    """Return the sample whose age is nearest to `seconds`. It is at least an hour old."""
    old = (sample for sample in samples if now - sample.at >= HOUR_S)
    return min(old, key=lambda sample: abs(now - sample.at - seconds), default=None)


def seconds_until_full(free: int, bytes_per_day: int | None) -> float | None:
    """Return when a disk will be full at this pace, or None if it does not fill."""
    return free * DAY_S / bytes_per_day if bytes_per_day and bytes_per_day > 0 else None


@attrs.frozen(kw_only=True)
class MemberDisk:
    """The disk of one member."""

    node: str
    """The member's host."""

    id: str
    """It is equal for members that share a disk, and empty if that is not known."""

    size: int

    free: int
    """The bytes that new copies can take."""

    bytes_per_day: int | None

    share: float
    """The part of all files of which the member has a copy."""


@attrs.frozen
class Capacity:
    """The room on all disks together. A disk that several members share counts once."""

    size: int
    free: int

    fits: int
    """The bytes of new files that fit, with all their copies, until the first disk is full."""

    full_in_s: float | None
    """The time until the first disk is full at its pace, None if no disk is known to fill."""

    full_first: str | None
    """The node with that disk."""


def find_capacity(members: Iterable[MemberDisk]) -> Capacity | None:
    """Return the room on the disks of these members, or None if none of them stores files."""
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
