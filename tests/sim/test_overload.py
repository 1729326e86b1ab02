"""A simulated cluster whose nodes pay CPU time for each message."""

from collections import Counter, defaultdict

import pytest

from dynamo.kernel.quorum.hedging import WRITE_HEDGE_DELAY_S
from dynamo.runtime.pause_detector import PAUSE_S
from sim.clients.http_client import HttpClient, request_bytes
from sim.shell import Cluster
from sim.world.reactor import Reactor

pytestmark = pytest.mark.long

SIZE = 6
MESSAGE_COST_S = 0.01
TIMEOUT = 0


def offer_writes(cluster, rate, seconds):
    """Send writes at a fixed rate. Return the latency of each, and the CPU time per write."""
    world = cluster.world
    client = HttpClient(Reactor(world.client_machine("load", len(world.network.machines))))
    statuses = Counter()
    latencies = []

    async def write(number):
        began = cluster.time
        request = request_bytes(b"PUT", b"/v1/buckets/b/objects/%f" % began, [], b"x")
        response = await client.send(
            world.address(world.names[number % SIZE]), request, timeout_s=30
        )
        statuses[response.status // 100] += 1
        latencies.append(cluster.time - began)

    def cpu_s():
        return sum(host.machine.cpu_s for host in world.hosts.values())

    before = cpu_s()
    total = round(rate * seconds)
    for number in range(total):
        world.schedule.spawn(write(number))
        cluster.run(1 / rate)
    world.schedule.run_while(lambda: len(latencies) < total, world.schedule.now + 30)
    assert statuses == {2: total}
    return latencies, (cpu_s() - before) / total


def test_saturated_nodes_do_no_extra_work_and_suspect_nobody():
    cluster = Cluster(SIZE)
    cluster.run(20)
    cluster.set_message_cost(MESSAGE_COST_S)
    views = [cluster.world.node(name).view for name in cluster.world.names]
    revisions = [view.revision for view in views]
    normal, normal_cpu_s = offer_writes(cluster, 15, 3)
    saturated, saturated_cpu_s = offer_writes(cluster, 120, 6)
    assert max(saturated) > 4 * max(normal)
    assert saturated_cpu_s < normal_cpu_s
    assert [view.revision for view in views] == revisions
    cluster.run(5)
    assert max(offer_writes(cluster, 15, 3)[0]) < 2 * max(normal)


@pytest.mark.parametrize("ending", ["close", "reset"])
def test_an_overload_ends_in_refusals_that_have_no_effect(ending):
    cluster = Cluster(SIZE)
    cluster.run(20)
    cluster.set_message_cost(MESSAGE_COST_S)
    world = cluster.world
    client = HttpClient(Reactor(world.client_machine("load", len(world.network.machines))))
    keys_by_status = defaultdict(set)

    async def write(key):
        request = request_bytes(b"PUT", f"/v1/buckets/b/objects/{key}".encode(), [], b"x")
        response = await client.send(world.address("n1"), request, timeout_s=5, ending=ending)
        keys_by_status[response.status].add(key)

    for number in range(600):
        world.schedule.spawn(write(f"k{number}"))
        cluster.run(1 / 30)
    cluster.run(10)
    offer_writes(cluster, 6, 3)
    assert keys_by_status.keys() == {TIMEOUT, 200, 503}
    assert len(keys_by_status[503]) > len(keys_by_status[TIMEOUT])
    cluster.set_message_cost(0)
    for status, bodies in ((200, [b"x"]), (503, [])):
        for key in sorted(keys_by_status[status]):
            assert cluster.get(key, at="n2", r=3).siblings == bodies


@pytest.mark.parametrize("is_busy", [False, True])
def test_a_slow_handshake_is_no_failure_if_the_whole_cluster_is_busy(is_busy):
    cluster = Cluster(3, gossip={"probe_interval": 1000})
    cluster.run(10)
    view = cluster.world.node("n1").view
    view.silence_grace_s = lambda: 3.0 * is_busy
    cluster.pause("n2")
    view.poll_member("n2")
    cluster.run(1.1)
    assert view.is_healthy("n2") == is_busy
    cluster.run(2)
    assert not view.is_healthy("n2")


def test_nodes_that_catch_up_after_a_pause_do_not_wait_for_each_other():
    cluster = Cluster(SIZE)
    cluster.run(20)
    for name in cluster.world.names:
        cluster.pause(name)
    cluster.run(PAUSE_S + 0.05)
    for name in cluster.world.names:
        cluster.resume(name)
    latencies, _ = offer_writes(cluster, 10_000, 0.02)
    assert max(latencies) < WRITE_HEDGE_DELAY_S


def test_a_completed_handshake_leaves_no_timer():
    cluster = Cluster(2)
    cluster.run(10)
    reactor = cluster.world.hosts["n1"].reactor
    before = len(cluster.world.schedule.pending_names(reactor))
    for _ in range(20):
        cluster.world.node("n1").view.poll_member("n2")
        cluster.run(0.02)
    assert len(cluster.world.schedule.pending_names(reactor)) < before + 10


def test_messages_are_free_by_default():
    cluster = Cluster(1)
    cluster.put("key", "body")
    assert cluster.world.hosts["n1"].machine.cpu_s == 0
    with pytest.raises(ValueError, match="0 or more seconds"):
        cluster.set_message_cost(-1)
