"""What proves that a member's files are elsewhere, so that it may be removed."""

import pytest

from tests.kernel.redundancy.test_rule_edges import LAST, RING
from tests.support.surveys import survey_of


@pytest.mark.parametrize(
    ("circumstances", "is_proven"),
    [
        ({}, True),
        ({"down": "b"}, False),
        ({"reported": {"b": {"unverified": "is starting"}}}, False),
        ({"reported": {"b": {"incomplete": LAST}}}, False),
        ({"reported": {"b": {"behind": LAST}}}, False),
        ({"reported": {"b": {"uncompared": LAST}}}, False),
        ({"reported": {"b": {"handovers": LAST}}}, False),
        ({"reported": {"b": {"handovers": {3: (RING.partitions,)}}}}, True),
        ({"reported": {"a": {"hints": {"b": ()}}}}, False),
        ({"reported": {"b": {"hints": {"c": ()}}}}, True),
    ],
)
def test_a_handover_is_proven_only_without_any_gap(circumstances, is_proven):
    survey = survey_of(RING, **circumstances)
    assert survey.proves_handover("a") == is_proven
    assert not survey.proves_handover("stranger")


def test_a_member_that_comes_from_another_cluster_may_have_the_only_copies():
    survey = survey_of(RING, reported={"b": {"merging": ("a",)}})
    assert "another cluster" in survey.describe_loss(["a"])
    assert survey.describe_loss(["c"]) == ""
