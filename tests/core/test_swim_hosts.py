"""Gossip among hosts that have several members."""

from __future__ import annotations

from statistics import median

from dynamo.core.ring.hosts import by_host, host_of
from dynamo.core.swim import suspicion
from dynamo.core.swim.settings import LAN
from tests.support.swim_network import SwimNetwork


def test_a_host_confirms_a_suspicion_once_and_never_its_own() -> None:
    running = suspicion.suspect(LAN, 0.0, 9, "a/2")
    assert [running.confirm(name) for name in ("a", "b/3", "b", "c")] == [False, True, False, True]


def test_helpers_run_on_third_hosts_if_there_are_any() -> None:
    for hosts, wanted in ((3, "n2"), (2, "n0")):
        net = SwimNetwork(1)
        net.grow_hosts(hosts, 4)
        helpers = net.nodes["n0"].swim._prober._choose_helpers("n1/2")
        assert [host_of(entry.member.name) for entry in helpers] == [wanted] * 3


def test_a_dead_host_is_noticed_about_as_soon_as_a_single_node() -> None:
    def seconds(processes: int) -> float:
        nets = [SwimNetwork(seed, check=False) for seed in range(6)]
        return median(n.seconds_until_dead(by_host(n.grow_hosts(5, processes))["n4"]) for n in nets)

    assert seconds(6) < seconds(1) + 1.5 * LAN.probe_interval


def test_at_rest_a_process_costs_less_than_a_single_node() -> None:
    def sent(processes: int) -> int:
        net = SwimNetwork(1)
        net.grow_hosts(3, processes)
        net.run(30)
        net.reset_counts()
        net.run(260)
        return net.bytes.total() + 2 * net.streams.total()

    assert sent(4) < 4 * sent(1)
