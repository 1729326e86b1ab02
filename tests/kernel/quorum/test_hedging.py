"""The hedging delay follows the cluster's latency, but not that of one bad node."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock, deferLater

from dynamo.kernel.quorum import hedging
from dynamo.kernel.quorum.hedging import JITTER_S, overdue_after_s
from dynamo.kernel.quorum.latency import HALF_LIFE_S, LOOKUP_COST, PeerLatency
from dynamo.kernel.quorum.scatter_gather import POSTPONEMENT_MIN_S, HedgedRequest
from sim.world.schedule import VirtualTimeScheduler

FAST_S = 0.001
FROZEN_S = 1e6


class Replicas:
    def __init__(self):
        self.clock = VirtualTimeScheduler()
        self.latencies = {"a": PeerLatency(), "b": PeerLatency()}
        self.timer = hedging.HedgeTimer(self.clock, JITTER_S, self)
        self.hedges = 0

    def fastest_s(self, names, cost):
        return min(self.latencies[name].recent_peak_s(self.clock.now, cost) for name in names)

    def send(self, name, seconds):
        request = (self.clock.now, LOOKUP_COST)
        responded_at = self.clock.now + seconds
        add_response = self.latencies[name].add_response
        return deferLater(self.clock, seconds, add_response, request, responded_at)

    def write(self, seconds):
        """Let both replicas respond to a request that goes to all of them."""
        self.send("a", seconds)
        self.clock.wait(self.send("b", seconds))

    def read(self, first_s, second_s, timeout_s=10):
        """Return the latency of a read from two replicas with these response times."""

        def ask(name):
            self.hedges += name == "b"
            return self.send(name, first_s if name == "a" else second_s)

        began = self.clock.now
        self.clock.wait(HedgedRequest(ask, "ab", 1, self.timer).start(timeout_s))
        return self.clock.now - began


@pytest.mark.parametrize("usual_s", [0.2, 0.5, 1.5])
def test_hedging_stops_if_all_replicas_are_slow(usual_s):
    replicas = Replicas()
    for _ in range(50):
        replicas.write(usual_s)
        replicas.read(usual_s, usual_s)
    assert replicas.hedges == 0
    assert replicas.read(FROZEN_S, usual_s) <= overdue_after_s(usual_s) + usual_s


@pytest.mark.parametrize("slow_s", [0.2, 1.0, FROZEN_S])
def test_one_bad_replica_never_costs_more_than_the_minimum_delay(slow_s):
    replicas = Replicas()
    for _ in range(100):
        assert replicas.read(slow_s, FAST_S) == pytest.approx(JITTER_S + FAST_S)


def test_a_replica_that_gets_ever_slower_does_not_raise_the_delay():
    replicas = Replicas()
    latencies = [replicas.read(0.005 * 1.01**number, FAST_S) for number in range(600)]
    assert max(latencies) == pytest.approx(JITTER_S + FAST_S)


def test_the_delay_falls_again_when_one_replica_recovers():
    replicas = Replicas()
    for _ in range(4):
        replicas.read(1, 1)
    latencies = [replicas.read(1, FAST_S) for _ in range(5)]
    assert latencies[-1] == pytest.approx(JITTER_S + FAST_S)


def test_a_slow_alternative_does_not_delay_the_hedge_against_a_fast_replica():
    replicas = Replicas()
    replicas.clock.wait(replicas.send("b", 1))
    assert replicas.read(FROZEN_S, 1) == pytest.approx(JITTER_S + 1)


def test_a_process_that_was_paused_reads_its_responses_before_it_hedges():
    clock = Clock()
    timer = hedging.HedgeTimer(clock, JITTER_S, Replicas())
    request = HedgedRequest(lambda name: Deferred(), "ab", 1, timer)
    request.start(10)
    clock.advance(0.7)
    assert request.pending == {"a"}
    clock.advance(10 * POSTPONEMENT_MIN_S)
    assert request.pending == {"a", "b"}


def test_the_load_delays_hedges_before_there_are_samples():
    load = SimpleNamespace(silence_grace_s=lambda: 1.0)
    assert (
        hedging.HedgeTimer(VirtualTimeScheduler(), JITTER_S, Replicas(), load=load).delay_s("a")
        == 1.0
    )


def test_a_hedge_leaves_half_of_the_timeout():
    replicas = Replicas()
    replicas.write(2)
    assert replicas.read(FROZEN_S, FAST_S, timeout_s=1) == pytest.approx(0.5 + FAST_S)


def test_useless_hedges_have_a_budget_that_responses_refill():
    replicas = Replicas()
    for _ in range(100):
        replicas.read(2 * JITTER_S, 2 * JITTER_S)
        # With so few requests, there is no latency estimate.
        replicas.clock.run_until(replicas.clock.now + 20 * HALF_LIFE_S)
    assert hedging.BUDGET_MAX < replicas.hedges <= hedging.BUDGET_MAX + 6
    for _ in range(21):
        replicas.read(FAST_S, FAST_S)
    assert replicas.timer.delay_s("a") == pytest.approx(overdue_after_s(FAST_S))


def test_a_distant_peer_does_not_seem_near_after_a_short_pause():
    near, far = PeerLatency(), PeerLatency()
    far.add_response((-0.2, LOOKUP_COST), 0)
    for now in range(1, 31):
        near.add_response((now - 0.04, LOOKUP_COST), now)
        assert far.expected_s(now) > overdue_after_s(near.expected_s(now))
    assert far.expected_s(300) < near.round_trip.seconds, "it is eventually tried again"
