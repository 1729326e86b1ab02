"""Tests of what operators are told about codes: their effect, and that of changes."""

from collections import Counter
from collections.abc import Sequence
from itertools import combinations

import pytest

from dynamo.features.disks.rules.changes import RESERVED_BYTES
from dynamo.features.disks.rules.plan import compute_storage_shares, find_capacity
from dynamo.features.erasure_coding.rules.descriptions import describe_code
from dynamo.features.erasure_coding.rules.forecast import CodedFilesForecast
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.features.erasure_coding.rules.scheme import CODE, parse_code_setting
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.redundancy.rules.shards import count_tolerable_failures, group_shards
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.ops.capacity.fit import DiskUsage
from tests.features.erasure_coding.cluster import BODY, CodedCluster

GB = 10**9


def ring_of(zones: Sequence[str]) -> Ring:
    """Return a ring with a node in each of these zones."""
    return Ring([RingMember(f"n{at}", zone) for at, zone in enumerate(zones, 1)], 32, 3)


def plan_of(zones: str, code: str = "4+2") -> CodePlan:
    properties = BucketProperties().with_documents(1, {CODE: parse_code_setting(code).text})
    return CodePlan.make(Bucket("b", 1, False, properties=properties), 3, 1, ring_of(zones))


def largest_share(ring: Ring) -> float:
    return max(ring.partitions_owned(member.name) for member in ring.members) / ring.partitions


def names(ring: Ring, *without: str) -> set[str]:
    return {member.name for member in ring.members} - set(without)


@pytest.mark.parametrize(
    ("zones", "code", "is_less_safe", "words"),
    [
        ("aaaaaa", "4+2", False, "instead of 3. They survive the loss of any 2 nodes"),
        ("abcdef", "4+2", False, "as replicated files do."),
        ("aaaaa", "4+2", False, "4+2 needs 6 nodes, and the cluster has 5. So 3+2 is in use"),
        ("abc", "4+2", False, "So files stay replicated for now. Each file has 3 replicas"),
        ("aaabbb", "4+2", False, "There are too few zones for 4+2"),
        ("aabbcc", "4+2", True, "only 1 whole zone, instead of 2"),
        ("aaa", "2+1", True, "only 1 node. Replicated files survive the loss of 2."),
        ("a", "off", False, "1 replica, and is lost with its node"),
    ],
)
def test_scheme_reports_its_fault_tolerance(
    zones: str, code: str, is_less_safe: bool, words: str
) -> None:
    plan = plan_of(zones, code)
    assert words in describe_code(plan)
    assert plan.is_less_safe == is_less_safe


@pytest.mark.parametrize("zones", ["aabbcc", "aaaabcd", "abcdefg", "aaabbb", "aabcd", "aaabbbccc"])
def test_zone_tolerance_reflects_actual_holders(zones: str) -> None:
    plan = plan_of(zones)
    zone = {member.name: member.zone for member in plan.ring.members}
    held = [Counter(map(zone.get, plan.ring.owners(at, plan.terms.holders))) for at in range(32)]

    def survives(count: int) -> bool:
        losses = combinations(set(zones), count)
        return all(sum(h[z] for z in lost) <= plan.spare for lost in losses for h in held)

    told = plan.zones_survived()[0]
    assert survives(told)
    assert not survives(told + 1)


def test_fragments_of_different_schemes_do_not_add_up() -> None:
    def spare(*fragments: tuple[int, int]) -> int:
        held = {f"n{at}": each for at, each in enumerate(fragments)}
        return count_tolerable_failures(
            group_shards((name, *each) for name, each in held.items()), held
        )

    assert spare((4, 0), (4, 1), (4, 2), (4, 2), (3, 0), (3, 1)) == -1
    assert spare(*[(4, index) for index in range(6)]) == 2
    assert spare((4, 0), (1, 0), (1, 0), (1, 0)) == 2


def test_decommission_that_narrows_scheme_moves_all_data_and_may_not_fit() -> None:
    plan, after = plan_of("aaaa"), ring_of("aaa")
    for free, fit in ((51 * GB, True), (49 * GB, False)):
        disks = {name: DiskUsage(name, free, 0) for name in names(plan.ring)}
        forecast = CodedFilesForecast({plan: 100 * GB}, free_space=disks)
        moves = forecast.plan_change(plan.ring, after, names(plan.ring))
        assert (moves.bytes, moves.most_bytes, moves.fit) == (300 * GB, 100 * GB, fit)
        assert "from 2+2 to replicas, and then take 100 GB more" in moves.notes[0]
        assert bool(moves.warnings) != fit


def test_replicas_come_back_only_if_they_fit() -> None:
    plan = plan_of("aaaaaa")
    more = 100 * GB * (largest_share(plan.ring) - 1 / 4)
    for free, words in ((round(more) + GB, ""), (round(more) - GB, "more for the existing")):
        disks = {name: DiskUsage(name, free, 0) for name in names(plan.ring)}
        told = CodedFilesForecast({plan: 100 * GB}, free_space=disks).describe_overflow(
            plan_of("aaaaaa", "off")
        )
        assert words in told
        assert bool(told) == bool(words)


@pytest.mark.parametrize(
    ("down", "spare", "words"),
    [
        (["n6"], 1, "survive the loss of 1 more node"),
        (["n5", "n6"], 0, "have no redundancy"),
        (["n5", "n6"], -1, "Without n5 and n6, too few fragments are left"),
    ],
)
def test_member_removal_forecast_reports_remaining_redundancy(
    down: list[str], spare: int, words: str
) -> None:
    plan = plan_of("aaaaaa")
    forecast, whole = (
        CodedFilesForecast({plan: GB}, verified_spare={plan.bucket_id: spare}),
        names(plan.ring, *down),
    )
    moves = forecast.plan_change(plan.ring, ring_of("aaaaa"), whole)
    assert words in (moves.warnings or moves.notes)[-1]


def test_capacity_forecast_assumes_the_current_file_mix() -> None:
    plan = plan_of("aaaaaa")
    uses = {name: DiskUsage(name, 100 * GB + RESERVED_BYTES, 0) for name in names(plan.ring)}
    copied = largest_share(plan.ring)
    for plain, coded, share in ((0, 0, copied), (0, GB, 1 / 4), (GB, GB, (copied + 1 / 4) / 2)):
        shares = compute_storage_shares(plan.ring, plain, CodedFilesForecast({plan: coded}))
        memory = find_capacity(plan.ring, uses, shares)
        assert memory is not None
        assert memory.size == pytest.approx(100 * GB / share)


def test_fragments_count_as_unchecked_until_a_new_disk_has_them() -> None:
    cluster = CodedCluster()
    cluster.store()
    lost = cluster.ranking("k")[-1]
    codes = cluster.nodes[cluster.ranking("k")[0]].erasure_coding
    plans = list(filter(None, map(codes.plans.plan_for, codes.plans.watched_buckets)))

    def is_checking() -> bool:
        return cluster.run(codes.status.totals(plans))[plans[0].bucket_id].is_checking

    assert not is_checking()
    forecast = cluster.run(codes.forecasts.forecast())
    assert forecast is not None
    assert forecast.size == len(BODY)
    cluster.replace_disks(lost)
    cluster.work("rebuilding", at=[lost])
    assert is_checking()
    assert not cluster.fragments(lost)
    cluster.work()
    cluster.pass_time(20)
    assert cluster.fragments(lost)
    assert not is_checking()
