"""The share of time that is guaranteed to tasks which restore copies or add capacity."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.background.admission import (
    FULL_GUARANTEE,
    GROWTH_S,
    INITIAL_GUARANTEE,
    PAUSE_MAX_S,
    SHARE_MIN,
    AdmissionControl,
    guaranteed_share,
)

waits = st.floats(-10, 10 * GROWTH_S)
loads = st.lists(st.tuples(st.floats(0, 5), st.none() | st.floats(0, 20)), max_size=60)
"""Steps in time, and after each how long a client waited. None means that a queue overflowed."""


@given(waits, waits, st.integers(1, 4))
def test_the_guaranteed_share_grows_up_to_its_full_value(
    one: float, two: float, tasks: int
) -> None:
    less, more = sorted((one, two))
    assert (
        INITIAL_GUARANTEE / tasks
        <= guaranteed_share(less, tasks)
        <= guaranteed_share(more, tasks)
        <= FULL_GUARANTEE / tasks
    )
    assert guaranteed_share(GROWTH_S, tasks) == pytest.approx(FULL_GUARANTEE / tasks)


@given(loads, waits, st.floats(0.001, 10), st.floats(0.01, 1), st.floats(0, 1))
def test_no_load_reduces_the_guaranteed_share(
    load: list[tuple[float, float | None]], waited: float, took: float, part: float, granted: float
) -> None:
    """The load may come from this node's clients, from its other tasks, or from the clients of a
    peer that sends data."""
    admission, now = AdmissionControl(), 0.0
    for step, wait in load:
        now += step
        admission.record_overflow(now) if wait is None else admission.record_latency(now, wait)
        least = guaranteed_share(waited)
        pause = admission.pause(now, took, part, granted, least)
        assert took / (took + pause) >= least * (1 - 1e-9)
        assert 0.0 <= pause <= PAUSE_MAX_S


def test_a_task_without_a_guarantee_gets_only_the_floor() -> None:
    admission = AdmissionControl()
    for second in range(10):
        admission.record_latency(second, 1.0)
    assert admission.pause(10.0, 0.1) == pytest.approx(0.1 * (1 / SHARE_MIN - 1))
    assert admission.pause(10.0, 0.1, min_share=0.5) == pytest.approx(0.1)
    assert admission.pause(10.0, 0.1, min_share=1.0) == 0.0
