"""Membership of several nodes together: whatever separated them, they end with one view."""

import pytest

from dynamo.errors import NotReady
from dynamo.kernel.gossip.swim.settings import LAN
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.wire.control_messages import LayoutRead
from tests.support.cluster import SECRET, GossipCluster


def one_view(cluster: GossipCluster) -> bool:
    """Return True if all running nodes see each other as healthy and hold equal records."""
    first, *others = cluster.records()
    return cluster.whole() and all(records == first for records in others)


@pytest.mark.long
def test_two_clusters_of_one_name_join_through_a_node_with_a_seed_in_each() -> None:
    cluster = GossipCluster(1)
    for names in (("n1", "n2", "n3"), ("n4", "n5", "n6")):
        for name in names:
            cluster.start(name, names[0])
    cluster.pass_time(20)
    assert cluster.nodes["n1"].ring() == {"n1", "n2", "n3"}
    cluster.start("n7", "n2", "n5")
    took = cluster.until(lambda: one_view(cluster), "one view")
    assert took < LAN.reconnect_interval + 2
    assert cluster.nodes["n1"].ring() == set(cluster.nodes)
    for node in cluster.up:
        assert node.happened("failed") == []


def test_a_node_with_an_empty_disk_waits_for_its_cluster() -> None:
    """It has heard of the members, and then reaches none of them. A ring of its own would replace
    theirs when they meet again."""
    cluster = GossipCluster(1)
    cluster.form("n1", "n2", "n3")
    before = cluster.nodes["n1"].view.layout
    cluster.nodes["n3"].kill()
    cluster.pass_time(5)
    for other in ("n1", "n2"):
        cluster.link("n3", other).refuse = lambda op: (
            NotReady("not now") if isinstance(op, LayoutRead) else None
        )
    emptied = cluster.start("n3", "n1", wipe=True)
    cluster.until(lambda: "n2" in emptied.liveness(), "n3 has heard of the others")
    cluster.apart("n3")
    cluster.pass_time(60)
    assert emptied.view.layout.version == 0
    why = emptied.view.not_joined_reason()
    assert why.startswith("n1 and n2 belong to this cluster and must answer first.")
    for other in ("n1", "n2"):
        cluster.link("n3", other).refuse = lambda op: None
    cluster.heal()
    cluster.until(lambda: one_view(cluster), "one view")
    assert {node.view.layout.birth for node in cluster.up} == {before.birth}


@pytest.mark.parametrize("seconds", [10.0, 120.0, pytest.param(7200.0, marks=pytest.mark.long)])
@pytest.mark.long
def test_members_find_each_other_again_after_a_network_partition(seconds: float) -> None:
    """This takes a few reconnect intervals at most, however long the partition lasted."""
    cluster = GossipCluster(2)
    cluster.form(*("n1", "n2", "n3", "n4", "n5")[: 5 if seconds < 1000 else 3], **SECRET)
    version = cluster.nodes["n1"].view.ring.version
    cluster.pass_time(3)
    cluster.apart("n1", "n2")
    cluster.pass_time(seconds)
    assert cluster.nodes["n1"].liveness()["n3"] == "dead"
    assert cluster.nodes["n3"].liveness()["n1"] == "dead"
    assert all(node.view.joined for node in cluster.up)
    assert all(node.view.ring.version == version for node in cluster.up)
    cluster.heal()
    assert cluster.until(lambda: one_view(cluster), "one view") < 3 * LAN.reconnect_interval
    assert {node.view.ring.version for node in cluster.up} == {version}


@pytest.mark.parametrize("profile", ["lan", "local"])
@pytest.mark.long
def test_killed_nodes_are_seen_as_dead_and_restarted_ones_as_alive(profile: str) -> None:
    """They are killed one after the other, and two at once."""
    cluster = GossipCluster(3)
    names = ("n1", "n2", "n3", "n4", "n5")
    cluster.form(*names, gossip={"profile": profile})
    for victims in (("n2",), ("n3",), ("n4", "n5"), ("n1", "n2")):
        for victim in victims:
            cluster.nodes[victim].kill()
        cluster.until(lambda: one_view(cluster), f"{victims} are dead", 20)
        for victim in victims:
            cluster.start(victim, "n1", "n3", gossip={"profile": profile})
        assert cluster.until(lambda: one_view(cluster), f"{victims} are back") < 5
    cluster.pass_time(60)
    assert one_view(cluster)
    assert set(cluster.nodes["n3"].happened("failed")) <= {"n1", "n2", "n4", "n5"}


def test_a_cluster_that_was_killed_as_a_whole_restarts_without_seeds() -> None:
    """The nodes find each other by the addresses on their disks, in whatever order they start."""
    cluster = GossipCluster(4)
    cluster.form("n1", "n2", "n3", "n4")
    cluster.pass_time(5)
    for node in cluster.up:
        node.kill()
    cluster.pass_time(600)
    for name in ("n3", "n1", "n4", "n2"):
        cluster.start(name)
        cluster.pass_time(1)
    cluster.until(lambda: one_view(cluster), "one view", 30)


def test_nodes_can_change_their_addresses_one_by_one() -> None:
    """No configuration has to change for this."""
    cluster = GossipCluster(5)
    names = ("n1", "n2", "n3")
    cluster.form(*names)
    cluster.pass_time(3)
    for i, name in enumerate(names):
        cluster.nodes[name].kill()
        cluster.pass_time(10)
        cluster.start(name, address=f"10.0.7.{i}:7000")
        cluster.until(lambda: one_view(cluster), f"{name} has moved", 30)
    assert {m.address for m in cluster.nodes["n1"].swim.members()} == {
        f"10.0.7.{i}:7000" for i in range(3)
    }


def test_rolling_restarts_are_not_reported_as_failures() -> None:
    cluster = GossipCluster(6)
    names = ("n1", "n2", "n3", "n4")
    cluster.form(*names)
    for name in names:
        cluster.nodes[name].stop()
        cluster.pass_time(3)
        cluster.start(name, *names)
        cluster.until(lambda: one_view(cluster), f"{name} is back", 10)
    for node in cluster.up:
        assert node.happened("failed") == []
        assert node.happened("suspected") == []


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.long
def test_random_kills_stops_and_partitions_end_in_one_view(seed: int) -> None:
    """They go on for about two minutes. Then all links work and all nodes are started."""
    cluster = GossipCluster(seed)
    names = ["n1", "n2", "n3", "n4", "n5"]
    cluster.form(*names)
    for _ in range(40):
        name = cluster.rng.choice(names)
        node = cluster.nodes[name]
        act = cluster.rng.randrange(4)
        if act == 0 and len(cluster.up) > 2:
            node.kill()
        elif act == 1 and node.alive and len(cluster.up) > 2:
            node.stop()
        elif act == 2 and not node.alive:
            cluster.start(name, *names)
        else:
            cluster.apart(*cluster.rng.sample(names, 2)) if act == 3 else cluster.heal()
        cluster.pass_time(cluster.rng.uniform(0, 6))
    cluster.heal()
    for name in names:
        if not cluster.nodes[name].alive:
            cluster.start(name, *names)
    cluster.pass_time(3)
    for name in names:  # A node that was stopped at the last moment may go down only now.
        if not cluster.nodes[name].alive:
            cluster.start(name, *names)
    cluster.until(lambda: one_view(cluster), "one view", 60)


def test_a_write_to_an_emptied_node_is_not_lost_when_the_old_cluster_finds_it() -> None:
    """Without seeds the node cannot know that it wrote before. It must not use its old dots again,
    or the other owners take the new version for the old one."""
    cluster = GossipCluster(serves=True)
    cluster.form("n1", "n2", "n3")

    def write(body: bytes) -> None:
        cluster.run(cluster.nodes["n1"].coordinator.create_bucket("b", BucketProperties()))
        cluster.put("n1", "k", body)

    write(b"old")
    n1 = cluster.start("n1", wipe=True)
    cluster.until(lambda: n1.ring() == {"n1"}, "n1 is alone", 1)
    write(b"new")
    cluster.until(lambda: n1.ring() == {"n1", "n2", "n3"}, "the others have found it", 60)
    cluster.until(
        lambda: all(len(cluster.bodies(name, "k")) == 2 for name in cluster.nodes),
        "all nodes have both versions",
    )
