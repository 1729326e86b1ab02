"""The layout that each member uses, when members are killed, removed and come back."""

from twisted.internet.defer import Deferred

from dynamo.kernel.ring.layout.layout import Layout, are_compatible, without_members
from tests.support.cluster import GossipCluster
from tests.support.cluster_node import TestNode

NAMES = ("n1", "n2", "n3", "n4")


def removed_and_back() -> tuple[GossipCluster, TestNode]:
    """Return a cluster of four members, and the one that was removed while it was down and is back
    with its old disk."""
    cluster = GossipCluster(5)
    cluster.form(*NAMES)
    cluster.nodes["n1"].kill()
    cluster.until(lambda: cluster.nodes["n2"].liveness()["n1"] == "dead", "n1 is held dead")

    def make(base: Layout) -> Layout | None:
        return base.change(without_members(base.next_members, "n1"), removed="n1")

    Deferred.fromCoroutine(cluster.nodes["n2"].view.layouts.propose(make, 5.0))

    def through() -> bool:
        layouts = [node.view.layouts for node in cluster.up]
        return all(x.layout.stage == "steady" and not x.layout.has_member("n1") for x in layouts)

    cluster.until(through, "n1 is removed")
    back = cluster.start("n1")
    cluster.until(lambda: back.view.layout.version >= 4, "n1 has heard of it")
    cluster.pass_time(5)
    return cluster, back


def test_requests_of_a_removed_member_are_rejected() -> None:
    """Its disk may still hold files that have been deleted since, and whose tombstones
    are purged."""
    cluster, back = removed_and_back()
    assert not back.view.layout.has_member("n1")
    assert not back.view.joined
    for node in cluster.up:
        if node is not back:
            here = node.view.layouts
            assert here.min_layout == here.layout.version
            assert not are_compatible(
                here.layout.version, back.view.layouts.acked_version, here.min_layout
            )


def test_a_layout_is_adopted_even_if_the_request_for_it_is_cancelled() -> None:
    """The request is cancelled while the layout is being stored."""
    cluster = GossipCluster()
    n1, *_ = cluster.form("n1", "n2", "n3")
    now = n1.view.layout
    later = Layout(now.version + 1, now.birth, now.members, now.members[:2], True)
    n1.drive.delay = 0.5
    asked = Deferred.fromCoroutine(n1.view.layouts.adopt(later))
    cluster.pass_time(0.1)
    asked.cancel()
    asked.addErrback(lambda failure: None)
    cluster.pass_time(1)
    assert n1.layout_store.layout == later
    assert n1.view.layout == later
