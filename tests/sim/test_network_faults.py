"""Tests of the simulator's network faults: their effect, their targets and their end."""

import pytest

from sim.world.network import TCP_TIMEOUT_S
from tests.support.random_seeds import self_test
from tests.support.sim_probe import Bench

pytestmark = [pytest.mark.long, self_test]


def test_loss_drops_its_share_of_datagrams_only_between_its_targets() -> None:
    bench = Bench()
    bench.inject("loss", "n1", "n2", seconds=30.0, amount=0.5)
    passed = bench.tell("n1", "n2", times=200, within=0.01)
    assert 60 < passed < 140
    assert bench.tell("n1", "n3", times=50, within=0.01) == 50
    bench.world.run_for(30.0)
    assert bench.tell("n1", "n2", times=50, within=0.01) == 50


def test_loss_with_one_target_affects_all_links_of_that_node() -> None:
    bench = Bench()
    bench.inject("loss", "n1", amount=1.0)
    assert bench.hears("n1", "n2") == (False, False)
    assert bench.hears("n3", "n1") == (False, False)
    assert bench.hears("n2", "n3") == (True, True)


def test_two_overlapping_losses_combine_and_end_separately() -> None:
    bench = Bench()
    bench.inject("loss", "n1", "n2", seconds=5.0, amount=1.0)
    bench.inject("loss", "n1", "n2", seconds=60.0, amount=0.5)
    assert bench.tell("n1", "n2", times=20, within=0.01) == 0
    bench.world.run_for(6.0)
    assert 60 < bench.tell("n1", "n2", times=200, within=0.01) < 140


def test_duplication_delivers_datagrams_twice() -> None:
    bench = Bench()
    bench.inject("doubling", "n1", "n2", amount=1.0)
    assert bench.tell("n1", "n2", times=10, within=0.1) == 20


def test_latency_reorders_datagrams_but_not_streams() -> None:
    bench = Bench()
    near, far = bench.connect("n1", "n2")
    bench.inject("latency", "n1", "n2", seconds=60.0, amount=1.0)
    began = bench.world.schedule.now
    bench.tell("n1", "n2", times=30, within=0.02)
    for number in range(50):
        near.transport.write(b"%03d" % number)
        bench.world.run_for(0.01)
    bench.world.run_for(5.0)
    heard = bench.ears["n2"].heard
    assert heard[0][0] - began >= 1.0
    numbers = [int(data) for _, data in heard]
    assert sorted(numbers) == list(range(30))
    assert numbers != sorted(numbers)
    assert far.times[0] - began >= 1.0
    assert far.got == b"".join(b"%03d" % number for number in range(50))


def test_low_bandwidth_delays_only_large_data() -> None:
    bench = Bench()
    near, far = bench.connect("n1", "n2")
    bench.inject("bandwidth", "n1", "n2", seconds=60.0, amount=50e3)
    near.transport.write(b"x" * 10)
    bench.world.run_for(0.1)
    assert len(far.got) == 10
    near.transport.write(b"x" * 100_000)
    bench.world.run_for(1.5)
    assert len(far.got) == 10
    bench.world.run_for(1.0)
    assert len(far.got) == 100_010


def test_a_stream_stall_delays_streams_but_not_datagrams() -> None:
    bench = Bench()
    near, far = bench.connect("n1", "n2")
    bench.inject("stream_stall", "n1", "n2", seconds=8.0)
    near.transport.write(b"late")
    assert bench.hears("n1", "n2") == (True, True)
    assert far.got == b""
    bench.world.run_for(8.0)
    assert far.got == b"late"
    assert (near.ended, far.ended) == ("", "")


def test_a_reset_ends_only_the_connections_between_its_targets() -> None:
    bench = Bench()
    near, far = bench.connect("n1", "n2")
    other, _ = bench.connect("n1", "n3")
    bench.inject("reset", "n1", "n2", seconds=0.0)
    bench.world.run_for(0.1)
    assert (near.ended, far.ended) == ("ConnectionLost", "ConnectionLost")
    assert other.ended == ""


def test_a_half_open_connection_ends_when_the_remaining_side_sends_data() -> None:
    bench = Bench()
    near, far = bench.connect("n1", "n2")
    bench.inject("half_open", "n1", "n2", seconds=0.0)
    bench.world.run_for(30.0)
    assert (near.ended, far.ended) == ("ConnectionLost", "")
    far.transport.write(b"anyone?")
    bench.world.run_for(1.0)
    assert far.ended == "ConnectionLost"
    assert near.got == b""


def test_partition_separates_two_groups_in_both_directions() -> None:
    bench = Bench(4)
    bench.inject("partition", "n1", "n2", seconds=10.0)
    assert bench.hears("n1", "n2") == (True, True)
    assert bench.hears("n3", "n4") == (True, True)
    assert bench.hears("n1", "n3") == (False, False)
    bench.world.run_for(10.0)
    assert bench.hears("n1", "n3") == (True, True)


def test_a_one_way_partition_lets_messages_pass_in_one_direction() -> None:
    bench = Bench()
    bench.inject("one_way", "n1")
    assert bench.hears("n1", "n2") == (False, True)
    assert bench.hears("n3", "n1") == (True, False)
    assert bench.hears("n2", "n3") == (True, True)


def test_a_bridge_reaches_both_groups_of_a_partition() -> None:
    bench = Bench(5)
    bench.inject("bridge", "n3", "n1", "n2", seconds=20.0)
    assert bench.hears("n3", "n1") == (True, True)
    assert bench.hears("n3", "n5") == (True, True)
    assert bench.hears("n1", "n4") == (False, False)
    assert bench.hears("n2", "n5") == (False, False)
    assert bench.hears("n1", "n2") == (True, True)


def test_a_client_can_be_partitioned_from_one_node() -> None:
    bench = Bench(clients=2)
    bench.inject("client_cut", "n1", amount=0.9)
    assert bench.hears("c2", "n1") == (False, False)
    assert bench.hears("c2", "n2") == (True, True)
    assert bench.hears("c1", "n1") == (True, True)
    bench.world.run_for(10.0)
    assert bench.hears("c2", "n1") == (True, True)


def test_overlapping_partitions_end_separately() -> None:
    bench = Bench()
    near, far = bench.connect("n1", "n2")
    bench.inject("partition", "n1", seconds=5.0)
    bench.inject("one_way", "n1", seconds=15.0)
    near.transport.write(b"late")
    bench.world.run_for(6.0)
    assert bench.hears("n1", "n2") == (False, True)
    assert far.got == b""
    bench.world.run_for(10.0)
    assert bench.hears("n1", "n2") == (True, True)
    assert far.got == b"late"


def test_connection_across_a_partition_eventually_times_out() -> None:
    bench = Bench(nodes=False)
    near, far = bench.connect("n1", "n2")
    bench.world.network.path(bench.ip("n1"), bench.ip("n2")).cut = True
    near.transport.write(b"nobody will hear this")
    bench.world.run_for(TCP_TIMEOUT_S - 10.0)
    assert near.ended == ""
    bench.world.run_for(20.0)
    assert near.ended == "ConnectionLost"
    bench.world.run_for(60.0)
    assert far.got == b""


def test_a_fault_between_nodes_that_are_down_is_skipped() -> None:
    bench = Bench()
    bench.world.kill("n1")
    bench.world.kill("n2")
    bench.inject("reset", "n1", "n2", seconds=0.0)
    bench.inject("loss", "n1", "n2", amount=0.5)
    assert not bench.faults.injected_counts
    assert bench.world.calm_since is not None


def test_packets_that_are_held_back_arrive_after_the_fault() -> None:
    bench = Bench()
    near, far = bench.connect("n1", "n2")
    bench.inject("hold", "n1", "n2", seconds=8.0)
    near.transport.write(b"late")
    assert bench.hears("n1", "n2") == (False, False)
    assert bench.hears("n1", "n3") == (True, True)
    assert far.got == b""
    bench.world.run_for(6.0)
    assert far.got == b"late"
    assert [len(bench.ears[name].heard) for name in ("n1", "n2")] == [2, 1]
    assert (near.ended, far.ended) == ("", "")


def test_packets_that_two_faults_hold_back_arrive_after_both() -> None:
    bench = Bench()
    near, far = bench.connect("n1", "n2")
    bench.inject("hold", "n1", "n2", seconds=4.0)
    bench.inject("partition", "n1", seconds=8.0)
    near.transport.write(b"late")
    bench.world.run_for(6.0)
    assert far.got == b""
    bench.world.run_for(3.0)
    assert far.got == b"late"


@pytest.mark.parametrize(("kind", "closed"), [("port_closed", "n1"), ("calls_blocked", "n2")])
def test_a_firewall_blocks_only_the_connections_in_one_direction(kind: str, closed: str) -> None:
    bench = Bench()
    inward, at_n1 = bench.connect("n2", "n1")
    outward, at_n2 = bench.connect("n1", "n2")
    bench.inject(kind, closed, seconds=5.0)
    inward.transport.write(b"in")
    outward.transport.write(b"out")
    at_n2.transport.write(b"answer")
    assert bench.hears("n1", "n2") == (True, True)
    assert (at_n1.got, at_n2.got, outward.got) == (b"", b"out", b"answer")
    bench.world.run_for(4.0)
    assert at_n1.got == b"in"


def test_a_closed_udp_port_loses_only_the_datagrams_to_it() -> None:
    bench = Bench()
    bench.inject("udp_closed", "n1")
    assert bench.hears("n1", "n2") == (True, False)
