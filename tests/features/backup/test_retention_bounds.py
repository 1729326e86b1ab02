"""The exact points at which a prune needs the operator's confirmation."""

import pytest

from dynamo.cli.backup.rules.retention import (
    SnapshotUsage,
    explain_unusual_loss,
    explain_unusual_timing,
)

KEEP_MS = 3000
BATCH_MS = KEEP_MS // 30


@pytest.mark.parametrize(("count", "tolerance_ms"), [(1, KEEP_MS), (2, KEEP_MS // 5)])
def test_several_snapshots_may_be_less_late_than_one(count, tolerance_ms):
    times = range(0, 200, 10)
    expired = dict.fromkeys(times[:count], 5000)
    last_ms = 5000 + BATCH_MS + tolerance_ms
    assert explain_unusual_timing(times, expired, KEEP_MS, last_ms) == ""
    assert "paused" in explain_unusual_timing(times, expired, KEEP_MS, last_ms + 1)


@pytest.mark.parametrize(("count", "is_unusual"), [(2, False), (3, True)])
def test_at_most_two_thirds_of_the_earlier_snapshots_go_unasked(count, is_unusual):
    times = [*range(count + 1), 5000]
    expired = dict.fromkeys(times[:count], 5000)
    assert bool(explain_unusual_timing(times, expired, KEEP_MS, 5000)) == is_unusual


@pytest.mark.parametrize(
    ("expired", "retained", "is_unusual"),
    [
        ((20, 200, 100), [(10, 100, 0)], False),
        ((21, 200, 100), [(10, 100, 0)], True),
        ((20, 201, 100), [(10, 100, 0)], True),
        ((20, 200, 101), [(10, 100, 0)], True),
        ((1, 1, 1), [(1, 1, 1)], True),
        ((20, 200, 0), [(10, 100, 0), (1, 1, 0), (1, 1, 0)], False),
        ((10, 100, 80), [(10, 100, 100), (10, 100, 20), (10, 100, 0)], False),
        ((10, 100, 81), [(10, 100, 100), (10, 100, 20), (10, 100, 0)], True),
    ],
)
def test_the_last_copy_of_much_data_is_not_pruned_unasked(expired, retained, is_unusual):
    usages = [SnapshotUsage(*numbers) for numbers in retained]
    assert bool(explain_unusual_loss([SnapshotUsage(*expired)], usages)) == is_unusual


def test_a_snapshot_is_compared_with_those_that_exclude_the_same_buckets():
    full = SnapshotUsage(100, 1000, 0)
    partial = SnapshotUsage(1, 10, 0, frozenset(("cache",)))
    assert explain_unusual_loss([full, partial], [partial, partial, full]) == ""
    assert explain_unusual_loss([full], [partial])
    assert explain_unusual_loss([partial._replace(files=3)], [full, full, partial])
