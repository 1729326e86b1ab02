"""A scan does without one slow host, and a hedge that fails leaves its first attempt running."""

from collections import Counter

import pytest

from dynamo.errors import NotReady
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.wire.peer_messages import Scan
from tests.support.cluster import TestCluster

KEYS = [f"k{number:02}" for number in range(20)]


def make_cluster(size=3):
    cluster = TestCluster(size)
    for key in KEYS:
        cluster.put("n1", key)
    cluster.pass_time(2)
    cluster.sent.clear()
    return cluster


def list_keys(cluster):
    """Return the keys of a listing through n1, and its duration."""
    coordinator = cluster.nodes["n1"].coordinator
    started_at = coordinator.clock.seconds()
    query = {"prefix": "", "delimiter": "", "start_after": "", "limit": 1000}
    page = cluster.run(coordinator.list("b", **query, options=RequestOptions()))
    return [entry.key for entry in page.objects], coordinator.clock.seconds() - started_at


def count_scans(cluster):
    return Counter(node for _, node, request in cluster.sent if isinstance(request, Scan))


def test_a_healthy_listing_sends_no_hedge():
    cluster = make_cluster()
    assert list_keys(cluster)[0] == KEYS
    cluster.pass_time(1)
    assert count_scans(cluster) == {"n3": 1}


@pytest.mark.parametrize(("size", "slow"), [(3, "n3"), *((6, f"n{n}") for n in range(2, 7))])
def test_a_listing_does_without_a_hanging_node_and_asks_no_node_twice(size, slow):
    cluster = make_cluster(size)
    cluster.link("n1", slow).hang = True
    keys, seconds = list_keys(cluster)
    assert keys == KEYS
    assert seconds < 0.05
    assert set(count_scans(cluster).values()) == {1}


@pytest.mark.parametrize("fault", ["hang", "down", "refusal"])
def test_the_first_attempt_outlives_a_hedge_that_does_not_help(fault):
    cluster = make_cluster()
    cluster.link("n1", "n3").delay = 0.4
    if fault == "refusal":
        cluster.link("n1", "n2").refuse = lambda request: NotReady("busy")
    else:
        setattr(cluster.link("n1", "n2"), fault, True)
    keys, seconds = list_keys(cluster)
    assert keys == KEYS
    assert seconds == pytest.approx(0.8, abs=0.05)
    assert count_scans(cluster) == {"n3": 1, "n2": 1}


def test_a_hedge_does_not_replace_a_node_that_has_hints_for_its_nodes():
    cluster = make_cluster()
    cluster.link("n3", "n1").down = cluster.link("n3", "n2").down = True
    cluster.put("n3", "only-on-n3", options={"w": 1})
    cluster.pass_time(2)
    cluster.nodes["n2"].view.hint_holders = lambda: ("n3",)
    cluster.link("n1", "n3").delay = 0.4
    assert list_keys(cluster)[0] == [*KEYS, "only-on-n3"]
    assert "n2" in count_scans(cluster)


def test_a_listing_finds_what_only_the_nodes_of_its_hedge_have():
    cluster = make_cluster()
    cluster.link("n3", "n1").down = True
    cluster.put("n3", "new")
    cluster.nodes["n1"].view.hint_holders = tuple
    cluster.link("n1", "n3").hang = True
    assert list_keys(cluster)[0] == [*KEYS, "new"]


def test_a_hedge_that_has_won_does_not_rule_out_the_slow_node():
    cluster = TestCluster(3)
    keys = [f"k{number:03}" for number in range(300)]
    for key in keys:
        cluster.put("n1", key)
    cluster.link("n1", "n3").delay = 0.1
    cluster.link("n1", "n2").refuse = lambda request: NotReady("busy") if request.after else None

    async def read_keys(scan):
        found_keys = []
        while entry := await scan.next():
            found_keys.append(entry[0].decode())
        return found_keys

    replicas = cluster.nodes["n1"].coordinator.replicas
    bucket = cluster.nodes["n1"].buckets.get("b")
    quorum = replicas.quorum_for(bucket, RequestOptions(), "listing")
    cluster.pass_time(2)
    cluster.sent.clear()
    first_request = Scan(bucket.bucket_id, b"", b"", 10)
    assert cluster.run(replicas.scanner.scan(quorum, first_request, read_keys)) == keys
    assert count_scans(cluster)["n2"] >= 2
