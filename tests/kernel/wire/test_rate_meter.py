"""The growth of a count per second, measured over the last minute."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.background.admission import SAMPLE_INTERVAL_S, WINDOW_S, RateMeter

looks = st.lists(st.tuples(st.floats(0, 5) | st.floats(0, 100), st.integers(0, 1000)), max_size=80)


def test_the_rate_of_a_steady_count_is_right_after_one_second() -> None:
    rate = RateMeter(0.0, 0)
    for tenth in range(1, 2000):
        rate.add_count(tenth / 10, tenth)
        if tenth >= 10:
            assert rate.per_second(tenth / 10) == pytest.approx(10, rel=0.05)


def test_growth_older_than_a_minute_is_forgotten() -> None:
    rate = RateMeter(0.0, 0)
    rate.add_count(5.0, 600)
    assert rate.per_second(5.0) == 120.0
    assert rate.per_second(40.0) == 15.0
    assert rate.per_second(64.0) == 10.0
    assert rate.per_second(65.0) == 0.0


@given(looks, st.floats(0, 200))
def test_the_rate_is_close_to_the_exact_one(steps: list[tuple[float, int]], later: float) -> None:
    """Counts less than `SAMPLE_INTERVAL_S` apart are combined. So the result may include the
    growth of one more such period."""
    now, count = 0.0, 0
    rate, kept = RateMeter(0.0, 0), [(0.0, 0)]
    for step, more in steps:
        now, count = now + step, count + more
        rate.add_count(now, count)
        kept.append((now, count))
    now += later

    def before(edge: float) -> int:
        return max((c for at, c in kept if at <= edge), default=0)

    span = min(max(now, SAMPLE_INTERVAL_S), WINDOW_S)
    least, most = count - before(now - WINDOW_S), count - before(now - WINDOW_S - SAMPLE_INTERVAL_S)
    assert least / span - 1e-9 <= rate.per_second(now) <= most / span + 1e-9


@given(st.floats(0.01, 3))
def test_only_a_few_counts_are_kept(apart: float) -> None:
    """There are at most two for each second of the window."""
    rate = RateMeter(0.0, 0)
    for i in range(1000):
        rate.add_count(i * apart, i)
    assert rate.sample_count <= 2 * WINDOW_S / SAMPLE_INTERVAL_S + 3
