"""Members that run different releases. Each is today's code with another range of versions."""

import pytest
from msgspec.structs import replace

from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.membership.peer_health import PeerHealth
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.wire.protocol import NEWEST, OLDEST, UNVERSIONED, UPGRADE_ADVICE
from tests.support.cluster import GossipCluster

TOO_OLD = (1, OLDEST - 1)
LAST = (1, OLDEST)
KEYS = [f"key{number}" for number in range(10)]


def form(*names: str, speaks: tuple[int, int]) -> GossipCluster:
    cluster = GossipCluster(serves=True)
    first, *_ = cluster.form(*names, speaks=speaks)
    cluster.run(first.coordinator.buckets.create_or_update("b", BucketProperties(), change=False))
    for key in KEYS:
        cluster.put(names[0], key, b"before")
    return cluster


def assert_served(cluster: GossipCluster, *names: str) -> None:
    for name in names:
        assert cluster.nodes[name].view.joined
        assert [cluster.bodies(name, key) for key in KEYS] == [[b"before"]] * len(KEYS)
        cluster.put(name, f"through-{name}")


def all_support(cluster: GossipCluster) -> set[bool]:
    """Return what the running nodes say about the newest version."""
    return {node.view.protocol.all_support(NEWEST) for node in cluster.up}


def minimums(cluster: GossipCluster) -> set[int]:
    return {node.protocol.cluster_minimum for node in cluster.up}


@pytest.mark.parametrize("is_old_first", [False, True])
def test_a_forgotten_node_keeps_no_other_from_serving_and_gets_nothing(is_old_first: bool) -> None:
    cluster = form("n1", "n2", "n3", speaks=TOO_OLD)
    for node in cluster.up:
        node.kill()
    for name in ("n3", "n1", "n2") if is_old_first else ("n1", "n2", "n3"):
        node = cluster.start(name, "n1", "n2", "n3", speaks=TOO_OLD if name == "n3" else None)
        if name == "n3":
            node.view.report_refused = lambda peer: None  # An older release does not withdraw.
    cluster.pass_time(5)
    assert_served(cluster, "n1", "n2")
    assert cluster.nodes["n1"].view.peers.health("n3") is PeerHealth.REFUSED
    assert "may have missed changes" in cluster.nodes["n3"].view.not_joined_reason()
    assert cluster.nodes["n3"].records.totals()[0] == len(KEYS)
    assert minimums(cluster) == {UNVERSIONED}

    cluster.start("n3", "n1")
    cluster.until(cluster.whole, "n3 is back after its upgrade")
    cluster.until(lambda: cluster.nodes["n3"].records.totals()[0] == len(KEYS) + 2, "n3 has all")
    cluster.until(lambda: minimums(cluster) == {OLDEST}, "the minimum has risen")


def test_a_node_among_older_ones_withdraws_and_leaves_them_unharmed() -> None:
    cluster = form("n1", "n2", "n3", speaks=TOO_OLD)
    n3 = cluster.start("n3", "n1")
    cluster.pass_time(2)
    assert not n3.view.joined
    reason = n3.view.not_joined_reason()
    assert "most of the cluster: n1 and n2." in reason
    assert "runs release 0.14, which is too old" in reason
    assert UPGRADE_ADVICE in reason
    assert cluster.nodes["n1"].liveness()["n3"] == "left"
    n3.view.handshakes.update_member(n3.view.record("n1"), appeared=True)
    assert len(n3.view.peers.refused()) == 2
    assert_served(cluster, "n1", "n2")

    for name in ("n3", "n1", "n2"):
        cluster.start(name, "n1", "n2", "n3", speaks=LAST)
    cluster.until(cluster.whole, "the way through the last release is open")
    assert_served(cluster, "n3")


def test_a_new_node_neither_joins_an_older_cluster_nor_founds_its_own() -> None:
    cluster = form("n2", "n3", speaks=TOO_OLD)
    n1 = cluster.start("n1", "n2")
    cluster.pass_time(30)
    assert "too old" in n1.view.not_joined_reason()
    assert (n1.view.layout.version, cluster.nodes["n2"].ring()) == (0, {"n2", "n3"})
    assert_served(cluster, "n2", "n3")


def test_an_upgrade_makes_no_other_member_cut_off_one_that_it_serves() -> None:
    cluster = form("n1", "n2", "n3", "n4", speaks=TOO_OLD)
    for name in ("n1", "n2", "n3"):
        cluster.start(name, "n4", speaks=LAST)
    cluster.until(cluster.whole, "all serve")
    n1 = cluster.start("n1", "n2")
    cluster.pass_time(5)
    assert n1.view.peers.health("n4") is PeerHealth.REFUSED
    assert "n4" not in n1.view.hint_holders()
    assert cluster.nodes["n2"].view.is_healthy("n4")
    assert minimums(cluster) == {UNVERSIONED}
    assert_served(cluster, "n1", "n2", "n3")

    cluster.start("n1", "n2", speaks=LAST)
    cluster.until(cluster.whole, "the rollback has undone the refusal")
    assert_served(cluster, "n1", "n4")


def test_protocol_version_is_used_only_while_all_members_support_it() -> None:
    cluster = GossipCluster()
    cluster.form("n1", "n2", "n3", speaks=LAST)
    for name in ("n1", "n2"):
        cluster.start(name, "n3")
    cluster.until(cluster.whole, "all serve")
    assert all_support(cluster) == {False}
    assert cluster.nodes["n1"].view.protocol.members_before(NEWEST) == ["n3"]
    cluster.nodes["n3"].kill()
    cluster.pass_time(30)
    assert all_support(cluster) == {False}
    cluster.start("n3", "n1")
    cluster.until(lambda: all_support(cluster) == {True}, "all know", 3)
    cluster.start("n2", "n1", speaks=LAST, wipe=True)
    cluster.until(lambda: all_support(cluster) == {False}, "all know again", 10)


def test_the_version_of_a_member_that_is_down_is_known_after_a_restart_and_to_a_new_node() -> None:
    cluster = GossipCluster()
    assert not cluster.start("n1", "n2").view.protocol.all_support(OLDEST)
    cluster.form("n1", "n2", "n3")
    cluster.nodes["n3"].kill()
    cluster.pass_time(30)
    assert cluster.start("n1", "n2").view.protocol.all_support(NEWEST)
    n4 = cluster.start("n4", "n2")
    cluster.until(lambda: n4.view.joined, "n4 serves")
    assert all_support(cluster) == {True}


def test_a_raised_version_spreads_and_keeps_an_older_release_out() -> None:
    cluster = GossipCluster()
    n1, *_ = cluster.form("n1", "n2", "n3")
    cluster.run(n1.view.protocol.raise_min_version(NEWEST))
    n1 = cluster.start("n1", "n2")
    cluster.until(lambda: minimums(cluster) == {NEWEST}, "the others follow")

    n3 = cluster.start("n3", "n1", speaks=LAST, wipe=True)
    cluster.pass_time(10)
    assert not n3.view.joined
    assert "would damage the newer data" in n1.view.peers.by_name["n3"].problem
    assert n1.view.protocol.is_refused("n3")
    n2 = cluster.start("n2", "n1")
    cluster.until(lambda: n2.view.joined, "the older node does not stop the others")
    assert n2.view.protocol.all_support(NEWEST)

    cluster.start("n3", "n1")
    cluster.until(cluster.whole, "n3 is back after its upgrade")


def test_a_member_that_gossips_no_version_is_refused() -> None:
    n1, *_ = GossipCluster().form("n1", "n2", "n3")
    n1.protocol.update_from_gossip(MemberRecord("n3", 1, "10.0.0.3:7001"))
    assert n1.protocol.is_refused("n3")


def test_the_versions_that_a_cluster_has_run_are_stored_and_spread() -> None:
    cluster = GossipCluster()
    n1, n2, n3 = cluster.form("n1", "n2", "n3")
    cluster.run(n1.protocol.update_from_hello(replace(n2.identity.info(), met=(1,))))
    cluster.pass_time(0.1)
    assert cluster.start("n1", "n2").protocol.met == (1,)
    cluster.until(lambda: n3.protocol.met == (1,), "n3 learns it")
