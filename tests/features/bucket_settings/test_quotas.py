"""A bucket with `max_bytes` takes no files beyond that size."""

import pytest

from dynamo.features.bucket_settings import quotas
from dynamo.features.bucket_settings.quotas import BucketFull
from dynamo.features.versioning.rules.history import RESTORED
from dynamo.kernel.coordinator.buckets.bucket_totals import CACHE_S, TIMEOUT_S
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.versions import VERSIONING
from tests.support.cluster import Body, TestCluster


def test_a_full_bucket_rejects_files_until_there_is_space_again() -> None:
    cluster = TestCluster(3)
    limited = BucketProperties(max_bytes=100)
    cluster.run(cluster.nodes["n1"].coordinator.put_bucket("b", limited))
    cluster.put("n1", "a", bytes(60))
    cluster.pass_time(CACHE_S)
    with pytest.raises(BucketFull, match=r"quota of bucket 'b' \(100 bytes"):
        cluster.put("n2", "b", bytes(50))
    with pytest.raises(BucketFull):
        cluster.put("n2", "b", upload={"body": Body(bytes(50), announced=False)})
    cluster.put("n2", "b", bytes(40))
    cluster.delete("n1", "a")
    cluster.pass_time(CACHE_S)
    cluster.put("n3", "c", bytes(60))


def test_overwrite_frees_quota_unless_versions_are_retained() -> None:
    cluster = TestCluster(3, max_bytes=100, conflicts="latest")
    cluster.put("n1", "k", bytes(90))
    cluster.pass_time(CACHE_S)
    cluster.put("n2", "k", bytes(95))
    coordinator = cluster.nodes["n1"].coordinator
    cluster.run(coordinator.change_documents("b", lambda _: {VERSIONING: "Enabled"}))
    with pytest.raises(BucketFull):
        cluster.put("n2", "k", bytes(95))


def outage_cluster(down_node: str) -> TestCluster:
    """Return four nodes with a file of 85 % of the quota, of which one has just gone down."""
    cluster = TestCluster(4, max_bytes=10_000)
    cluster.put("n1", "dump", bytes(8_500))
    cluster.pass_time(CACHE_S)
    cluster.cut(down_node)
    return cluster


@pytest.mark.parametrize("down_node", ["n1", "n2", "n3", "n4"])
def test_a_quota_is_exact_while_a_node_is_down(down_node: str) -> None:
    cluster = outage_cluster(down_node)
    first, second, third = (name for name in cluster.names if name != down_node)
    cluster.put(first, "rest", bytes(1_500))
    cluster.pass_time(CACHE_S)
    with pytest.raises(BucketFull):
        cluster.put(second, "more", b"x")
    # The node that is down still counts the deleted file.
    cluster.delete(third, "dump")
    cluster.put(third, "next dump", bytes(8_499))
    cluster.pass_time(CACHE_S)
    cluster.put(second, "more", b"x")


@pytest.mark.parametrize("small_bucket_files", [1000, 0])
def test_a_quota_holds_for_many_files_while_a_node_is_down(
    small_bucket_files: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(quotas, "SMALL_BUCKET_FILES", small_bucket_files)
    cluster = TestCluster(4, max_bytes=4_100)
    for number in range(40):
        cluster.put("n1", f"k{number}", bytes(100))
    cluster.pass_time(CACHE_S)
    cluster.cut("n4")
    with pytest.raises(BucketFull):
        cluster.put("n2", "more", bytes(600))
    cluster.put("n2", "more", bytes(100))


def test_a_returning_node_does_not_count_the_files_that_were_deleted_meanwhile() -> None:
    cluster = TestCluster(3, max_bytes=100)
    cluster.put("n1", "old", bytes(90))
    cluster.cut("n3")
    cluster.delete("n1", "old")
    cluster.pass_time(CACHE_S)
    cluster.heal("n3")
    cluster.put("n1", "new", bytes(100))
    assert cluster.bodies("n1", "new") == [bytes(100)]


def test_former_replicas_do_not_count_after_the_replication_factor_is_lowered() -> None:
    cluster = TestCluster(3, max_bytes=100)
    cluster.put("n1", "old", bytes(60))
    cluster.run(cluster.nodes["n1"].coordinator.put_bucket("b", BucketProperties(1, max_bytes=100)))
    cluster.pass_time(CACHE_S)
    cluster.put("n1", "new", bytes(40))
    cluster.pass_time(CACHE_S)
    with pytest.raises(BucketFull):
        cluster.put("n1", "more", b"x")


def test_a_write_waits_only_briefly_for_a_node_that_hangs() -> None:
    cluster = TestCluster(4, max_bytes=10_000)
    cluster.put("n1", "dump", bytes(8_500))
    cluster.pass_time(CACHE_S)
    for link in cluster.around("n2"):
        link.hang = True
    started_at = cluster.clock.seconds()
    cluster.put("n1", "note", bytes(1_500))
    assert cluster.clock.seconds() - started_at < 3 * TIMEOUT_S


def test_a_restored_version_counts_once_while_a_node_is_down() -> None:
    cluster = TestCluster(4, max_bytes=100, conflicts="latest")
    coordinator = cluster.nodes["n1"].coordinator
    cluster.run(coordinator.change_documents("b", lambda _: {VERSIONING: "Enabled"}))
    origin = cluster.put("n1", "k", bytes(40)).version_id
    cluster.put("n1", "k", bytes(40), upload={"meta": {RESTORED: origin}})
    cluster.put("n1", "k", bytes(10))
    cluster.pass_time(CACHE_S)
    cluster.cut("n4")
    with pytest.raises(BucketFull):
        cluster.put("n1", "other", bytes(51))
    cluster.put("n1", "other", bytes(50))
