"""Replicas are ordered by health, then by latency, and between similar ones by zone."""

from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from dynamo.kernel.coordinator.replica_selector import ReplicaSelector
from dynamo.kernel.quorum.latency import DISK_COST, LOOKUP_COST, PeerLatency
from dynamo.kernel.ring.ring import Ring, RingMember

ZONES = {"down": "a", "far": "b", "near": "a", "me": "a"}
NEAR_FIRST = ["me", "near", "far", "down"]
FAR_FIRST = ["me", "far", "near", "down"]


class View:
    name = "me"
    ring = Ring([RingMember(name, zone) for name, zone in ZONES.items()], 4, 3)

    def __init__(self):
        self.clock = Clock()
        self.latencies = {name: PeerLatency() for name in ZONES}
        self.selector = ReplicaSelector(self, self.clock)
        self.respond("near", 0.001)
        self.respond("far", 0.001)

    def is_healthy(self, name):
        return name != "down"

    def replica(self, name):
        return SimpleNamespace(latency=self.latencies[name], is_batching=name == "far")

    def respond(self, name, seconds, cost=LOOKUP_COST):
        now = self.clock.seconds()
        for _ in range(10):
            self.latencies[name].add_response((now - seconds, cost), now)


@pytest.mark.parametrize(
    ("near_s", "cost", "far_s", "order"),
    [
        (0.015, LOOKUP_COST, 0.001, NEAR_FIRST),
        (0.05, LOOKUP_COST, 0.001, FAR_FIRST),
        (0.05, DISK_COST, 0.001, NEAR_FIRST),
        (0.2, DISK_COST, 0.001, FAR_FIRST),
        (0.5, LOOKUP_COST, 0.3, NEAR_FIRST),
    ],
)
def test_the_own_zone_comes_first_unless_it_is_much_slower(near_s, cost, far_s, order):
    view = View()
    view.respond("near", near_s, cost)
    view.respond("far", far_s)
    assert view.selector.rank(ZONES) == order
    assert view.selector.find_slow_host(ZONES) == (("near",) if order == FAR_FIRST else ())


def test_a_stall_counts_before_it_ends_and_is_forgotten_only_with_time():
    view = View()
    view.latencies["near"].pending.append((0, LOOKUP_COST))
    view.clock.advance(0.03)
    assert view.selector.rank(ZONES) == FAR_FIRST
    view.latencies["near"].pending.clear()
    view.respond("near", 60)
    view.respond("near", 0.001)
    assert view.selector.rank(ZONES) == FAR_FIRST
    view.clock.advance(15)
    assert view.selector.rank(ZONES) == NEAR_FIRST


def test_a_peer_that_has_just_stalled_comes_after_one_that_was_slow_earlier():
    view = View()
    view.ring = Ring([RingMember(name, "a") for name in ZONES], 4, 3)
    view.respond("near", 0.2)
    view.latencies["far"].pending.append((0, LOOKUP_COST))
    assert view.selector.rank(ZONES) == FAR_FIRST
    view.clock.advance(0.15)
    assert view.selector.rank(ZONES) == NEAR_FIRST
