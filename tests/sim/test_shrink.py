"""Tests that a failing plan is made smaller and still fails in the same way."""

from collections.abc import Sequence

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from sim.shrink import (
    PlanShrinker,
    failing_subsets,
    format_plan,
    plan_from_json,
    plan_to_json,
)
from sim.world.plan import Operation, Plan, PlannedFault
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]


def fault(at: float, kind: str = "kill", seconds: float = 16.0) -> PlannedFault:
    return PlannedFault(at=at, kind=kind, targets=("n1",), seconds=seconds)


def operation(number: int) -> Operation:
    return Operation(
        number=number, at=number / 2, client=0, kind="put", entry="n2", bucket="b", key=f"k{number}"
    )


PLAN = Plan(
    seed=4,
    size=5,
    clients=2,
    seconds=100.0,
    operations=tuple(operation(number) for number in range(100)),
    faults=tuple(fault(float(at), kind) for at, kind in enumerate(("kill", "loss", "pause") * 4)),
)


@given(st.sets(st.integers(0, 60), min_size=1, max_size=5), st.integers(61, 120))
def test_only_the_elements_that_cause_the_failure_are_left(guilty: set[int], count: int) -> None:
    found: Sequence[int] = range(count)
    for found in failing_subsets(range(count), lambda some: guilty <= set(some)):  # noqa: B007
        pass
    assert set(found) == guilty


def test_none_are_left_if_every_subset_fails_and_all_if_only_the_whole_fails() -> None:
    assert list(failing_subsets(range(9), lambda some: True))[-1] == []
    assert list(failing_subsets(range(9), lambda some: len(some) == 9)) == []


def test_a_plan_gets_fewer_faults_and_operations_and_becomes_shorter() -> None:
    def fails(plan: Plan) -> bool:
        pauses = [f for f in plan.faults if f.kind == "pause" and f.at > 3 and f.seconds >= 2]
        return bool(pauses) and {17, 63} <= {operation.number for operation in plan.operations}

    shrinker = PlanShrinker(fails, runs_max=500)
    small = shrinker.shrink(PLAN)
    assert fails(small)
    assert [(f.kind, f.seconds) for f in small.faults] == [("pause", 2.0)]
    assert [operation.number for operation in small.operations] == [17, 63]
    assert small.seconds == pytest.approx(63 / 2 + 2.0)
    assert small == shrinker.smallest_plan
    assert shrinker.runs < 150


def test_shrinking_stops_at_its_limits_with_the_smallest_plan_so_far() -> None:
    def fails(plan: Plan) -> bool:
        return 17 in {operation.number for operation in plan.operations}

    for shrinker in (
        PlanShrinker(fails, runs_max=5),
        PlanShrinker(fails, runs_max=500, is_expired=iter([False] * 5 + [True] * 500).__next__),
    ):
        small = shrinker.shrink(PLAN)
        assert shrinker.runs == 5
        assert fails(small)
        assert small != PLAN


def test_a_plan_can_be_saved_and_loaded() -> None:
    plan = attrs.evolve(PLAN, operations=(attrs.evolve(operation(1), options={"r": "2"}),))
    assert plan_from_json(plan_to_json(plan)) == plan
    with pytest.raises(ValueError, match="seed"):
        plan_from_json(b"{}")


def test_a_plan_is_printed_in_order_of_time() -> None:
    lines = format_plan(PLAN)
    assert lines[0] == "seed 4: 5 nodes, 2 clients, 100 s"
    times = [float(line.split()[0]) for line in lines[1:]]
    assert times == sorted(times)
    assert "pause n1 0 for 16 s" in lines[5] + lines[6] + lines[7] + lines[8]
