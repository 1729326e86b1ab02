"""Tests of the random operations that simulated clients execute."""

from collections import Counter
from random import Random

import pytest

from dynamo.kernel.model.names import check_bucket, check_key
from sim.clients import races
from sim.clients.operations import OPERATIONS
from sim.clients.workload import (
    BUCKETS,
    CHURN_BUCKETS,
    KINDS,
    draw_fault_timed_operations,
    draw_workload,
    is_causal_key,
)
from sim.faults.faults import draw_bit_flip_partitions
from sim.run import plan, plan_with_retries
from sim.world.plan import UNTIL_END_S, Operation, PlannedFault, PlanParameters
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

NAMES = ["n1", "n2", "n3", "n4", "n5"]
PARAMS = PlanParameters(1, NAMES, clients=2, seconds=100.0)


def drawn(seed: int = 1, seconds: float = 60.0, rate: float = 50.0) -> tuple[Operation, ...]:
    return draw_workload(Random(seed), PlanParameters(seed, NAMES, 4, seconds), rate)


def test_the_same_seed_draws_the_same_operations() -> None:
    assert drawn(3) == drawn(3)
    assert drawn(3) != drawn(4)


def test_operations_are_in_order_of_time_and_of_every_kind() -> None:
    """Their number follows the rate, and no two have the same number."""
    operations = drawn()
    assert [o.at for o in operations] == sorted(o.at for o in operations)
    assert operations[0].at >= 0
    assert operations[-1].at < 60
    assert 0.85 * 3000 < len(operations) < 1.15 * 3000
    assert len({o.number for o in operations}) == len(operations)
    assert {o.kind for o in operations} == set(KINDS)
    with_retries = {o.kind for seed in range(5) for o in plan_with_retries(seed).operations}
    assert {*KINDS, *races.WEIGHTS, *with_retries, "set_code"} == set(OPERATIONS)
    assert {o.entry for o in operations} == set(NAMES)
    assert {o.client for o in operations} == set(range(4))
    assert {o.bucket for o in operations} == {*BUCKETS, *CHURN_BUCKETS}


@pytest.mark.parametrize("seed", range(5))
def test_all_bucket_names_and_keys_are_valid(seed: int) -> None:
    """Some of them are odd on purpose."""
    for operation in drawn(seed):
        check_bucket(operation.bucket)
        if operation.key:
            check_key(operation.key)


def test_known_keys_are_only_written_with_a_context() -> None:
    """After a write without a context, the oracle could not judge these keys strictly."""
    for operation in drawn():
        if is_causal_key(operation.key) and operation.kind in ("put", "update", "delete", "erase"):
            assert operation.seen, operation


def test_some_keys_are_used_often_and_a_few_bodies_are_large() -> None:
    operations = drawn()
    keys = Counter((o.bucket, o.key) for o in operations if o.key)
    assert keys.most_common(1)[0][1] > 10 * min(keys.values())
    sizes = [o.size for o in operations if o.size]
    assert sum(size > 65_536 for size in sizes) < 0.05 * len(sizes)
    assert max(sizes) > 70_000


def test_no_request_has_an_r_or_w_above_n() -> None:
    """Nodes would refuse it, whatever the state of the cluster."""
    for operation in drawn():
        n = BUCKETS[operation.bucket].n or 3 if operation.bucket in BUCKETS else 3
        for count in ("r", "w"):
            assert int(operation.options.get(count, 1)) <= n


def test_a_record_is_corrupted_while_nodes_that_could_repair_it_are_down() -> None:
    """Two nodes are down before the bit flips, and the other two after it.

    Strict keys are written and read meanwhile.
    """
    flip = PlannedFault(at=30.0, kind="record_flip", targets=("n3",))
    drawn = [draw_bit_flip_partitions(Random(n), [flip], names=NAMES) for n in range(20)]
    assert 0 < sum(not faults for faults in drawn) < 10
    first, then, *flips = next(faults for faults in drawn if faults)
    assert {*first.targets, *then.targets, "n3"} == {*NAMES}
    assert first.at < then.at < first.at + first.seconds + 0.5 < 31 < then.at + then.seconds
    assert [f.kind for f in flips] == ["record_flip", "record_flip"]
    made = draw_fault_timed_operations(Random(1), [flip, first, then], PARAMS, first=1)
    strict = [o for o in made if o.key.startswith("c/apart")]
    assert {o.entry for o in strict if o.kind == "get"} == {*first.targets}
    assert {o.kind for o in strict} == {"create", "get"}
    assert all(o.options == {"r": "1"} for o in made if o.kind == "get" and o not in strict)


def test_a_key_written_with_a_wrong_clock_is_then_written_through_other_nodes() -> None:
    """While a clock is wrong, the key is written through its node.

    Afterwards it is written through nodes with correct clocks.
    """
    jump = PlannedFault(at=30.0, kind="clock_jump", targets=("n3",), seconds=4.0, amount=500.0)
    made = draw_fault_timed_operations(Random(1), [jump], PARAMS, first=1)
    assert {(o.bucket, o.key) for o in made} == {("latest", "f/h0")}
    assert {o.entry == "n3" for o in made if o.at < 34} == {True}
    assert {o.entry == "n3" for o in made if o.at > 34} == {False}


@pytest.mark.parametrize(("kind", "seconds"), [("wipe", 9.0), ("roll_back", 20.0)])
def test_a_client_with_an_old_context_writes_soon_after_a_disk_loss(
    kind: str, seconds: float
) -> None:
    """The client read the key before others wrote versions that the disk then lost.

    All of this goes through one node.
    """
    lost = PlannedFault(at=30.0, kind=kind, targets=("n3",), seconds=seconds)
    made = draw_fault_timed_operations(Random(1), [lost], PARAMS, first=1)
    keys = sorted({o.key for o in made if o.key.startswith("f/old")})
    assert len(keys) > 1
    for key in keys:
        first, read, *others, last = (o for o in made if o.key == key)
        assert {o.entry for o in made if o.key == key} == {"n3"}
        assert first.at < read.at < min(o.at for o in others)
        assert max(o.at for o in others) < (30.0 if kind == "wipe" else 30.0 + seconds)
        assert 30.0 + seconds < last.at < 31.1 + seconds
        assert (read.kind, last.seen, last.client) == ("get", True, read.client)
        assert {o.client for o in others} == {1 - read.client}


def test_keys_are_replaced_while_some_nodes_stay_partitioned_to_the_end() -> None:
    """The keys exist before the partition. Later requests only go to the other nodes."""
    last = PlannedFault(at=80.0, kind="partition", targets=("n1", "n2"), seconds=UNTIL_END_S)
    made = draw_fault_timed_operations(Random(1), [last], PARAMS, first=1)
    assert all(o.entry not in last.targets for o in made if o.at > 80)
    later = [o for o in made if o.kind in ("update", "delete")]
    assert later
    for operation in later:
        assert operation.seen
        assert any(o.key == operation.key and o.kind == "create" and o.at < 80 for o in made)


def test_no_operation_comes_after_the_end_of_a_plan() -> None:
    """It would change data while the oracle judges the cluster at rest."""
    for seed in (84, 1, 2):
        drawn = plan(seed)
        assert max(o.at for o in drawn.operations) < drawn.seconds
