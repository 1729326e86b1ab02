"""The share of time for background work: it falls while clients wait, and recovers afterwards."""

import itertools
import math

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.kernel.background.admission import (
    BASELINE_REQUESTS_MIN,
    LIMIT_MIN_S,
    PAUSE_MAX_S,
    RELEARN_S,
    SHARE_INCREASE,
    SHARE_MIN,
    SLOTS,
    SLOWDOWN,
    AdmissionControl,
)
from tests.support.examples import examples

TARGET = 0.05
FAST, SLOW = 0.01, 0.2

Told = tuple[float, float | None]
"""A step in time, and the latency of a request after it. None means that a queue overflows."""

told = st.lists(
    st.tuples(
        st.floats(0, 15) | st.floats(0, 0.5),
        st.none() | st.floats(0, 20) | st.sampled_from([TARGET, FAST, SLOW]),
    ),
    max_size=60,
)


def feed(admission: AdmissionControl, steps: list[Told], start: float = 100.0) -> list[float]:
    """Report all steps. Return the share after each of them."""
    now, shares = start, []
    for step, latency in steps:
        now += step
        admission.record_overflow(now) if latency is None else admission.record_latency(
            now, latency
        )
        shares.append(admission.share(now))
    return shares


def traffic(
    admission: AdmissionControl, begin: int, end: int, latency: float, each: int = 20
) -> float:
    """Report `each` requests a second, all with the same latency. Return the share at the end."""
    for second in range(begin, end):
        for i in range(each):
            admission.record_latency(second + i / each, latency)
    return admission.share(end)


@given(told)
def test_the_share_stays_between_the_floor_and_one(steps: list[Told]) -> None:
    """The pause after a step has an upper limit as well."""
    admission = AdmissionControl(TARGET)
    assert all(SHARE_MIN <= share <= 1.0 for share in feed(admission, steps))
    assert 0.0 <= admission.pause(1e6, 3.0) <= PAUSE_MAX_S


@given(told)
def test_equal_events_lead_to_equal_shares(steps: list[Told]) -> None:
    """The control has neither a clock nor any randomness of its own."""
    first, second = AdmissionControl(TARGET), AdmissionControl(TARGET)
    assert feed(first, steps) == feed(second, steps)


@given(told)
def test_reading_the_percentile_does_not_change_the_share(steps: list[Told]) -> None:
    """A node must decide the same, however often its metrics are read."""
    asked, quiet = AdmissionControl(TARGET), AdmissionControl(TARGET)
    now = 0.0
    for step, latency in steps:
        for part in range(4):
            asked.p99(now + step * part / 4)
        now += step
        for admission in (asked, quiet):
            admission.record_overflow(now) if latency is None else admission.record_latency(
                now, latency
            )
    assert asked.share(now) == quiet.share(now)


@given(st.lists(st.tuples(st.floats(0, 3), st.floats(0.001, 12)), min_size=1, max_size=300))
def test_the_percentile_covers_the_last_seconds(steps: list[tuple[float, float]]) -> None:
    """The exact value comes from a sorted list. The result may be up to a tenth higher, but it is
    on the same side of the target."""
    admission, now, kept = AdmissionControl(TARGET), 0.0, []
    for step, latency in steps:
        now += step
        kept.append((now, latency))
        admission.record_latency(now, latency)
    recent = sorted(s for at, s in kept if int(at) > int(now) - SLOTS)
    exact = recent[math.ceil(0.99 * len(recent) - 1e-9) - 1]
    told = admission.p99(now)
    assert told is not None
    assert exact <= told * (1 + 1e-9)
    assert told <= max(exact * 1.1, TARGET / 64) * (1 + 1e-9)
    assert (told > TARGET) is (exact > TARGET)


@given(st.integers(1, 200), st.floats(TARGET * 1.001, 20))
def test_the_share_falls_to_the_floor_while_clients_wait(each: int, latency: float) -> None:
    """Each second above the target halves the share, so five seconds are enough."""
    admission = AdmissionControl(TARGET)
    shares = [traffic(admission, second, second + 1, latency, each) for second in range(8)]
    assert shares[:3] == [0.5, 0.25, 0.125]
    assert shares[4:] == [SHARE_MIN] * 4


@pytest.mark.slow
@given(st.integers(1, 200), st.floats(0, TARGET))
@pytest.mark.long
def test_the_share_recovers_when_clients_no_longer_wait(each: int, latency: float) -> None:
    """The share grows by at most `SHARE_INCREASE` a second, once slow requests are forgotten."""
    admission = AdmissionControl(TARGET)
    traffic(admission, 0, 10, SLOW)
    shares = [traffic(admission, second, second + 1, latency, each) for second in range(10, 75)]
    assert shares == sorted(shares)
    assert shares[0] == SHARE_MIN
    rises = [b - a for a, b in itertools.pairwise(shares) if b < 1.0]
    assert max(rises) <= SHARE_INCREASE + 1e-9
    assert shares[-1] == 1.0


@pytest.mark.slow
@settings(max_examples=examples(25))
@given(st.floats(0.15, 0.95), st.integers(1, 100))
@pytest.mark.long
def test_the_share_settles_where_clients_do_not_wait(bearable: float, each: int) -> None:
    """Here clients wait too long only if background work has more than a certain share. The
    control rarely exceeds that share, and only by little. Background work still gets at least half
    of it."""
    admission, shares = AdmissionControl(TARGET), []
    for second in range(400):
        share = admission.share(second)
        shares.append(share)
        traffic(admission, second, second + 1, SLOW if share > bearable else FAST, each)
    settled = shares[50:]
    above = [share for share in settled if share > bearable]
    assert len(above) <= len(settled) / 10
    assert max(settled) <= bearable + SHARE_INCREASE
    assert sum(settled) / len(settled) >= bearable / 2


def test_background_work_may_use_all_time_if_latencies_are_within_the_target() -> None:
    """A latency of exactly the target is still within it."""
    assert traffic(AdmissionControl(TARGET), 0, 60, TARGET) == 1.0


def test_one_request_in_a_hundred_may_be_slow() -> None:
    """Two slow requests among a hundred halve the share."""
    few, many = AdmissionControl(TARGET), AdmissionControl(TARGET)
    for admission, slow in ((few, 1), (many, 2)):
        for i in range(100):
            admission.record_latency(0.5, SLOW if i < slow else FAST)
    assert (few.share(1.0), many.share(1.0)) == (1.0, 0.5)


def test_one_slow_request_counts_once() -> None:
    """If there are few requests, a slow one remains the 99th percentile for ten seconds. Still,
    the share is halved only once."""
    admission = AdmissionControl(TARGET)
    admission.record_latency(0.5, SLOW)
    shares = [traffic(admission, second, second + 1, FAST, 1) for second in range(1, 12)]
    assert shares[: SLOTS - 1] == [0.5] * (SLOTS - 1)
    assert shares[SLOTS - 1] == 0.5 + SHARE_INCREASE


def test_background_work_may_use_all_time_without_requests() -> None:
    """This is so from the start, and again as soon as the last requests are forgotten."""
    admission = AdmissionControl(TARGET)
    assert admission.share(0.0) == 1.0
    assert admission.p99(0.0) is None
    assert traffic(admission, 1, 11, SLOW) == SHARE_MIN
    assert admission.share(11.0 + SLOTS - 1) == SHARE_MIN
    assert admission.share(11.0 + SLOTS) == 1.0
    assert traffic(admission, 30, 40, SLOW) == SHARE_MIN
    assert admission.share(1e9) == 1.0
    assert admission.p99(1e9) is None


def test_a_full_queue_counts_like_slow_requests() -> None:
    """This holds even if all answers were fast, or if there were none."""
    for latency in (FAST, None):
        admission = AdmissionControl(TARGET)
        for second in range(8):
            admission.record_overflow(second)
            if latency is not None:
                admission.record_latency(second, latency)
        assert admission.share(8.0) == SHARE_MIN
        assert admission.share(9.0) == pytest.approx(SHARE_MIN + SHARE_INCREASE)


def test_the_share_keeps_changing_after_the_clock_was_set_back() -> None:
    """Otherwise the share would stay the same until the old time comes again."""
    admission = AdmissionControl(TARGET)
    traffic(admission, 1000, 1003, SLOW)
    assert traffic(admission, 10, 20, SLOW) == SHARE_MIN
    assert admission.share(60) == 1.0


@given(
    share_seconds=st.integers(1, 6),
    weights=st.lists(st.floats(0.1, 10), min_size=1, max_size=5),
    took=st.floats(0.0001, 0.01),
)
def test_all_tasks_together_use_no_more_than_the_share(
    share_seconds: int, weights: list[float], took: float
) -> None:
    """Each task gets a part that depends on its weight."""
    admission = AdmissionControl(TARGET)
    share = traffic(admission, 0, share_seconds, SLOW)
    used = []
    for weight in weights:
        pause = admission.pause(share_seconds, took, weight / sum(weights))
        if pause < PAUSE_MAX_S:
            used.append(took / (took + pause))
    assert sum(used) <= share + 1e-9
    assert sum(used) == pytest.approx(share) or len(used) < len(weights)


def test_tasks_do_not_pause_while_they_may_use_all_time() -> None:
    """At a lower share, a task pauses in proportion to its last step, up to `PAUSE_MAX_S`."""
    admission = AdmissionControl(TARGET)
    assert admission.pause(0.0, 10.0, 0.1) == 0.0
    traffic(admission, 0, 10, SLOW)
    assert admission.pause(10.0, -3.0) == 0.0
    assert admission.pause(10.0, 0.1) == pytest.approx(0.1 * (1 / SHARE_MIN - 1))
    assert admission.pause(10.0, 100.0) == PAUSE_MAX_S


def test_lower_of_local_and_peer_share_applies() -> None:
    """A peer's value below the floor counts as the floor. A value of 1 or more, or NaN, changes
    nothing."""
    admission = AdmissionControl(TARGET)
    assert admission.pause(0.0, 0.1, granted_share=0.5) == pytest.approx(0.1)
    assert admission.pause(0.0, 0.1, 0.5, granted_share=0.5) == pytest.approx(0.3)
    for said in (0.0, -1.0, SHARE_MIN):
        assert admission.pause(0.0, 0.01, granted_share=said) == pytest.approx(
            0.01 * (1 / SHARE_MIN - 1)
        )
    traffic(admission, 0, 10, SLOW)
    for said in (1.0, 7.0, float("nan")):
        assert admission.pause(10.0, 0.01, granted_share=said) == pytest.approx(
            0.01 * (1 / SHARE_MIN - 1)
        )


# The latency limit, which follows the usual latency.


def used_to(latency: float) -> AdmissionControl:
    """Return a control whose clients had this latency for half a minute, without background
    work."""
    admission = AdmissionControl(TARGET)
    assert traffic(admission, 0, 30, latency) == 1.0
    return admission


@given(told)
def test_the_limit_stays_between_its_minimum_and_the_target(steps: list[Told]) -> None:
    admission = AdmissionControl(TARGET)
    now = 0.0
    for step, latency in steps:
        now += step
        admission.record_overflow(now) if latency is None else admission.record_latency(
            now, latency
        )
        admission.pause(now, step / 3)
        assert LIMIT_MIN_S <= admission.limit <= TARGET


def test_background_work_must_not_triple_the_baseline_latency() -> None:
    """30 ms are within the target of 50 ms. But clients that usually wait 10 ms would notice
    them."""
    stranger = AdmissionControl(TARGET)
    assert traffic(stranger, 0, 3, 0.03) == 1.0
    admission = used_to(FAST)
    assert FAST * SLOWDOWN <= admission.limit <= FAST * SLOWDOWN * 1.2
    for second in range(30, 60):
        admission.pause(second, 0.5)
        traffic(admission, second, second + 1, 0.03)
    assert admission.share(60) == SHARE_MIN
    assert admission.limit <= FAST * SLOWDOWN * 1.2, (
        "latency caused by background work must not count as usual"
    )


def test_background_work_may_raise_the_baseline_latency_a_little() -> None:
    """The share stays at 1 if answers become a fifth slower."""
    admission = used_to(FAST)
    for second in range(30, 60):
        admission.pause(second, 0.5)
        assert traffic(admission, second, second + 1, FAST * 1.2) == 1.0


def test_latency_without_background_work_becomes_the_baseline() -> None:
    """Clients may cause a higher load themselves. Background work must not be slowed down for
    that."""
    admission = used_to(FAST)
    traffic(admission, 30, 60, 0.03)
    assert admission.limit > 0.04
    shares = [traffic(admission, second, second + 1, 0.03) for second in range(60, 120)]
    assert shares[-1] == 1.0


def test_a_second_in_which_peers_were_served_is_not_quiet() -> None:
    """A peer's background work can slow down this node's clients, even if this node does none
    itself."""
    admission = used_to(FAST)
    limit = admission.limit
    for second in range(30, 90):
        admission.share_for_peers(second)
        traffic(admission, second, second + 1, 0.03)
    assert admission.limit == limit
    assert admission.share_for_peers(90) == SHARE_MIN


def test_latency_during_a_long_step_does_not_enter_the_baseline() -> None:
    """A step is reported only when it ends. What was learnt in the meantime is discarded then."""
    admission = used_to(FAST)
    for second in range(30, 90, 5):
        traffic(admission, second, second + 5, 0.03)
        admission.pause(second + 5, 5.0)
        admission.share(second + 6)
        assert admission.limit <= FAST * SLOWDOWN * 1.2
        traffic(admission, second + 6, second + 7, 0.03)


def test_the_baseline_latency_is_learnt_again_if_no_second_is_quiet() -> None:
    """This happens after ten minutes at the lowest share. A join may take a day, and the load may
    change in that time."""
    admission = used_to(FAST)
    for second in range(30, 30 + int(RELEARN_S)):
        admission.share_for_peers(second)
        traffic(admission, second, second + 1, 0.03)
    assert admission.share(30 + RELEARN_S) == SHARE_MIN
    for second in range(30 + int(RELEARN_S), 60 + int(RELEARN_S)):
        admission.share_for_peers(second)
        traffic(admission, second, second + 1, 0.03)
    assert admission.limit > 0.04
    assert admission.share(60 + RELEARN_S) > SHARE_MIN


def test_few_requests_do_not_define_a_baseline_latency() -> None:
    """Their 99th percentile would mean little, so only the target counts."""
    admission = AdmissionControl(TARGET)
    traffic(admission, 0, 30, FAST, each=BASELINE_REQUESTS_MIN // 10 - 1)
    assert admission.limit == TARGET


def test_the_baseline_latency_is_forgotten_if_the_clock_is_set_back() -> None:
    """Otherwise it would rest on seconds that are in the future now."""
    admission = used_to(FAST)
    traffic(admission, 0, 2, FAST)
    assert admission.limit == TARGET, "two seconds have too few requests"


def test_latency_from_background_work_never_enters_the_baseline() -> None:
    """Otherwise the limit would rise by half again and again."""
    admission = used_to(FAST)
    limit = admission.limit
    for second in range(30, 60 + int(RELEARN_S)):
        admission.share_for_peers(second)
        assert traffic(admission, second, second + 1, FAST * 1.2) == 1.0
    assert admission.limit == limit
