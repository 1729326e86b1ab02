"""Problems that users of similar systems reported, tried out on a virtual network.

A reference such as serf#283 is an issue of that project on GitHub.
"""

import statistics
from functools import partial
from typing import Any

import pytest

from dynamo.kernel.gossip.swim.settings import LAN, LOCAL, GossipSettings
from tests.support.swim_network import SwimNetwork

pytestmark = pytest.mark.long


def test_nobody_is_suspected_if_udp_is_blocked_between_two_members() -> None:
    """TCP still works between them (serf#216, serf#283)."""
    net = SwimNetwork(1)
    net.cluster(9)
    net.cut = lambda a, b: {a, b} == {"n2", "n3"}
    net.cut_streams = lambda a, b: False
    net.run(300)
    assert net.events("suspected") == []
    assert all(s.event in ("joined", "changed") for s in net.seen)


def test_a_node_whose_udp_is_blocked_stays_a_member() -> None:
    """The others reach it over TCP, and it still learns of new members. Each peer reports the
    blocked port once (memberlist#37)."""
    net = SwimNetwork(2)
    net.cluster(9)
    net.cut = lambda a, b: "n2" in (a, b)
    net.cut_streams = lambda a, b: False
    net.run(120)
    assert net.events("failed") == []
    assert net.events("suspected") == []
    blocked = [(who, n.name) for _, who, n in net.notices if n.code == "udp_blocked"]
    assert len(blocked) == len(set(blocked)) == 16
    net.add("new", ["n0:7000"])
    net.run(40)
    assert net.agreed()


@pytest.mark.slow
@pytest.mark.parametrize(("count", "pause", "run"), [(3, 2.0, 0.25), (1, 1.5, 0.064)])
def test_slow_members_cause_no_failures(count: int, pause: float, run: float) -> None:
    """Some of 15 members stop for up to 2 s again and again. They must not be held dead, and no
    healthy member is suspected. Serf counts 14 failures in the first case (consul#1212,
    consul#5567, consul#5928)."""
    net = SwimNetwork(3)
    names = net.cluster(15)
    start = net.now
    while net.now < start + 60:
        for name in names[:count]:
            net.pause(name, pause)
        net.run(pause + run)
    net.run(10)
    healthy = set(names[count:])
    assert net.events("failed") == []
    assert [s for s in net.events("suspected") if s.name in healthy] == []
    assert net.agreed()


@pytest.mark.slow
def test_only_paused_members_fail_after_long_pauses() -> None:
    """Serf counts 379 failures in this case."""
    net = SwimNetwork(4)
    names = net.cluster(16)
    for _ in range(8):
        for name in names[:4]:
            net.pause(name, 8.192)
        net.run(8.192 + 0.064)
    net.run(30)
    assert {s.name for s in net.events("failed")} <= set(names[:4])
    assert net.agreed()


def test_a_node_that_receives_nothing_cannot_make_others_fail() -> None:
    """The others refute its accusations. Then they find that this node is unreachable itself."""
    net = SwimNetwork(5)
    names = net.cluster(12)
    net.cut = lambda a, b: b == "n4"
    net.cut_streams = lambda a, b: "n4" in (a, b)
    net.run(60)
    others = [s for s in net.events("failed") if s.observer != "n4"]
    assert {s.name for s in others} == {"n4"}
    assert all(net.view("n1")[name] == "alive" for name in names if name != "n4")
    net.heal()
    net.run(30)
    assert net.agreed()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("size", "seconds"),
    [
        (1, 10.0),
        (4, 10.0),
        (5, 10.0),
        (1, 120.0),
        (5, 120.0),
        pytest.param(4, 7200.0, marks=pytest.mark.long),
    ],
)
def test_a_network_partition_heals_by_itself(size: int, seconds: float) -> None:
    """This takes about one reconnect interval, even after two hours (memberlist#222, serf#605,
    weaviate#10698)."""
    net = SwimNetwork(6, check=seconds < 1000)
    names = net.cluster(9)
    net.split(names[:size])
    net.run(seconds)
    assert net.all_say("n8", "dead") is False
    net.heal()
    start = net.now
    assert net.run_until(start + 60, net.agreed)
    assert net.now - start < LAN.reconnect_interval + 5


def test_a_partition_between_two_nodes_heals() -> None:
    """In such a small cluster, each node is alone during the partition (metallb#589)."""
    net = SwimNetwork(7)
    net.cluster(2)
    net.split(["n0"])
    net.run(600)
    assert net.view("n0")["n1"] == net.view("n1")["n0"] == "dead"
    net.heal()
    net.run(LAN.reconnect_interval + 1)
    assert net.agreed()


@pytest.mark.parametrize("blocked", ["streams", "datagrams"])
def test_a_partition_heals_over_udp_or_tcp_alone(blocked: str) -> None:
    """Nodes try both to reach dead members."""
    net = SwimNetwork(7)
    net.cluster(4)
    net.split(["n0", "n1"])
    net.run(60)
    net.heal()
    net.cut = lambda a, b: blocked == "datagrams"
    net.cut_streams = lambda a, b: blocked == "streams"
    net.run(3 * LAN.reconnect_interval)
    assert all(node.swim.me.incarnation > 1 for node in net.up)
    assert net.agreed()


def test_a_paused_node_accuses_nobody_when_it_wakes_up() -> None:
    """The others hold it dead in the meantime, and accept it again within seconds
    (CASSANDRA-9183)."""
    net = SwimNetwork(8)
    net.cluster(9)
    net.pause("n3", 60.0)
    net.run(60.5)
    assert [s for s in net.seen if s.observer == "n3" and s.event == "failed"] == []
    net.run(5)
    assert net.agreed()
    assert {s.name for s in net.events("failed")} == {"n3"}


def test_nobody_fails_if_all_members_were_paused() -> None:
    """This happens if a host of virtual machines is suspended."""
    net = SwimNetwork(9)
    names = net.cluster(9)
    for name in names:
        net.pause(name, 30.0)
    net.run(60)
    assert net.events("failed") == []


def test_a_node_that_was_partitioned_recovers_with_few_refutations() -> None:
    """All its connections fail together for longer than a suspicion lasts (dskit#1034)."""
    net = SwimNetwork(10)
    net.cluster(9)
    net.split(["n3"])
    net.run(12)
    net.heal()
    net.run(LAN.reconnect_interval + 5)
    assert net.agreed()
    assert net.nodes["n3"].swim.me.incarnation <= 3


def test_all_members_stay_if_ten_percent_of_packets_are_lost() -> None:
    """In the same experiment of the SWIM paper, only 12 of 17 members remained."""
    net = SwimNetwork(11, loss=0.1)
    net.cluster(17, settle=120)
    assert net.events("failed") == []
    net.run(30)
    assert all(len(view) == 17 for view in (net.view(f"n{i}") for i in range(17)))


def test_packet_loss_at_a_few_members_makes_no_other_member_fail() -> None:
    """This is a milder form of an experiment in the Rapid paper."""
    net = SwimNetwork(12)
    names = net.cluster(20)
    bad = set(names[:2])
    net.lossy = lambda a, b: 0.5 if a in bad or b in bad else 0.0
    net.run(120)
    assert {s.name for s in net.events("failed")} <= bad
    net.heal()
    net.run(40)
    assert net.agreed()


def test_one_way_loss_between_two_members_causes_no_failure() -> None:
    """Other members and TCP still reach the probed member."""
    net = SwimNetwork(13)
    net.cluster(9)
    net.cut = lambda a, b: (a, b) == ("n2", "n3")
    net.run(120)
    assert net.events("failed") == []


def test_duplicated_and_reordered_packets_change_nothing() -> None:
    """Half of the packets arrive twice, and all have random delays."""
    net = SwimNetwork(14, latency=(0.0, 0.1))
    net.duplicate = 0.5
    net.cluster(12, settle=120)
    assert net.events("failed") == []
    assert net.agreed()


def test_an_idle_member_causes_two_packets_a_second() -> None:
    """These are a ping and an ack, as in the SWIM paper. Together they have at most 200 bytes,
    with and without encryption."""
    for secrets in ((), ("s",)):
        net = SwimNetwork(15, secrets=secrets)
        net.cluster(15)
        net.reset_counts()
        net.run(60)
        assert sum(net.packets.values()) / 60 / 15 <= 2.01
        assert sum(net.bytes.values()) / 60 / 15 <= 200
        assert set(net.kinds) == {"ping", "ack"}


@pytest.mark.slow
@pytest.mark.parametrize(("settings", "median"), [(LAN, 4.0), (LOCAL, 1.5)])
def test_a_crash_is_soon_known_to_all_members(settings: GossipSettings, median: float) -> None:
    """The time is the median of five crashes in clusters of 15 processes."""
    taken = []
    for seed in range(5):
        net = SwimNetwork(100 + seed, settings)
        net.cluster(15, settle=8)
        start = net.now
        net.kill("n7")
        assert net.run_until(start + 30, partial(net.all_say, "n7", "dead"))
        taken.append(net.now - start)
        assert {s.name for s in net.events("failed")} == {"n7"}
    assert statistics.median(taken) <= median


def test_a_crash_of_a_whole_host_is_noticed_too() -> None:
    """No port refuses connections then, because packets just vanish."""
    net = SwimNetwork(16)
    net.cluster(15)
    net.cut = lambda a, b: "n7" in (a, b)
    start = net.now
    assert net.run_until(
        start + 10, lambda: all(net.view(f"n{i}")["n7"] == "dead" for i in range(15) if i != 7)
    )


def test_dead_members_get_gossip_only_for_a_while() -> None:
    """Memberlist does the same."""
    net = SwimNetwork(17)
    net.cluster(4)
    net.kill("n3")
    net.run(10 + LAN.gossip_to_dead)
    heard: list[str] = []
    send = net.send_datagram

    def spy(node: Any, effect: Any) -> None:
        if effect.address == "n3:7000":
            heard.append(type(effect.message).__name__)
        send(node, effect)

    net.send_datagram = spy  # type: ignore[method-assign]
    net.call(net.nodes["n0"], lambda swim: swim.update_description(net.now, weight=2.0))
    net.run(30)
    assert "Gossip" not in heard
    assert "Ping" in heard


def test_two_runs_with_the_same_seed_are_identical() -> None:
    """The protocol has neither a clock nor any randomness of its own."""
    stories = []
    for _ in range(2):
        net = SwimNetwork(18, loss=0.1)
        net.cluster(12)
        net.kill("n4")
        net.run(20)
        stories.append((net.seen, net.bytes, net.packets))
    assert stories[0] == stories[1]
