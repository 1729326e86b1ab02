"""Tests that a simulated cluster names a slow node as what it is, and a healthy one never."""

import pytest

from dynamo.kernel.storage.disk.sync_latency import SyncLatencyTracker
from dynamo.ops.problems.rules.speed_rules import SLOWNESS_CODES
from sim.shell import Cluster

pytestmark = pytest.mark.long

SETTINGS = {"partitions": 32, "secret": "s"}


def slow_nodes(cluster: Cluster, at: str = "n1") -> list[tuple[str, str]]:
    """Return what `dynamo status` would find about speed."""
    cluster.ask("/v1/cluster", at=at)
    problems = cluster.ask("/v1/problems", at=at)["problems"]
    assert "firewall" not in repr(problems)
    return [(each["code"], each["about"]) for each in problems if each["code"] in SLOWNESS_CODES]


@pytest.mark.parametrize(
    "period_s", [0.4, *(pytest.param(s, marks=pytest.mark.long) for s in (0.1, 2.0, 8.0, 20.0))]
)
def test_a_node_that_is_paused_three_quarters_of_the_time_is_reported(period_s: float) -> None:
    cluster = Cluster(3, cluster=SETTINGS)
    for _ in range(round(40 / period_s)):
        cluster.pause("n3")
        cluster.run(period_s * 0.75)
        cluster.resume("n3")
        cluster.run(period_s * 0.25)
    assert slow_nodes(cluster) == slow_nodes(cluster, "n3") == [("node_slow", "n3")]
    cluster.run(40)
    assert cluster.world.node("n1").self_check.problems() == []


def test_a_slow_node_is_named_without_a_new_handshake() -> None:
    cluster = Cluster(3, cluster=SETTINGS, gossip={"profile": "lan", "exchange_interval": 10.0**6})
    cluster.run(5)
    for _ in range(50):
        cluster.pause("n3")
        cluster.run(0.3)
        cluster.resume("n3")
        cluster.run(0.1)
    problems = cluster.ask("/v1/problems", at="n1")["problems"]
    assert [(problem["code"], problem["about"]) for problem in problems] == [("node_slow", "n3")]


def test_paused_node_is_distinguished_from_a_dead_one() -> None:
    cluster = Cluster(5, cluster=SETTINGS)
    cluster.pause("n2")
    cluster.kill("n3")
    cluster.run(10)
    problems = cluster.ask("/v1/problems", at="n1")["problems"]
    advice = {p["about"]: p["do"][0]["text"] for p in problems if p["code"] == "node_away"}
    assert ("paused" in advice["n2"], advice["n3"]) == (True, "Start n3 again.")


def test_a_slow_disk_is_reported_with_its_directory() -> None:
    cluster = Cluster(3, cluster=SETTINGS)
    node = cluster.world.node("n2")
    syncs = node.kernel.storage.disk.health.sync_times["/data/store"] = SyncLatencyTracker(
        lambda: cluster.time
    )
    for _ in range(6):
        syncs.measure(lambda: cluster.run(0.5))
        cluster.run(3)
    assert slow_nodes(cluster) == [("disk_slow", "n2")]
    members = cluster.ask("/v1/cluster", at="n1")["members"]
    assert [(m["sync"], bool(m["round_trip"])) for m in members] == [
        (None, False),
        (0.5, True),
        (None, True),
    ]


def test_syncs_that_stalls_have_inflated_blame_no_disk_afterwards() -> None:
    cluster = Cluster(3, cluster=SETTINGS)
    health = cluster.world.node("n3").kernel.storage.disk.health
    syncs = health.sync_times["/data/store"] = SyncLatencyTracker(lambda: cluster.time)
    for _ in range(20):
        cluster.pause("n3")
        syncs.measure(lambda: cluster.run(1.5))
        cluster.resume("n3")
        cluster.run(0.5)
    for _ in range(12):
        assert ("disk_slow", "n3") not in slow_nodes(cluster, "n3")
        cluster.run(5)


def test_healthy_busy_cluster_reports_no_slow_node_in_15_minutes() -> None:
    cluster = Cluster(3, cluster=SETTINGS)
    end = cluster.time + 15 * 60
    while cluster.time < end:
        for number in range(10):
            cluster.put(f"file {number}", b"body")
        cluster.run(4)
        assert slow_nodes(cluster) == []
