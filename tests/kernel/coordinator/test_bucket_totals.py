"""The number of files in a bucket, added up from what all nodes own."""

from collections.abc import Iterator

import pytest

from dynamo.kernel.coordinator.buckets.bucket_totals import CACHE_S, BucketTotal
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.wire.peer_messages import BucketSizes, BucketSizesReply
from tests.support.cluster import TestCluster

FILES = 40


def total(cluster: TestCluster, at: str, bucket: str = "b") -> BucketTotal:
    """Return what a node says now, and not what it knows from a moment ago."""
    cluster.pass_time(CACHE_S)
    return cached_total(cluster, at, bucket)


def cached_total(cluster: TestCluster, at: str, bucket: str = "b") -> BucketTotal:
    coordinator = cluster.nodes[at].coordinator
    found = cluster.run(coordinator.find_bucket(bucket))
    return cluster.run(coordinator.totals.count([found]))[bucket]


@pytest.mark.parametrize("copies", [None, 1, 2, 5, 9])
def test_every_node_knows_the_files_of_a_bucket(copies: int | None) -> None:
    cluster = TestCluster(5)
    wanted = BucketProperties(n=copies)
    cluster.run(cluster.nodes["n1"].coordinator.put_bucket("b", wanted))
    cluster.spread()
    for number in range(FILES):
        cluster.put("n1", f"k{number}", b"123")
    cluster.put("n1", "k1", b"12345")
    cluster.delete("n2", "k0")
    cluster.pass_time(5)
    expected = BucketTotal(FILES - 1, 3 * FILES - 1, exact=True)
    assert [total(cluster, at) for at in cluster.names] == [expected] * 5


def test_totals_of_a_down_node_are_estimated() -> None:
    cluster = TestCluster(5)
    for number in range(FILES):
        cluster.put("n1", f"k{number}", b"123")
    cluster.cut("n3")
    told = total(cluster, "n1")
    assert not told.exact
    assert told.objects == pytest.approx(FILES, rel=0.2)
    cluster.heal("n3")
    assert total(cluster, "n1") == BucketTotal(FILES, 3 * FILES, exact=True)


def test_an_estimate_ends_with_the_outage() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "k")
    cluster.cut("n3")
    assert not total(cluster, "n1").exact
    cluster.heal("n3")
    assert cached_total(cluster, "n1") == BucketTotal(1, 1, exact=True)


@pytest.mark.parametrize("is_counted_during_change", [False, True])
def test_the_counters_of_an_earlier_ring_are_not_reused(is_counted_during_change: bool) -> None:
    """Those of one node, divided by the two replicas of the new ring, would give half the size."""
    cluster = TestCluster(2)
    for key in ("k1", "k2"):
        cluster.put("n1", key, b"12345")
    cluster.found("n1")
    if is_counted_during_change:
        cluster.change("n1", "n2")
    assert total(cluster, "n1") == BucketTotal(2, 10, exact=not is_counted_during_change)
    cluster.found("n1", "n2")
    assert cached_total(cluster, "n1") == BucketTotal(2, 10, exact=True)


def test_counters_that_were_fetched_across_the_end_of_a_ring_change_are_estimates() -> None:
    cluster = TestCluster(2)
    cluster.put("n1", "k")
    cluster.found("n1")
    cluster.change("n1", "n2")
    cluster.switch()
    coordinator = cluster.nodes["n1"].coordinator
    buckets = cluster.run(coordinator.list_buckets())
    cluster.link("n1", "n2").delay = 0.1
    counting = cluster.begin(coordinator.totals.count(buckets))
    cluster.end()
    assert not cluster.wait(counting)["b"].exact
    assert cached_total(cluster, "n1").exact


def test_unresponsive_node_causes_only_a_short_delay() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "k")
    for link in cluster.around("n3"):
        link.hang = True
    began = cluster.clock.seconds()
    coordinator = cluster.nodes["n1"].coordinator
    found = cluster.run(coordinator.list_buckets())
    told = cluster.run(coordinator.totals.count(found))
    assert cluster.clock.seconds() - began < 1
    assert told["b"] == BucketTotal(1, 1, exact=False)


def test_buckets_are_counted_separately() -> None:
    cluster = TestCluster(3)
    coordinator = cluster.nodes["n1"].coordinator
    cluster.run(coordinator.create_bucket("new", BucketProperties()))
    cluster.put("n1", "k")
    assert total(cluster, "n2", "new") == BucketTotal(0, 0, exact=True)
    assert total(cluster, "n2") == BucketTotal(1, 1, exact=True)


class Rows(tuple[tuple[bytes, int, int], ...]):
    """The sizes of all buckets, which count how often somebody goes through them."""

    walks = 0

    def __iter__(self) -> Iterator[tuple[bytes, int, int]]:
        Rows.walks += 1
        return super().__iter__()


def test_a_write_into_a_bucket_with_a_limit_does_not_look_at_all_other_buckets() -> None:
    """Otherwise a client that makes thousands of buckets slows down the writes of others."""
    cluster = TestCluster(1, max_bytes=1000)
    node = cluster.nodes["n1"]
    node.local.handlers[BucketSizes] = lambda op: BucketSizesReply(Rows(), True)
    for number in range(5):
        cluster.put("n1", f"k{number}")
    assert Rows.walks == 1


@pytest.mark.parametrize("down_nodes", [["n2"], ["n3"], ["n4"], ["n2", "n3"], ["n3", "n4"]])
def test_the_size_does_not_change_when_nodes_fail(down_nodes: list[str]) -> None:
    cluster = TestCluster(4)
    for number, size in enumerate((9000, 700, 50)):
        cluster.put("n1", f"k{number}", bytes(size))
    assert total(cluster, "n1") == BucketTotal(3, 9750, exact=True)
    for name in down_nodes:
        cluster.cut(name)
    assert total(cluster, "n1") == BucketTotal(3, 9750, exact=False)


def test_the_estimate_follows_deletes_during_an_outage() -> None:
    cluster = TestCluster(4)
    for number in range(5):
        cluster.put("n1", f"k{number}", bytes(10**number))
    total(cluster, "n1")
    cluster.cut("n4")
    for number in range(5):
        cluster.delete("n1", f"k{number}")
    assert total(cluster, "n1") == BucketTotal(0, 0, exact=False)
