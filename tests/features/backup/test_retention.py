"""The guard lets regular schedules prune, and stops what deletes much more."""

from random import Random

import pytest

from dynamo.cli.backup.rules import retention
from dynamo.cli.backup.rules.retention import SnapshotUsage, find_expired_snapshots

HOUR, DAY = 3_600_000, 86_400_000


def test_retention_starts_with_the_next_complete_snapshot():
    assert find_expired_snapshots([0], 30, 1000) == find_expired_snapshots([0, 990], 30, 1000) == {}
    assert find_expired_snapshots([0, 969, 970, 971], 30, 1000) == {0: 999, 969: 1000}
    assert find_expired_snapshots([0, 1, 2, 990], 30, 1000, incomplete={1, 2}) == {1: 32}
    assert not retention.is_prune_due({0: 1000}, 30, 1000)
    assert retention.is_prune_due({0: 999}, 30, 1000)


@pytest.mark.parametrize(
    ("hours", "days", "skips"),
    [(1, 2, 2), (6, 30, 2), (24, 1, 0), (24, 7, 2), (24, 30, 2), (24, 180, 2), (168, 30, 0)],
)
def test_a_regular_schedule_never_needs_confirmation(hours, days, skips):
    rng, times, keep = Random(hours), [], days * DAY
    for run in (run for run in range(500) if run % 7 >= skips):
        times.append(now := run * hours * HOUR + rng.randrange(HOUR // 4))
        expired = find_expired_snapshots(times, keep, now)
        if retention.is_prune_due(expired, keep, now):
            assert retention.explain_unusual_timing(times, expired, keep, now) == ""
            times = times[len(expired) :]
    assert now - times[0] < 1.1 * keep + 4 * hours * HOUR


@pytest.mark.parametrize(
    ("count", "interval", "pause_days"), [(30, DAY, 10), (30, DAY, 400), (2, DAY, 400), (5, 1, 32)]
)
def test_a_pause_needs_confirmation_however_often_the_backup_runs(count, interval, pause_days):
    times = [n * interval for n in range(count)]
    start = times[-1] + pause_days * DAY
    for now in range(start, start + 60 * DAY, DAY):
        times.append(now)
        expired = find_expired_snapshots(times, 30 * DAY, now)
        assert retention.explain_unusual_timing(times, expired, 30 * DAY, now)


@pytest.mark.parametrize(
    ("old", "later", "is_unusual"),
    [
        pytest.param((10, 900, 90), (10, 900, 0), False, id="one file changed"),
        pytest.param((1, 900, 900), (1, 900, 900), False, id="replaced every night"),
        pytest.param((10, 900, 900), (10, 900, 0), True, id="replaced once"),
        pytest.param((10, 0, 0), (0, 0, 0), True, id="emptied"),
        pytest.param((10, 900, 900), (99, 9000, 9), True, id="emptied and refilled"),
    ],
)
def test_the_last_copy_of_most_data_needs_confirmation(old, later, is_unusual):
    concern = retention.explain_unusual_loss([SnapshotUsage(*old)], [SnapshotUsage(*later)] * 5)
    assert bool(concern) == is_unusual
