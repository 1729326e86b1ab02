"""Which rules count for a file, and which of its versions prove that an older one is due."""

import pytest
from msgspec.structs import replace

from dynamo.features.lifecycle.rules import (
    FileExpiryEvaluator,
    Filter,
    abort_time_of,
    decode_rules,
    expiry_of,
)
from tests.features.lifecycle.test_rules import DAY, files, review, rule, version

DISABLED = replace(rule(days=1, removes_markers=True), is_enabled=False)


def evaluate(rules, count, now_ms=10 * DAY):
    """Return the evaluator after a file's `count` newest versions, none of which is due."""
    evaluator = FileExpiryEvaluator(rules, "Enabled", now_ms, DAY)
    for file in files(*[version(now_ms + 1)] * count):
        assert evaluator.review(file) is None
    return evaluator


def test_a_bucket_without_the_entry_has_no_rules():
    assert decode_rules("") == ()


def test_a_rule_that_does_not_apply_hides_no_later_one():
    assert expiry_of([DISABLED, rule(days=2)], "k", version(0), DAY) == (2 * DAY, "r")
    small = rule(removes_markers=True, filter=Filter(smaller_than=2))
    assert review([DISABLED, small], 0, version(0, is_marker=True)) == ([None], True)


def test_a_rule_without_a_prefix_aborts_every_upload():
    assert abort_time_of([rule(abort_days=1, filter=Filter())], "k", 0, DAY) == (DAY, "r")


def test_a_marker_stays_while_it_hides_a_version():
    rules = [rule(removes_markers=True)]
    markers = [version(time_ms, is_marker=True) for time_ms in (2, 1)]
    assert review(rules, DAY, *markers) == ([None, None], False)
    assert review(rules, DAY) == ([], False)


def test_zero_days_remove_a_version_once_it_is_replaced():
    assert review([rule(noncurrent_days=0)], 5, version(5), version(0))[0] == [None, "delete"]


@pytest.mark.parametrize(
    ("rules", "successors"),
    [
        ([], ("3",)),
        ([rule(noncurrent_days=1)], ("3",)),
        ([rule(noncurrent_days=1), rule(noncurrent_days=1, noncurrent_kept=2)], ("1", "2", "3")),
    ],
)
def test_the_successors_are_the_versions_that_a_rule_counts(rules, successors):
    assert evaluate(rules, 4).successors == successors


@pytest.mark.parametrize(
    ("days", "count", "skippable_after_ms"),
    [([2, 3], 2, None), ([2, 3], 3, 8 * DAY), ([0], 3, 10 * DAY), ([11], 3, 0), ([], 2, 0)],
)
def test_only_versions_that_no_rule_can_remove_are_skipped(days, count, skippable_after_ms):
    rules = [rule(noncurrent_days=number, noncurrent_kept=1) for number in days]
    assert evaluate(rules, count).skippable_after_ms() == skippable_after_ms
