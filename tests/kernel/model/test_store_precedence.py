"""Which of two colliding stores goes on serving."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from dynamo.kernel.model.merging.store_precedence import JOINING_S, SeedHistory, Stance, must_wait

SECONDS = st.sampled_from([0.0, 5.0, 30.0, JOINING_S + 1])
STANCES = st.builds(
    Stance,
    has_seed=st.booleans(),
    has_new_seeds=st.booleans(),
    host_count=st.integers(1, 3),
    process_age_s=SECONDS,
    store_uptime_s=SECONDS,
)
NEWCOMER = Stance(has_seed=True, has_new_seeds=True)
SERVING = Stance(process_age_s=30, store_uptime_s=30)
LISTING = replace(SERVING, has_seed=True)


@given(STANCES, STANCES)
def test_both_wait_only_in_a_tie_and_one_does_if_they_are_each_others_seeds(first, second):
    waiting = [must_wait(first, second), must_wait(second, first)]
    if all(waiting):
        assert (first.host_count, first.store_uptime_s) == (
            second.host_count,
            second.store_uptime_s,
        )
    assert any(waiting) or not (first.has_seed and second.has_seed)
    assert first.has_seed or not waiting[0]


@given(STANCES, STANCES)
def test_a_refusal_outlasts_every_restart(first, second):
    refused = replace(first, has_seed=True, is_refused=True)
    assert (must_wait(refused, second), must_wait(second, refused)) == (True, False)


@pytest.mark.parametrize(
    ("waiting", "serving"),
    [
        (NEWCOMER, SERVING),
        (replace(NEWCOMER, host_count=3, store_uptime_s=2), SERVING),
        (replace(NEWCOMER, process_age_s=60, store_uptime_s=60), Stance()),
        (replace(NEWCOMER, process_age_s=60, store_uptime_s=60), Stance(has_seed=True)),
        (replace(NEWCOMER, host_count=3), replace(LISTING, has_new_seeds=True)),
        (NEWCOMER, replace(NEWCOMER, host_count=3)),
        (Stance(has_seed=True), LISTING),
        (Stance(has_seed=True), replace(NEWCOMER, process_age_s=10**4, store_uptime_s=10**4)),
    ],
)
def test_the_node_that_was_started_to_join_waits(waiting, serving):
    assert (must_wait(waiting, serving), must_wait(serving, waiting)) == (True, False)


@pytest.mark.parametrize(
    "member", [Stance(has_seed=True), replace(NEWCOMER, host_count=3, store_uptime_s=30)]
)
def test_a_member_that_restarts_beside_a_lone_machine_goes_on(member):
    assert not must_wait(member, SERVING)


@given(STANCES, STANCES)
def test_a_running_cluster_never_waits_for_a_lone_node(cluster, lone):
    cluster = replace(cluster, host_count=2, store_uptime_s=30)
    assert not must_wait(cluster, replace(lone, host_count=1))


def test_the_stance_of_release_0_10_still_decodes():
    sent = msgspec.msgpack.encode({"has_seed": True, "awaits_other_cluster": True})
    assert msgspec.msgpack.decode(sent, type=Stance) == Stance(has_seed=True)


def test_a_refusal_that_names_its_cluster_still_opens():
    stored = msgspec.msgpack.encode({"refused_at": "n1:7001", "refused_by": 7, "grown_at_ms": 1})
    assert msgspec.msgpack.decode(stored, type=SeedHistory) == SeedHistory(refused_at="n1:7001")
