"""Exact values of the redundancy rules at their boundaries."""

import attrs
import pytest

from dynamo.kernel.hosts import member_name
from dynamo.kernel.redundancy.rules.shards import (
    FragmentPlacement,
    Location,
    count_tolerable_failures,
    group_shards,
)
from dynamo.kernel.redundancy.rules.survey import AWAITS_HINTS, IS_RECOVERING
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.wire.redundancy_messages import (
    FileRef,
    Holding,
    PlacementFinding,
    Shard,
    ShardSet,
)
from tests.support.surveys import availability_of, survey_of


def ring_of(names, partitions=8):
    return Ring([RingMember(name) for name in names], partitions, 3)


RING = ring_of("abc")
CODED = {"schemes": {b"id": FragmentPlacement(RING, 2, 3, 3)}, "bucket_names": {b"id": "bucket"}}
LAST = {3: (7,)}
"""The last partition of the buckets with three replicas."""


def test_two_replicas_on_one_host_count_once():
    members = [member_name("a", 0), member_name("a", 1), "b"]
    assert count_tolerable_failures(group_shards((name, 1, 0) for name in members), members) == 1


@pytest.mark.parametrize(
    ("k", "holders", "spare"),
    [
        (2, "", -1),
        (3, "a", -2),
        (2, "a b c d", 2),
        (2, "a a b", 0),
        (2, "a a b c", 1),
        (2, "ab b ac", 1),
        (2, "bc ad b", 1),
        (2, "ab ac ad", 1),
        (2, "ba cb b", 1),
        (2, "abc ac c", 1),
    ],
)
def test_the_hosts_with_the_most_fragments_fail_first(k, holders, spare):
    """`holders` has one word for each fragment, with one letter for each of its hosts."""
    shards = [(name, k, index) for index, names in enumerate(holders.split()) for name in names]
    assert count_tolerable_failures(group_shards(shards), "abcd") == spare


def locate(*shards, target=1, is_live=True):
    holdings = {f"n{at}": Holding((s,), is_live, s.k > 1) for at, s in enumerate(shards)}
    return Location(FileRef(b"id", b"k"), holdings, target, is_complete=True)


def test_the_state_of_a_file_follows_its_worst_chunk():
    intact = Shard(1, 0, 5)
    assert locate(intact, intact).state == "healthy"
    assert locate(intact, is_live=False).state == "deleted"
    damaged = locate(intact, Shard(1, 0, 5, (2,)))
    assert (damaged.state, damaged.damaged_members, damaged.is_coded) == ("degraded", ["n1"], False)


@pytest.mark.parametrize(
    ("shards", "spreads"),
    [
        ([Shard(2, 1, 9)], [[(2, 1)], [(1, 0)]]),
        ([Shard(2, 0, 9, (3,))], [[(2, 1)], [(2, 0)], [(1, 1)]]),
        ([Shard(2, 0, 9, (4,))], [[(2, 1)], [(1, 0)]]),
        ([Shard(2, 0, 5, (0,))], [[(2, 0)], [(2, 1)], [(1, 1)]]),
        ([Shard(1, 0, 2, (1,))], [[(1, 1)], [(1, 0)]]),
        ([Shard(1, 0, 2, (1,)), Shard(2, 0, 2, (0,))], [[(1, 1), (2, 0)], [(1, 0), (2, 0)]]),
        ([Shard(2, 0, 5), Shard(3, 0, 5)], [[(2, 1), (3, 1)], [(2, 1), (2, 1)], [(1, 1), (2, 1)]]),
    ],
)
def test_each_run_of_stripes_has_its_needed_and_intact_shards(shards, spreads):
    found = locate(*shards).shard_combinations()
    assert [[(each.needed, len(each.holders)) for each in sets] for sets in found] == spreads


@pytest.mark.parametrize(
    ("down", "reported", "grade"),
    [
        ("", {"a": {"behind": LAST}}, ("degraded", 1)),
        ("", {"a": {"incomplete": LAST}}, ("degraded", 1)),
        ("", {"a": {"uncompared": LAST}}, ("unknown", 1)),
        ("", {"a": {"unverified": "is starting"}}, ("unknown", 1)),
        ("", {name: {"behind": LAST} for name in "abc"}, ("degraded", 0)),
        ("", {name: {"incomplete": LAST} for name in "abc"}, ("degraded", -1)),
        ("a", {name: {"awaits": ("a",)} for name in "bc"}, ("degraded", 1)),
        ("a", {name: {"incomplete": LAST} for name in "bc"}, ("unavailable", -1)),
        ("ab", {}, ("unavailable", 0)),
        ("ab", {"c": {"awaits": ("a",)}}, ("unavailable", -1)),
    ],
)
def test_the_grade_of_a_replicated_partition(down, reported, grade):
    availability = availability_of(unreadable=8 if len(down) > 1 else 0)
    survey = survey_of(RING, down, reported=reported, availability=availability)
    assert survey.partitions[7] == grade


def test_the_partitions_of_an_empty_ring_are_unknown():
    assert survey_of(ring_of("")).partitions == [("unknown", -1)] * 8


@pytest.mark.parametrize("fault", ["silent", "ring"])
def test_a_doubtful_member_affects_only_its_own_partitions(fault):
    ring = ring_of("abcde")
    absent = attrs.evolve(survey_of(ring, "a"), down=frozenset())
    survey = {
        "silent": attrs.evolve(absent, silent=frozenset("a")),
        "ring": survey_of(ring, reported={"a": {"ring": "another"}}),
    }[fault]
    expected = ["unknown" if "a" in ring.owners(at, 3) else "healthy" for at in range(8)]
    assert [grade.state for grade in survey.partitions] == expected
    assert all(survey.unverified.values())


@pytest.mark.parametrize(
    ("down", "reported", "grade"),
    [
        ("a", {}, ("degraded", 0)),
        ("ab", {}, ("unavailable", -1)),
        ("", {"a": {"store_epoch": "new"}}, ("unknown", 0)),
        ("", {name: {"incomplete": LAST} for name in "abc"}, ("unknown", -2)),
    ],
)
def test_the_grade_of_a_coded_bucket(down, reported, grade):
    assert survey_of(RING, down, reported=reported, **CODED).coded_buckets == {b"id": grade}


def with_finding(holders, inspected="abc", is_coded=True, target=1):
    finding = PlacementFinding(
        7, b"id", is_coded, target, (ShardSet(2, tuple(enumerate(holders))),)
    )
    report = {"findings": (finding,), "inspected": dict.fromkeys(inspected, "boot")}
    return survey_of(RING, reported={"a": report}, **CODED)


@pytest.mark.parametrize(
    ("holders", "inspected", "grade"),
    [
        ("ab", "abc", ("degraded", 0)),
        ("a", "abc", ("unavailable", -1)),
        ("a", "ab", ("degraded", -1)),
        ("abc", "ab", ("unknown", 0)),
    ],
)
def test_a_finding_is_a_loss_only_after_all_members_were_inspected(holders, inspected, grade):
    survey = with_finding(holders, inspected)
    assert survey.partitions[7] == survey.coded_buckets[b"id"] == grade


def test_readable_data_that_needs_no_spare_is_not_degraded():
    assert with_finding("ab", "ab", target=0).findings[0][1] == ("healthy", 0)


def test_a_finding_protects_its_last_holders_from_removal():
    survey = with_finding("ab", is_coded=False)
    assert [bool(survey.describe_loss(name)) for name in "abc"] == [True, True, False]
    assert survey.coded_buckets == {b"id": ("healthy", 1)}


@pytest.mark.parametrize(
    ("holders", "bucket_id", "needed_members"),
    [("abc", b"id", ""), ("ab", b"id", "ab"), ("c", b"id", "c"), ("ab", b"purged", "")],
)
def test_fragments_without_a_record_protect_their_last_holders(holders, bucket_id, needed_members):
    orphans = {bucket_id: ((ShardSet(2, tuple(enumerate(holders))),),)}
    survey = survey_of(RING, reported={"b": {"orphans": orphans}}, **CODED)
    assert "".join(filter(survey.describe_loss, "abc")) == needed_members
    for name in needed_members:
        assert f"files in {CODED['bucket_names'][b'id']!r} whose" in survey.describe_loss(name)


def test_owners_that_are_still_filling_do_not_permit_a_removal():
    filling = {name: {"incomplete": LAST} for name in "bc"}
    expected = f"It may have the last copy of some files: b {IS_RECOVERING}; c {IS_RECOVERING}."
    assert survey_of(RING, "a", reported=filling).describe_loss("a") == expected
    filling["b"] = {"incomplete": {3: (0,)}}
    assert survey_of(RING, "a", reported=filling).describe_loss("a", is_strict=True) == expected


@pytest.mark.parametrize(
    ("down", "report", "doubt"),
    [
        ("ab", {}, "is down"),
        ("a", {"is_failing": True, "unverified": "has found damage"}, "has a failing disk"),
        ("a", {"unverified": "has found damage"}, "has found damage"),
        ("a", {"ring": "other"}, "uses another version of the ring"),
    ],
)
def test_a_refusal_names_the_fault_of_an_owner(down, report, doubt):
    survey = survey_of(RING, down, reported={"b": report})
    assert survey.describe_loss("a", is_strict=True).endswith(f"files: b {doubt}.")


@pytest.mark.parametrize(
    ("names", "ending"),
    [("abcdef", "e is down; f is down."), ("abcdefg", "e is down; 2 others are in doubt too.")],
)
def test_a_refusal_describes_at_most_five_owners(names, ending):
    assert survey_of(ring_of(names, 128), names).describe_loss("a").endswith(ending)


def test_one_owner_may_have_the_last_copy_if_it_has_hints_for_all_the_others():
    hinted = {"hinted_by": ("a",)}
    loss = survey_of(RING, "a", 2, {"b": hinted, "c": hinted}).describe_loss("a")
    assert loss.endswith(f"files: b {AWAITS_HINTS}; c {AWAITS_HINTS}.")
    assert not survey_of(RING, "a", 3, {"b": hinted}).describe_loss("a", is_strict=True)
    restarted = {name: {"awaits": ("a",)} for name in "bc"}
    assert not survey_of(RING, "a", 3, restarted).describe_loss("a")


def test_the_guard_considers_only_the_partitions_of_the_removed_member():
    assert not survey_of(RING, "ab").describe_loss(["joining"], is_strict=True)
    assert "100 % of all files" in survey_of(ring_of("a")).describe_loss("a")
    ring = ring_of(map(str, range(100)), 128)
    owners = [ring.owners(at, 1) for at in range(128)]
    assert "about 1 %" in survey_of(ring, copies=1).describe_loss(min(owners, key=owners.count))
