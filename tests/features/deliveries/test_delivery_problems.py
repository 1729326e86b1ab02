"""The problems of webhooks and mirrors."""

import pytest
from msgspec.structs import replace

from dynamo.ops.problems.rules.cluster_rules import find_problems
from dynamo.ops.problems.rules.snapshot import HealthSnapshot
from tests.support.fake_cluster import delivery_problems, made_up_deliveries

NOW = 1_800_000_000
CURRENT, REFUSING, FAILING, UNSERVED, UNKNOWN = made_up_deliveries(NOW)


def found(*deliveries):
    return find_problems(HealthSnapshot(name="n1"), delivery_problems(deliveries, NOW))


def test_a_receiver_that_does_not_respond_is_one_problem_for_all_its_buckets() -> None:
    (problem,) = found(FAILING, replace(FAILING, bucket="scans", waiting=5))
    assert (problem.code, problem.severity, problem.about) == (
        "webhook_fails",
        "warn",
        "thumbnails",
    )
    assert problem.says == "The webhook thumbnails is unreachable or rejects requests."
    assert problem.means.startswith(
        "Nothing listens at thumbs.example:9000. More than 1,005 changes of photos and scans are "
        "pending, the oldest for 3 min."
    )


def test_waiting_deletes_are_reported_with_the_version_that_holds_them_back() -> None:
    blocked = replace(REFUSING, waiting_deletes=2, deletes_wait_for=("b (version 7)",))
    problems = {problem.code: problem for problem in found(blocked)}
    assert problems["mirror_deletes_wait"].means == (
        f"2 deletes of {REFUSING.bucket} wait for b (version 7), which the source cannot read."
    )
    assert "All other files are sent" not in problems["mirror_refuses"].means


def test_mirror_added_by_url_is_named_after_its_host() -> None:
    (problem,) = found(replace(REFUSING, target="b.example-9001-aa77bc", title="b.example:9001"))
    assert problem.says == "The mirror b.example:9001 rejects some files."


@pytest.mark.parametrize(
    ("delivery", "codes"),
    [
        (CURRENT, []),
        (UNKNOWN, []),
        (replace(FAILING, failing_since_ms=(NOW - 2) * 1000), []),
        (replace(FAILING, refused=1, waiting=1, has_more=False), ["webhook_refuses"]),
        (UNSERVED, ["webhook_unserved"]),
        (REFUSING, ["mirror_refuses"]),
        (replace(REFUSING, refused=0, behind_s=600.0), ["mirror_behind"]),
        (replace(CURRENT, gap_ms=(NOW - 60) * 1000), ["mirror_gap"]),
        (replace(CURRENT, gap_ms=(NOW - 90000) * 1000), []),
    ],
)
def test_each_rule_finds_only_its_problem(delivery, codes) -> None:
    assert [problem.code for problem in found(delivery)] == codes
