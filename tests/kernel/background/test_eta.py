"""The prediction of when background work ends."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.background.admission import (
    FULL_GUARANTEE,
    GROWTH_S,
    INITIAL_GUARANTEE,
    guaranteed_share,
)
from dynamo.kernel.background.eta import WINDOW_S, EtaEstimator, estimate_wall_time

costs = st.floats(0.001, 10)


@given(costs, st.integers(1, 64), st.integers(1, 40), st.integers(0, 1000))
def test_the_estimate_is_exact_if_all_units_cost_the_same(
    cost: float, group: int, steps: int, units: int
) -> None:
    """This holds however many units are finished in each step."""
    estimate = EtaEstimator()
    assert estimate.seconds_left(1) is None
    for step in range(1, steps + 1):
        estimate.add_step(cost * group, step * group)
    assert estimate.seconds_left(units) == pytest.approx(units * cost)


@given(costs, st.integers(2, 20), st.integers(2, 20))
def test_the_estimate_is_wrong_by_at_most_one_group_of_units(
    cost: float, steps: int, groups: int
) -> None:
    """Units may be finished in groups, with several steps before each group."""
    estimate, done, total = EtaEstimator(), 0, 10 * groups
    for group in range(groups):
        for step in range(1, steps + 1):
            done = 10 * (group + (step == steps))
            estimate.add_step(cost, done)
            truth = cost * (steps * groups - steps * group - step)
            told = estimate.seconds_left(total - done)
            if group or step == steps:
                assert told is not None
                assert abs(told - truth) <= steps * cost * (1 + 1e-6)


def test_work_without_progress_is_expected_to_take_longer() -> None:
    estimate = EtaEstimator()
    estimate.add_step(1.0, 10)
    told: list[Any] = []
    for _ in range(50):
        estimate.add_step(1.0, 10)
        told.append(estimate.seconds_left(10))
    assert told[-1] == 50.0
    assert told[-10:] == sorted(told[-10:])


def test_only_recent_steps_of_the_same_work_count() -> None:
    """So the estimate follows a cost that changes, and starts again if the work does."""
    estimate = EtaEstimator()
    for step in range(1, 101):
        estimate.add_step(1.0, step)
    for step in range(1, int(10 * WINDOW_S) + 20):
        estimate.add_step(0.1, 100 + step)
    assert estimate.seconds_left(100) == pytest.approx(10.0)
    estimate.add_step(0.0, 0)
    assert estimate.seconds_left(100) is None
    estimate.add_step(2.0, 1)
    assert estimate.seconds_left(100) == pytest.approx(200.0)
    assert estimate.seconds_left(0) == 0.0


@given(
    work=st.floats(0, 500),
    waited=st.floats(0, 2 * GROWTH_S),
    tasks=st.integers(1, 3),
    share=st.floats(0.01, 1),
)
def test_the_work_is_done_in_the_predicted_time(
    work: float, waited: float, tasks: int, share: float
) -> None:
    """The work is summed up over small slices of that time. There is also an upper bound, because
    part of the time is guaranteed."""
    seconds = estimate_wall_time(work, waited, tasks, share)
    slices = 2000
    each = seconds / slices
    done = sum(
        each * max(share, guaranteed_share(waited + (i + 0.5) * each, tasks)) for i in range(slices)
    )
    assert done == pytest.approx(work, rel=0.03, abs=0.05)
    assert work <= seconds * (1 + 1e-9)
    assert seconds <= work * tasks / INITIAL_GUARANTEE * (1 + 1e-9)
    assert seconds <= GROWTH_S + work * tasks / FULL_GUARANTEE * (1 + 1e-9)


def test_a_task_with_very_short_steps_keeps_few_samples() -> None:
    estimate = EtaEstimator()
    for done in range(1, 30_001):
        estimate.add_step(0.001, done)
    assert estimate.sample_count < 500
    assert estimate.seconds_left(5000) == pytest.approx(5.0)
