"""Deleted buckets are retained, and then either undeleted or purged."""

from itertools import product
from random import Random
from typing import Any

import pytest
from twisted.internet.defer import DeferredList

from dynamo.errors import BucketExists, DynamoError, NoSuchBucket
from dynamo.kernel.coordinator.buckets.deleted_buckets import NoSuchDeletedBucket
from dynamo.kernel.model import retention
from dynamo.kernel.model.bucket import Bucket, BucketProperties, BucketVote
from tests.support.cluster import TestCluster

FIRST_ID = Bucket("b", 1).bucket_id


def deleted(grace_s: float = 3600, **options: Any) -> TestCluster:
    cluster = TestCluster(3, partitions=8, **options)
    cluster.put("n1", "k", b"old")
    cluster.nodes["n1"].coordinator.buckets.grace_s = grace_s
    delete(cluster)
    return cluster


def create(cluster: TestCluster) -> None:
    cluster.run(cluster.nodes["n1"].coordinator.create_bucket("b", BucketProperties()))


def delete(cluster: TestCluster, *, purge: bool = False) -> None:
    cluster.run(cluster.nodes["n1"].coordinator.delete_bucket("b", purge=purge))


def undelete(cluster: TestCluster, generation: int | None = None) -> Bucket:
    return cluster.run(cluster.nodes["n2"].coordinator.deleted_buckets.undelete("b", generation))


def clean_up(cluster: TestCluster) -> list[int]:
    """Run the cleanup, and return how many records of the first bucket each node still has."""
    for _ in range(3):
        cluster.pass_time(1)
        for node in cluster.nodes.values():
            while cluster.run(node.background.bucket_cleanup.step()):
                pass
    return [len(list(node.records.scan(FIRST_ID, b"", b""))) for node in cluster.nodes.values()]


@pytest.mark.long
def test_a_bucket_returns_with_its_settings_after_restarts_and_late_deletions() -> None:
    cluster = deleted(max_bytes=1000)
    for _ in range(2):
        deletion = cluster.nodes["n1"].buckets.get("b")
        with pytest.raises(NoSuchBucket):
            cluster.get("n3", "k")
        assert clean_up(cluster) == [1, 1, 1]
        assert undelete(cluster).properties.max_bytes == 1000
        for name in cluster.names:
            cluster.wait(cluster.restart(name).buckets.merge([deletion]))
        assert clean_up(cluster) == [1, 1, 1]
        assert cluster.bodies("n3", "k") == [b"old"]
        delete(cluster)


def test_a_reused_name_is_not_displaced() -> None:
    cluster = deleted()
    create(cluster)
    assert cluster.live("n1", "k") == ()
    cluster.put("n1", "k", b"new")
    with pytest.raises(BucketExists):
        undelete(cluster)
    delete(cluster)
    undelete(cluster)
    assert cluster.bodies("n3", "k") == [b"new"]
    delete(cluster, purge=True)
    clean_up(cluster)
    undelete(cluster, 1)
    assert cluster.bodies("n3", "k") == [b"old"]


@pytest.mark.parametrize("repair", [TestCluster.hand_off, TestCluster.compare_all])
def test_retained_data_is_repaired(repair: Any) -> None:
    cluster = TestCluster(3, partitions=8)
    cluster.cut("n3")
    cluster.put("n1", "k")
    cluster.pass_time(1)
    cluster.heal()
    delete(cluster)
    assert clean_up(cluster) == [1, 1, 0]
    repair(cluster)
    assert clean_up(cluster) == [1, 1, 1]
    cluster.hand_off()
    assert not any(cluster.hints().values())


def test_a_bucket_is_purged_when_its_grace_period_ends() -> None:
    cluster = deleted(grace_s=20)
    assert clean_up(cluster) == [1, 1, 1]
    expiry, notices = cluster.nodes["n1"].background.bucket_cleanup.expiry, list[Any]()
    for node in cluster.nodes.values():
        node.coordinator.buckets.notify = notices.append
    cluster.pass_time(20)
    cluster.run(expiry.step())
    assert clean_up(cluster) == [0, 0, 0]
    assert [each.level for each in notices] == ["info"]
    with pytest.raises(NoSuchDeletedBucket):
        undelete(cluster)


def test_a_minority_frees_nothing_when_the_grace_period_ends() -> None:
    cluster = deleted(grace_s=5)
    cluster.cut("n3")
    undelete(cluster)
    cluster.pass_time(10)
    assert clean_up(cluster) == [1, 1, 1]


def test_an_undelete_completes_a_purge_that_may_have_been_chosen() -> None:
    cluster = deleted()
    state, ballot = cluster.nodes["n1"].buckets.get("b"), (1, b"n3")
    voted = state.with_vote(BucketVote(ballot, ballot, retention.purge(state, [1])))
    for name in ("n1", "n3"):
        cluster.wait(cluster.nodes[name].buckets.merge([voted]))
    cluster.cut("n3")
    with pytest.raises(NoSuchDeletedBucket):
        undelete(cluster)


@pytest.mark.parametrize("rival", ["purge", "create"])
@pytest.mark.parametrize("seed", range(12))
def test_undelete_and_a_competing_change_never_both_take_effect(seed: int, rival: str) -> None:
    cluster, rng = deleted(seed=seed), Random(seed)
    first, second = (cluster.nodes[name].coordinator for name in ("n1", "n2"))
    seen: list[Bucket] = []
    for node in cluster.nodes.values():
        node.buckets.watchers.append(seen.append)
    other: Any = (
        second.deleted_buckets.purge("b")
        if rival == "purge"
        else second.create_bucket("b", BucketProperties())
    )
    started = []
    for work in rng.sample([first.deleted_buckets.undelete("b"), other], 2):
        started.append(cluster.begin(work))
        cluster.pass_time(rng.uniform(0, 0.015))
    if seed % 2:
        cluster.cut(rng.choice(cluster.names), known=False)
    results = cluster.wait(DeferredList(started, consumeErrors=True))
    assert all(is_done or result.check(DynamoError) for is_done, result in results)
    assert sum(is_done for is_done, _ in results) <= 1
    decided = [state for state in seen if state.exists or not state.retained]
    assert len({state.data_generation for state in decided}) == 1


def test_states_merge_in_any_order_and_keep_a_concurrent_revocation() -> None:
    public = Bucket("b").create(1, 1, BucketProperties(public="read"))
    private, gone = public.change(2, BucketProperties()), retention.delete(public, 3, 100)
    reused = gone.create(5, 5, BucketProperties())
    twice = retention.delete(reused, 6, 100)
    back = retention.undelete(twice, twice.retained[0], 7)
    states = [Bucket("b"), public, private, gone, retention.delete(private, 4, 50), reused, twice]
    for a, b, c in product([*states, back, retention.purge(twice, [2])], repeat=3):
        assert a.merge(b).merge(c) == c.merge(b).merge(a).merge(a)
    assert gone.merge(private).retained[0].bucket.properties.public is None
    assert gone.merge(public.delete(2)).retained == ()


@pytest.mark.long
def test_a_loop_of_deletions_is_bounded_and_spares_the_first_bucket() -> None:
    cluster = deleted()
    for _ in range(10):
        create(cluster)
        delete(cluster)
    retained = cluster.nodes["n3"].buckets.get("b").retained
    assert [each.generation for each in retained] == [1, *range(5, 12)]
