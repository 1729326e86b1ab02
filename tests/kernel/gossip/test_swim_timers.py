"""The formulas and timers of the membership protocol.

Many tables are those of memberlist's suspicion_test.go, awareness_test.go and util_test.go.
"""

from typing import Any

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.gossip.swim import suspicion
from dynamo.kernel.gossip.swim.broadcast_queue import retransmit_limit
from dynamo.kernel.gossip.swim.joining import exchange_interval_scale
from dynamo.kernel.gossip.swim.settings import LAN, LOCAL, PROFILES, WAN, GossipSettings
from dynamo.kernel.gossip.swim.state import NEVER, LocalHealthScore, TimerHeap
from dynamo.kernel.gossip.swim.suspicion import Suspicion


@pytest.mark.parametrize(
    ("confirmed", "seconds"), [(0, 30.0), (1, 16.0), (2, 7.81), (3, 2.0), (4, 2.0)]
)
def test_confirmations_shorten_a_suspicion(confirmed: int, seconds: float) -> None:
    """Three of them are needed for the shortest time. The times range from 2 to 30 s."""
    assert suspicion.suspicion_timeout(2.0, 30.0, confirmed, 3) == pytest.approx(seconds, abs=0.005)


def test_a_suspicion_is_short_if_nobody_can_confirm_it() -> None:
    assert suspicion.suspicion_timeout(2.0, 30.0, 0, 0) == 2.0


@pytest.mark.parametrize(
    ("members", "confirmed", "seconds"),
    [
        (2, 0, 0.5),
        (3, 0, 0.5),
        (4, 0, 0.5),
        (5, 0, 1.0),
        (6, 0, 1.0),
        (6, 1, 0.75),
        (6, 2, 0.604),
        (6, 3, 0.5),
        (6, 4, 0.5),
    ],
)
def test_a_suspicion_depends_on_members_and_confirmations(
    members: int, confirmed: int, seconds: float
) -> None:
    """This is memberlist's table for 3 confirmations and a longest time of twice the shortest."""
    settings = attrs.evolve(
        LAN, confirmations=3, suspicion_max_multiplier=2.0, suspicion_multiplier=0.5
    )
    running = suspicion.start_suspicion(settings, 0.0, members, "a")
    for i in range(confirmed):
        running.confirm(f"b{i}")
    assert running.ends_at == pytest.approx(seconds, abs=0.001)


def test_each_other_member_confirms_a_suspicion_at_most_once() -> None:
    """The accuser cannot confirm it. Neither can anybody after the last confirmation that is
    needed."""
    running = Suspicion(0.0, 2.0, 30.0, 2, "a")
    assert [running.confirm(x) for x in ("a", "b", "b", "c", "d")] == [
        False,
        True,
        False,
        True,
        False,
    ]
    assert running.ends_at == 2.0


def test_a_late_confirmation_ends_a_suspicion_immediately() -> None:
    """The shortened time may be over already."""
    running = Suspicion(0.0, 2.0, 30.0, 1, "a")
    running.confirm("b")
    timers = TimerHeap()
    timers.set(("suspicion", "x"), running.ends_at)
    assert timers.pop_due(20.0) == ("suspicion", "x")


def test_suspicions_last_longer_in_larger_clusters() -> None:
    """The shortest time is multiplier * max(1, log10 n) * interval. The longest is six times that,
    or the same without Lifeguard."""
    settings = attrs.evolve(LAN, suspicion_multiplier=4.0)
    lows = [round(suspicion.timeout_bounds(settings, n)[0], 1) for n in (1, 5, 10, 15, 100, 1000)]
    assert lows == [4.0, 4.0, 4.0, 4.7, 8.0, 12.0]
    assert suspicion.timeout_bounds(settings, 10) == (4.0, 24.0)
    assert suspicion.timeout_bounds(attrs.evolve(settings, lifeguard=False), 10) == (4.0, 4.0)
    assert suspicion.required_confirmations(attrs.evolve(settings, lifeguard=False), 100) == 0


def test_a_pause_of_the_process_does_not_count_for_a_suspicion() -> None:
    running = Suspicion(0.0, 2.0, 2.0, 0, "a")
    running.postpone(5.0)
    assert running.ends_at == 7.0


def test_a_refused_connection_shortens_only_the_shortest_time() -> None:
    """So a refusal alone does not end a suspicion sooner. A second refusal has no effect."""
    running = Suspicion(0.0, 2.0, 12.0, 1, "a")
    running.mark_refused(0.5)
    running.mark_refused(0.5)
    assert running.ends_at == 12.0
    running.confirm("b")
    assert running.ends_at == 1.0


def test_the_health_score_stays_between_0_and_7() -> None:
    """Times are multiplied by the score plus 1."""
    health = LocalHealthScore(8)
    seen = []
    for delta in (0, -1, -10, 1, 10, -1, 1, 1, -20):
        health.change_by(delta)
        seen.append((health.score, health.scale(1.0)))
    assert seen == [(s, s + 1.0) for s in (0, 0, 0, 1, 7, 6, 7, 7, 0)]


def test_the_health_score_can_be_switched_off() -> None:
    health = LocalHealthScore(1)
    health.change_by(5)
    assert health.scale(2.0) == 2.0


@pytest.mark.parametrize(("members", "limit"), [(1, 4), (9, 4), (10, 8), (99, 8), (100, 12)])
def test_updates_are_sent_more_often_in_larger_clusters(members: int, limit: int) -> None:
    """The limit is multiplier * ceil(log10(n + 1))."""
    assert retransmit_limit(4, members) == limit


@pytest.mark.parametrize(
    ("members", "factor"), [(1, 1), (2, 1), (32, 1), (33, 2), (64, 2), (65, 3), (128, 3), (129, 4)]
)
def test_full_exchanges_are_less_frequent_in_larger_clusters(members: int, factor: int) -> None:
    """Above 32 members, the factor grows by 1 with each doubling."""
    assert exchange_interval_scale(members) == factor


@pytest.mark.parametrize(
    "wrong",
    [
        {"probe_timeout": 0.7},
        {"probe_timeout": 0.0},
        {"probe_deadline": 1.5},
        {"nack_share": 1.0},
        {"indirect_probes": -1},
        {"suspicion_multiplier": 0.0},
        {"suspicion_max_multiplier": 0.5},
        {"confirmations": -1},
        {"awareness_max": 0},
        {"refused_share": 0.0},
        {"refused_share": 1.5},
        {"gossip_interval": 0.0},
        {"gossip_fanout": 0},
        {"retransmit_multiplier": 0},
        {"exchange_interval": 0.0},
        {"seed_interval": 0.0},
        {"tombstone_max": 0},
    ],
)
def test_impossible_settings_are_rejected(wrong: dict[str, Any]) -> None:
    """For example, a probe timeout as long as the interval leaves no time for helpers
    (memberlist#149, memberlist#175)."""
    with pytest.raises(ValueError, match="gossip settings"):
        attrs.evolve(LAN, **wrong)


def test_the_profiles_are_consistent() -> None:
    """For example, a nack is sent well before the deadline of the probe."""
    assert list(PROFILES.values()) == [LAN, WAN, LOCAL]
    assert LOCAL.probe_interval < LAN.probe_interval < WAN.probe_interval
    for profile in PROFILES.values():
        helping = profile.probe_deadline - profile.probe_timeout
        assert profile.nack_share * helping <= 0.8 * helping
        assert profile.probe_deadline <= profile.probe_interval


def test_every_setting_is_documented() -> None:
    import ast
    import inspect

    tree = ast.parse(inspect.getsource(GossipSettings))
    (declared,) = tree.body
    assert isinstance(declared, ast.ClassDef)
    body = declared.body
    for here, after in zip(body, [*body[1:], None], strict=True):
        if isinstance(here, ast.AnnAssign):
            assert isinstance(after, ast.Expr), ast.unparse(here)


class TestTimers:
    """The queue of timers."""

    def test_each_key_has_one_timer(self) -> None:
        """A new time replaces the old one. `set_earlier` only does this if the new time is
        earlier."""
        timers = TimerHeap()
        timers.set(("a", ""), 5.0)
        timers.set(("a", ""), 3.0)
        timers.set_earlier(("a", ""), 4.0)
        assert timers.next_at == 3.0
        timers.set_earlier(("a", ""), 2.0)
        assert timers.pop_due(1.9) is None
        assert timers.pop_due(2.0) == ("a", "")
        assert timers.pop_due(9.0) is None
        timers.set(("b", ""), 1.0)
        timers.cancel(("b", ""))
        assert (timers.next_at, timers.due_at(("b", ""))) == (NEVER, NEVER)

    def test_postponed_timers_keep_their_order(self) -> None:
        """Timers for the same time are due in the order in which they were set."""
        timers = TimerHeap()
        for name in "cab":
            timers.set((name, ""), 1.0)
        timers.set(("first", ""), 0.5)
        timers.postpone_all(10.0)
        popped = [timers.pop_due(20.0) for _ in range(4)]
        assert [key[0] for key in popped if key] == ["first", "c", "a", "b"]
        timers.set(("z", ""), 1.0)
        timers.clear()
        assert timers.next_at == NEVER

    @given(st.lists(st.tuples(st.integers(0, 5), st.floats(0, 100))))
    def test_the_queue_agrees_with_a_plain_dict(self, sets: list[tuple[int, float]]) -> None:
        timers, plain = TimerHeap(), dict[tuple[str, str], float]()
        for number, at in sets:
            timers.set((str(number), ""), at)
            plain[(str(number), "")] = at
            assert timers.next_at == min(plain.values())
        last = 0.0
        while plain:
            key = timers.pop_due(1e9)
            assert key is not None
            assert plain[key] >= last
            last = plain.pop(key)
        assert timers.pop_due(1e9) is None
