"""Gossip among hosts that have several members."""

import pytest

from dynamo.kernel.gossip.swim import suspicion
from dynamo.kernel.gossip.swim.settings import LAN
from dynamo.kernel.hosts import host_of, members_by_host
from tests.support.swim_network import SwimNetwork


def test_a_host_confirms_a_suspicion_once_and_never_its_own() -> None:
    running = suspicion.start_suspicion(LAN, 0.0, 9, "a/2")
    assert [running.confirm(name) for name in ("a", "b/3", "b", "c")] == [False, True, False, True]


def test_helpers_run_on_third_hosts_if_there_are_any() -> None:
    for hosts, wanted in ((3, "n2"), (2, "n0")):
        net = SwimNetwork(1)
        net.grow_hosts(hosts, 4)
        helpers = net.nodes["n0"].swim.prober.choose_relays("n1/2")
        assert [host_of(entry.member.name) for entry in helpers] == [wanted] * 3


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.long
def test_one_unresponsive_process_reveals_its_dead_host(seed: int) -> None:
    net = SwimNetwork(seed)
    own = members_by_host(net.grow_hosts(5, 6))["n4"]
    net.seconds_until_dead(own)
    suspected = [net.events("suspected", name)[0].at for name in own]
    assert max(suspected) < min(suspected) + LAN.probe_deadline
    shortest, _ = suspicion.timeout_bounds(LAN, 5)
    assert net.now < max(suspected) + shortest + LAN.probe_interval


@pytest.mark.long
def test_idle_process_costs_less_than_a_standalone_node() -> None:
    def sent(processes: int) -> int:
        net = SwimNetwork(1)
        net.grow_hosts(3, processes)
        net.run(30)
        net.reset_counts()
        net.run(260)
        return net.bytes.total() + 2 * net.streams.total()

    assert sent(4) < 4 * sent(1)
