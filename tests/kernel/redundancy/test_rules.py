"""Tests of the rules for the redundancy of files and partitions, against brute force."""

from itertools import combinations

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.redundancy.rules.shards import FragmentPlacement, Location
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.wire.redundancy_messages import FileRef, Holding, Shard
from dynamo.ops.redundancy.rules import find_problems, is_settled, list_unhealthy_reasons
from tests.support.surveys import survey_of

NAMES = [f"n{number}" for number in range(1, 7)]
RING = Ring([RingMember(name) for name in NAMES], 32, 3)
CODED = {"schemes": {b"id": FragmentPlacement(RING, 4, 6, 3)}, "bucket_names": {b"id": "b"}}
CHUNKS = 7
EVERYWHERE = tuple(range(RING.partitions))
FAULTS = [
    {"unverified": "has not checked its chunk files yet"},
    {"ring": "another"},
    {"store_epoch": "restarted"},
    {"inspected": {}},
    {"is_failing": True},
    {"incomplete": {3: EVERYWHERE}},
]


@st.composite
def shards(draw):
    k = draw(st.integers(1, 3))
    damaged = draw(st.sets(st.integers(0, (CHUNKS - 1) // k), max_size=2))
    return Shard(k, draw(st.integers(0, k + 1)) if k > 1 else 0, CHUNKS, tuple(damaged))


def is_readable(held, failed):
    def has_stripe(k, stripe):
        left = (shard for name in held if name not in failed for shard in held[name])
        indexes = {each.index for each in left if each.k == k and stripe not in each.damaged}
        return len(indexes | set(range(CHUNKS - stripe * k, k))) >= k

    return all(any(has_stripe(k, chunk // k) for k in (1, 2, 3)) for chunk in range(CHUNKS))


@given(st.dictionaries(st.sampled_from(NAMES), st.lists(shards(), max_size=2), min_size=1))
def test_a_file_survives_as_many_failures_as_reported(held):
    holdings = {name: Holding(tuple(some), is_live=True) for name, some in held.items()}
    location = Location(FileRef(b"id", b"k", b"content"), holdings, 2, is_complete=True)
    assert (location.state == "lost") == (not is_readable(held, ()))
    if location.spare >= 0:
        assert all(is_readable(held, failed) for failed in combinations(held, location.spare))


@pytest.mark.parametrize(("is_complete", "is_uncertain"), [(False, False), (True, True)])
def test_silence_or_a_read_error_is_no_evidence_of_loss(is_complete, is_uncertain):
    holding = Holding((Shard(1, 0, 1, (0,)),), is_live=True, is_uncertain=is_uncertain)
    assert Location(FileRef(b"id", b"k"), {"n1": holding}, 0, is_complete).state == "unavailable"


@given(st.dictionaries(st.sampled_from(NAMES), st.sampled_from(FAULTS)))
def test_any_fault_or_doubt_is_a_problem_with_a_reason(reported):
    survey = survey_of(RING, reported=reported, **CODED)
    assert (survey.grade == ("healthy", 2)) == is_settled(survey) == (not reported)
    assert bool(list_unhealthy_reasons(survey)) == bool(reported)
    assert any(problem.severity != "note" for problem in find_problems(survey)) == bool(reported)


def test_only_the_partitions_of_a_member_that_is_down_are_degraded():
    grades = survey_of(RING, ["n1"]).partitions
    assert grades == [
        ("degraded", 1) if "n1" in RING.owners(at, 3) else ("healthy", 2) for at in EVERYWHERE
    ]


def test_a_bucket_with_one_replica_is_unavailable_without_its_owner():
    survey = survey_of(RING, ["n1"], copies=1)
    assert [(p.code, p.severity) for p in find_problems(survey)] == [
        ("partitions_unreadable", "bad")
    ]
    assert "buckets with n=1" in survey.describe_loss(["n1"])


def test_hints_are_not_healthy_but_block_no_upgrade():
    hinted = survey_of(RING, reported={"n1": {"hints": {"n2": ()}}})
    assert hinted.grade.state == "degraded"
    assert is_settled(hinted)
    assert [problem.severity for problem in find_problems(hinted)] == ["note"]


def test_the_guard_counts_only_verified_fragments():
    down = ["n5", "n6"]
    assert survey_of(RING, down, **CODED).describe_loss(["n6"]) == ""
    restarted = survey_of(RING, down, reported={"n1": {"store_epoch": "new"}}, **CODED)
    assert "Files in 'b' may be lost" in restarted.describe_loss(["n6"])


def test_two_owners_that_are_down_may_hold_the_only_replicas_of_a_write():
    *down, survivor = RING.owners(0, 3)
    assert "last copy" in survey_of(RING, down).describe_loss(down[:1], is_strict=True)
    behind = survey_of(RING, down, reported={survivor: {"awaits": tuple(down)}})
    assert "last copy" in behind.describe_loss(down[:1])


def test_missing_fragments_are_no_reason_to_remove_a_node():
    (problem,) = find_problems(survey_of(RING, ["n1"], **CODED))
    assert (problem.code, problem.severity) == ("fragments_missing", "warn")
    assert not any("ring remove" in remedy.command for remedy in problem.do)


def test_a_default_replication_factor_that_no_bucket_has_does_not_limit_durability():
    survey = survey_of(RING, RING.owners(0, 3), is_default_unused=True)
    survey = attrs.evolve(survey, copy_counts=[3, 5])
    assert (survey.grade.spare, survey.durability, survey.dataless_partition_count) == (-1, 1, 0)
