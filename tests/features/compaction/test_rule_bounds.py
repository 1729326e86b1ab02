"""The exact sizes at which a compaction becomes due."""

import pytest

from dynamo.features.compaction.rules import SETTLE_S, CompactionPolicy
from tests.features.compaction.test_rules import MIB, RESERVE, is_due, usage_of


def test_a_full_disk_has_no_capacity_and_a_copy_has_a_whole_size():
    usage = usage_of(1, 33 / MIB, -RESERVE)
    assert (usage.capacity_bytes, usage.optional_bytes, usage.copy_bytes) == (0, 0, 34)


@pytest.mark.parametrize(
    ("file", "used", "capacity"), [(5, 1, 0), (128, 64, 10**6)], ids=["least gain", "routine"]
)
def test_a_gain_at_its_limit_is_enough(file, used, capacity):
    policy = CompactionPolicy()
    assert not is_due(policy, usage_of(file - 1 / MIB, used, capacity))
    assert policy.gain_bytes == 0
    assert is_due(policy, usage_of(file, used, capacity), 100.0)
    policy.record_compaction(200.0)
    assert policy.gain_bytes == 0


def test_rows_that_have_shrunk_by_a_tenth_count_as_shrunk():
    policy = CompactionPolicy()
    policy.record_compaction(0.0)
    assert not is_due(policy, usage_of(150, 150, 0, packed=100))
    assert is_due(policy, usage_of(150, 150, 0, packed=90), 100.0)


@pytest.mark.parametrize(("gain", "is_settled"), [(105, True), (106, False)])
def test_a_gain_that_grows_by_a_twentieth_has_settled(gain, is_settled):
    policy = CompactionPolicy()
    policy.observe(usage_of(200, 100, 0), 0.0)
    assert policy.observe(usage_of(200, 200 - gain, 0), SETTLE_S) == is_settled


def test_a_gain_that_has_vanished_in_between_settles_anew():
    policy = CompactionPolicy()
    policy.observe(usage_of(200, 100, 0), 0.0)
    policy.observe(usage_of(200, 200, 0), 5.0)
    assert is_due(policy, usage_of(200, 100, 0), 20.0)
