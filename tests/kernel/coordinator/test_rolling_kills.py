"""Tests of a cluster in which a node is killed in the instant that the previous one is ready."""

from functools import partial

import pytest

from dynamo.kernel.model.bucket import BucketProperties
from dynamo.ops.problems.examiner import not_ready_reason
from tests.support.cluster import GossipCluster, body_of

TURNS = (("n1", "n2", "n3"), ("n2", "n3", "n1"), ("n3", "n1", "n2"))


def is_ready(cluster: GossipCluster, name: str) -> bool:
    return not not_ready_reason(cluster.nodes[name].view, cluster.defaults)


@pytest.mark.parametrize("size", [10, 100_000])
@pytest.mark.parametrize("down_s", [0.2, 6.0])
@pytest.mark.parametrize("delay_s", [0.001, 0.1])
@pytest.mark.long
def test_both_survivors_serve_immediately(delay_s: float, down_s: float, size: int) -> None:
    """With a delay between them, the third node is late to learn of the restart."""
    cluster, body = GossipCluster(serves=True), body_of(size)
    first, *_ = cluster.form("n1", "n2", "n3")
    cluster.run(first.coordinator.create_bucket("b", BucketProperties()))
    cluster.pass_time(2)  # The nodes store their lists of members.
    first.kill()
    for restarted, victim, third in TURNS:
        cluster.put(victim, f"missed by {restarted}", body)
        cluster.pass_time(down_s)
        cluster.link(restarted, third).delay = cluster.link(third, restarted).delay = delay_s
        cluster.start(restarted, "n1")
        cluster.until(partial(is_ready, cluster, restarted), "it is ready")
        cluster.nodes[victim].kill()
        for at in (third, restarted):
            cluster.put(at, f"after {victim} at {at}", body)
        for at in (third, restarted):
            assert cluster.bodies(at, f"missed by {restarted}") == [body]
