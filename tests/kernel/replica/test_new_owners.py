"""A bucket gets more copies of each file. The new owners have none at first."""

from typing import Any

import pytest

from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.rebalance.partition_pull import RETRY_S
from tests.support.cluster import TestCluster, body_of
from tests.support.transfers import transfer

KEYS = [f"k{i}" for i in range(20)]


def grown(before: int, after: int, *, deleted: bool = False, **more: Any) -> TestCluster:
    """Return a cluster with files in a bucket whose number of copies was just raised."""
    cluster = TestCluster(5, **more)
    change = cluster.nodes["n1"].coordinator.put_bucket
    cluster.run(change("b", BucketProperties(n=before, **more)))
    for key in KEYS:
        cluster.put("n1", key)
    cluster.pass_time(5)
    cluster.run(change("b", BucketProperties(n=after, **more)))
    return cluster


@pytest.mark.parametrize("conflicts", ["siblings", "latest"])
@pytest.mark.parametrize(("before", "after"), [(1, 3), (2, 5)])
def test_every_file_can_be_read_and_is_listed_immediately(
    before: int, after: int, conflicts: str
) -> None:
    cluster = grown(before, after, conflicts=conflicts)
    for at in cluster.names:
        page = cluster.run(
            cluster.nodes[at].coordinator.list(
                "b", prefix="", delimiter="", start_after="", limit=99, options=RequestOptions()
            )
        )
        assert len(page.objects) == len(KEYS)
    for i, key in enumerate(KEYS):
        first, second = cluster.ranking(key)[:2]
        cluster.link(second, first).delay = 0.3
        assert len(cluster.live(second, key)) == 1, i
        cluster.link(second, first).delay = 0.001


def test_a_deleted_file_does_not_come_back() -> None:
    """The delete goes through a new owner that had no copy."""
    cluster = grown(1, 3)
    for key in KEYS:
        first, second = cluster.ranking(key)[:2]
        cluster.link(second, first).delay = 0.3
        cluster.delete(second, key)
        cluster.link(second, first).delay = 0.001
    cluster.spread()
    assert [key for key in KEYS if cluster.live("n1", key, r=3)] == []


def test_reads_depend_on_the_others_only_until_all_owners_hold_the_same() -> None:
    """A restart in between changes nothing."""
    cluster = grown(1, 3)
    cluster.restart("n2")
    assert all(node.buckets.previous_copies for node in cluster.nodes.values())
    cluster.spread()
    for node in cluster.nodes.values():
        assert node.buckets.previous_copies == {}
        assert not node.read_dependencies.has_missed_writes
    for key in KEYS:
        assert all(cluster.nodes[name].owned(key).versions for name in cluster.ranking(key)[:3])


def test_another_default_in_the_configuration_counts_as_a_change_of_all_buckets() -> None:
    cluster = TestCluster(3, n=1)
    assert cluster.start("n1").buckets.previous_copies == {}
    cluster.start("n1", replication={"n": 3})
    node = cluster.nodes["n1"]
    assert node.buckets.previous_copies == {node.buckets.get("b").bucket_id: 1}


@pytest.mark.parametrize(("before", "after"), [(5, 3), (None, 3)])
def test_strict_reads_need_no_more_nodes_if_nothing_was_added(
    before: int | None, after: int
) -> None:
    """A member is down, and the files have as many owners as before, or fewer."""
    cluster = TestCluster(5)
    change = cluster.nodes["n1"].coordinator.put_bucket
    cluster.run(change("b", BucketProperties(n=before)))
    for key in KEYS:
        cluster.put("n1", key)
    cluster.cut("n5")
    cluster.run(change("b", BucketProperties(n=after)))
    for at in ("n1", "n2", "n3", "n4"):
        for key in KEYS:
            assert len(cluster.live(at, key, quorum="strict")) == 1


def test_owner_unaware_of_the_change_does_not_count_as_in_sync() -> None:
    """Its tree does not have the bucket's keys yet, so it is equal to that of a new owner."""
    cluster = TestCluster(3)
    change = cluster.nodes["n1"].coordinator.put_bucket
    cluster.run(change("b", BucketProperties(n=1)))
    cluster.put("n1", "k")
    holder, *others = cluster.ranking("k")
    cluster.compare_all()
    state = cluster.nodes["n1"].buckets.get("b")
    grown = state.change(state.stamp + 1, BucketProperties(n=3))
    for name in others:
        cluster.wait(cluster.nodes[name].buckets.merge([grown]))
    for name in others:
        node = cluster.nodes[name]
        while cluster.run(node.census.step()):
            pass
        for _ in range(20):
            cluster.run(node.repair.step())
        assert holder in node.read_dependencies.members_awaited(grown.bucket_id, b"k")


def test_reads_depend_on_the_others_while_full_disks_reject_the_files() -> None:
    cluster = TestCluster(5)
    change = cluster.nodes["n1"].coordinator.put_bucket
    cluster.run(change("b", BucketProperties(n=1)))
    for number, key in enumerate(KEYS):
        cluster.put("n1", key, body_of(70_000 + number))
    cluster.pass_time(5)
    cluster.run(change("b", BucketProperties(n=3)))
    for node in cluster.nodes.values():
        node.chunks.bytes_max = 0
    for node in cluster.nodes.values():
        while cluster.run(node.census.step()):
            pass
        for _ in range(60):
            cluster.run(node.repair.step())
            cluster.pass_time(0.05)
    for key in KEYS:
        first, second = cluster.ranking(key)[:2]
        cluster.link(second, first).delay = 0.3
        assert cluster.live(second, key, quorum="strict")
        cluster.link(second, first).delay = 0.001


def test_a_file_whose_chunks_are_lost_does_not_keep_the_others_waiting() -> None:
    """Only one of two owners asks the other about a partition, but both learn that nothing is left
    to come. Otherwise a member that has such a file could never leave the ring."""
    cluster = TestCluster(5)
    change = cluster.nodes["n1"].coordinator.put_bucket
    cluster.run(change("b", BucketProperties(n=1)))
    for number, key in enumerate(KEYS):
        cluster.put("n1", key, body_of(70_000 + number))
    cluster.pass_time(5)
    for node in cluster.nodes.values():
        for digest in list(node.chunks.stored):
            node.rot(digest)
    cluster.run(change("b", BucketProperties(n=3)))
    for _ in range(5):
        cluster.spread()
        cluster.pass_time(10)
    assert [node.buckets.previous_copies for node in cluster.nodes.values()] == [{}] * 5


def copied(cluster: TestCluster, *names: str) -> list[str]:
    """Let these nodes copy files for a while. Return those that are ready for the new ring."""
    ready = []
    for _ in range(3):
        cluster.spread()
        cluster.pass_time(RETRY_S)
        ready = transfer(cluster, *names)
    return ready


@pytest.mark.parametrize("removed", [False, True])
def test_a_new_owner_without_files_is_no_source_for_a_new_ring(removed: bool) -> None:
    """The only node with some of the files is down while others join. Without it, most owners of
    these files would agree that they do not exist."""
    cluster = TestCluster(7)
    cluster.found(*cluster.names[:5])
    change = cluster.nodes["n1"].coordinator.put_bucket
    cluster.run(change("b", BucketProperties(n=1)))
    for key in KEYS:
        cluster.put("n1", key)
    cluster.pass_time(3)
    cluster.run(change("b", BucketProperties(n=3)))
    cluster.cut("n3")
    up = [name for name in cluster.names if name != "n3"]
    cluster.change(*(up if removed else cluster.names), removed="n3" if removed else "")
    assert (copied(cluster, *up) == up) == removed
    if not removed:
        cluster.heal("n3")
        assert copied(cluster) == cluster.names
        cluster.switch()
        assert all(cluster.live("n1", key, quorum="strict") for key in KEYS)


def test_each_bucket_waits_for_its_own_previous_owners() -> None:
    """Both have three copies now, but they had one and two."""
    cluster = TestCluster(3, partitions=1)
    *old_owners, name = cluster.ranking("k")
    node = cluster.nodes[name]
    for copies in (1, 2):
        bucket = Bucket(f"had-{copies}").create(1, 1, BucketProperties(n=copies))
        for state in (bucket, bucket.change(2, BucketProperties(n=3))):
            cluster.wait(node.buckets.merge([state]))
    for copies in (1, 2):
        bucket_id = node.buckets.get(f"had-{copies}").bucket_id
        awaited_members = tuple(old_owners[:copies])
        assert node.read_dependencies.members_awaited(bucket_id, b"k") == awaited_members
        assert node.read_dependencies.members_awaited_for_listing(bucket_id) == awaited_members


def test_only_strict_reads_and_listings_of_a_new_owner_wait_for_an_absent_source() -> None:
    cluster = TestCluster(2, n=1, partitions=1)
    source, name = cluster.ranking("k")
    node = cluster.nodes[name]
    bucket = node.buckets.get("b").change(2, BucketProperties(n=2))
    cluster.wait(node.buckets.merge([bucket]))
    cluster.cut(source)
    for strict, awaited_members in ((False, ()), (True, (source,))):
        dependencies = node.read_dependencies
        assert dependencies.members_awaited(bucket.bucket_id, b"k", strict) == awaited_members
        assert dependencies.members_awaited_for_listing(bucket.bucket_id, strict) == awaited_members
    assert dependencies.is_missing_data(bucket.bucket_id, b"k")
