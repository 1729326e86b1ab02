"""Tests of the history of the room, the forecast, and the early warning."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.ops.capacity.rules import (
    SAMPLES_MAX,
    MemberDiskUsage,
    UsageHistory,
    UsageSample,
    combine_capacity,
)
from dynamo.ops.problems.rules.disk_rules import disk_problems
from dynamo.ops.problems.rules.snapshot import DiskState, HealthSnapshot

HOUR, DAY, GB = 3600, 86400, 10**9
START = 20_000 * DAY


def grown(days: int, per_day: int = 24 * GB) -> tuple[UsageHistory, int, int]:
    """Return the history of a store that grew evenly, with the time and the size at its end."""
    history = UsageHistory()
    for hour in range(24 * days + 1):
        now, used = START + hour * HOUR, hour * per_day // 24
        assert history.is_due(now)
        history = history.add(UsageSample(now, used, 3 * used))
        assert not history.is_due(now + HOUR - 1)
    return history, now, used


@pytest.mark.long
def test_a_history_stays_small_and_reaches_back_three_months() -> None:
    history, now, used = grown(130)
    assert len(history.samples) == SAMPLES_MAX
    assert now - history.samples[0].at >= 90 * DAY
    assert history.growth(now, used) == (7 * 24 * GB, 7 * DAY)
    assert history.disk_growth_rate(now, 3 * used, 1000 * GB) == (72 * GB, 7 * DAY)


def test_no_growth_rate_is_reported_in_the_first_hour() -> None:
    history = UsageHistory().add(UsageSample(START, 0, 0))
    assert history.disk_growth_rate(START + HOUR - 1, GB, GB) is None
    assert history.disk_growth_rate(START + HOUR, GB, GB) == (24 * GB, HOUR)


def test_a_fast_day_counts_only_if_it_would_fill_the_disk_within_a_week() -> None:
    history, now, _ = grown(8, per_day=0)
    assert history.disk_growth_rate(now, 70 * GB, 1000 * GB) == (10 * GB, 7 * DAY)
    assert history.disk_growth_rate(now, 70 * GB, 400 * GB) == (70 * GB, DAY)


def test_rebalanced_replicas_do_not_count_as_growth() -> None:
    history = UsageHistory((UsageSample(START, 0, 0),), steady_since=START + 600)
    assert (history.is_due(START + 601), history.is_due(START + 700)) == (False, True)
    history = history.add(UsageSample(START + 700, 0, 500 * GB))
    assert history.disk_growth_rate(START + 700 + HOUR, 500 * GB, GB) == (0, HOUR)


@given(st.sampled_from([1000, START + 3650 * DAY]))
def test_a_wrong_clock_does_not_end_the_history(wrong: int) -> None:
    history, now, used = grown(8)
    history = history.add(UsageSample(wrong, 0, 0))
    assert history.is_due(now + HOUR)
    assert history.growth(now, used) == (7 * 24 * GB, 7 * DAY)


def disk(node: str, free: int, id: str = "", share: float = 1, pace: int = 0) -> MemberDiskUsage:
    return MemberDiskUsage(node=node, id=id, size=1000, free=free, bytes_per_day=pace, share=share)


def test_first_full_disk_limits_capacity() -> None:
    found = combine_capacity([disk("a", 900, pace=90), disk("b", 100, share=0.5, pace=5)])
    assert (found.size, found.free, found.fits) == (2000, 1000, 200)
    assert (found.full_first, found.full_in_s) == ("a", 10 * DAY)
    assert combine_capacity([disk("a", 900, pace=-1)]).full_in_s is None
    assert combine_capacity([disk("a", 900, share=0)]) is None


def test_a_shared_disk_counts_once() -> None:
    found = combine_capacity([disk(name, 900, id="same") for name in "abc"])
    assert (found.size, found.free, found.fits) == (1000, 900, 300)


@pytest.mark.parametrize(
    ("state", "says"),
    [
        (DiskState(full_in_s=20 * DAY, growth_history_s=3 * DAY), "will be full in 20 days"),
        (DiskState(full_in_s=20 * DAY, growth_history_s=HOUR), None),
        (DiskState(size=1000 * GB, free=150 * GB, stored=800 * GB), "has only 150 GB left"),
        (DiskState(size=1000 * GB, free=150 * GB, stored=GB), None),
        (DiskState(size=1000 * GB, free=GB), "has only 1.0 GB left"),
        (DiskState(size=GB, free=GB // 2), None),
    ],
)
def test_the_warning_comes_early(state: DiskState, says: str | None) -> None:
    found = disk_problems(HealthSnapshot(name="n1", disk=state))
    expected = [] if says is None else [("disk_fills", "warn", True)]
    assert [(p.code, p.severity, str(says) in p.says) for p in found] == expected
