"""Members that run different releases. A release here speaks its own version of the protocol and
the one before."""

from __future__ import annotations

import msgspec

from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.wire.protocol import CONDITIONAL_WRITES, FORWARDED_WRITES, RESERVED_DOTS
from tests.support.cluster import GossipCluster

OLDER = (FORWARDED_WRITES, RESERVED_DOTS)


def test_neighbouring_releases_form_one_cluster() -> None:
    cluster = GossipCluster()
    cluster.start("n1", "n1", speaks=(1, 2))
    cluster.start("n2", "n1", speaks=(2, 3))
    cluster.until(cluster.whole, "both serve")


def test_a_node_that_skipped_a_release_does_not_join_again_until_the_others_fit() -> None:
    """The others go on without it, also if one of them is restarted."""
    cluster = GossipCluster()
    cluster.form("n1", "n2", "n3", speaks=(0, 1))
    n3 = cluster.start("n3", "n1", speaks=(2, 3))
    cluster.pass_time(5)
    assert not n3.view.joined
    assert n3.view.not_joined_reason() == (
        "A member runs release 0.1, which is too old for release 0.3 on this node; do not skip a "
        "release when you upgrade."
    )
    n1 = cluster.start("n1", "n2", speaks=(0, 1))
    cluster.pass_time(5)
    assert n1.view.joined
    assert n1.view.is_healthy("n2")
    assert not n1.view.is_healthy("n3")

    for name in ("n1", "n2"):
        cluster.start(name, "n3", speaks=(1, 2))
    cluster.until(cluster.whole, "all fit together")


def test_a_node_that_is_too_old_for_all_others_does_not_join_again() -> None:
    """It was down while the others were upgraded twice."""
    cluster = GossipCluster()
    cluster.form("n1", "n2", "n3", speaks=(0, 1))
    cluster.nodes["n3"].kill()
    for speaks in ((1, 2), (2, 3)):
        for name in ("n1", "n2"):
            cluster.start(name, "n1", "n2", speaks=speaks)
            cluster.pass_time(5)
            assert cluster.nodes[name].view.joined
    n3 = cluster.start("n3", "n1", speaks=(0, 1))
    cluster.pass_time(5)
    assert not n3.view.joined
    assert "runs release 0.3, which is too new for release 0.1" in n3.view.not_joined_reason()
    assert cluster.nodes["n1"].view.is_healthy("n2")


def test_new_node_with_an_incompatible_release_cannot_join_the_ring() -> None:
    cluster = GossipCluster()
    n1, _ = cluster.form("n1", "n2", speaks=(0, 1))
    n3 = cluster.start("n3", "n1", speaks=(2, 3))
    cluster.pass_time(5)
    assert not n3.view.joined
    assert "too old for release 0.3" in n3.view.not_joined_reason()
    assert n1.ring() == {"n1", "n2"}


def all_support(cluster: GossipCluster) -> set[bool]:
    """Return what the running nodes say about the newest version."""
    return {node.view.protocol.all_support(CONDITIONAL_WRITES) for node in cluster.up}


def test_protocol_version_is_used_only_while_all_members_support_it() -> None:
    cluster = GossipCluster()
    cluster.form("n1", "n2", "n3", speaks=OLDER)
    for name in ("n1", "n2"):
        cluster.start(name, "n3")
    cluster.until(cluster.whole, "all serve")
    assert all_support(cluster) == {False}
    assert cluster.nodes["n1"].view.protocol.members_before(CONDITIONAL_WRITES) == ["n3"]
    cluster.nodes["n3"].kill()
    cluster.pass_time(30)
    assert all_support(cluster) == {False}
    cluster.start("n3", "n1")
    cluster.until(lambda: all_support(cluster) == {True}, "all know", 3)
    cluster.start("n2", "n1", speaks=OLDER, wipe=True)
    cluster.until(lambda: all_support(cluster) == {False}, "all know again", 10)


def test_the_version_of_a_member_that_is_down_is_known_after_a_restart_and_to_a_new_node() -> None:
    cluster = GossipCluster()
    assert not cluster.start("n1", "n2").view.protocol.all_support(FORWARDED_WRITES)
    cluster.form("n1", "n2", "n3")
    cluster.nodes["n3"].kill()
    cluster.pass_time(30)
    assert cluster.start("n1", "n2").view.protocol.all_support(CONDITIONAL_WRITES)
    n4 = cluster.start("n4", "n2")
    cluster.until(lambda: n4.view.joined, "n4 serves")
    assert all_support(cluster) == {True}


def test_a_raised_version_spreads_and_keeps_an_older_release_out() -> None:
    cluster = GossipCluster()
    n1, n2, _ = cluster.form("n1", "n2", "n3")
    cluster.run(n1.view.protocol.raise_min_version(CONDITIONAL_WRITES))
    n1 = cluster.start("n1", "n2")
    assert n1.protocol.speaks[0] == CONDITIONAL_WRITES
    cluster.until(lambda: n2.protocol.speaks[0] == CONDITIONAL_WRITES, "n2 follows")

    n3 = cluster.start("n3", "n1", speaks=OLDER, wipe=True)
    cluster.pass_time(10)
    assert not n3.view.joined
    assert "would damage data" in n1.view.peers.by_name["n3"].problem
    assert n1.view.protocol.is_refused("n3")
    n2 = cluster.start("n2", "n1")
    cluster.until(lambda: n2.view.joined, "the older node does not stop the others")
    assert n2.view.protocol.all_support(CONDITIONAL_WRITES)

    cluster.start("n3", "n1")
    cluster.until(cluster.whole, "n3 is back after its upgrade")


def test_a_member_of_an_old_release_that_is_down_counts_as_the_release_of_the_others() -> None:
    """Gossip does not tell the two releases before 0.2.0 apart."""
    cluster = GossipCluster()
    n1, *_ = cluster.form("n1", "n2", "n3")
    n1.protocol.update_from_gossip(MemberRecord("n3", 1, "10.0.0.3:7001"))
    assert n1.protocol.version_of("n3") == RESERVED_DOTS
    assert not n1.protocol.has_had_first_release

    first = msgspec.structs.replace(
        n1.with_release(n1.identity.info()), name="n2", speaks=(1, 1), version=""
    )
    cluster.run(n1.protocol.update_from_hello(MemberRecord("n2", 1, "10.0.0.2:7001"), first))
    assert n1.protocol.members_before(RESERVED_DOTS) == ["n2", "n3"]
    cluster.pass_time(0.1)
    assert cluster.start("n1", "n2").protocol.has_had_first_release
    cluster.until(lambda: cluster.nodes["n3"].protocol.has_had_first_release, "n3 learns it")
