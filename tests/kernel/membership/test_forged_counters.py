"""A false counter in a record or bucket from outside does not change what a node gives out next."""

import pytest

from dynamo.errors import BadRequest
from dynamo.kernel.model.bucket import GENERATIONS_MAX, Bucket, BucketProperties
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.facts import write_fact
from dynamo.kernel.storage.records import actor_epochs
from dynamo.kernel.wire.peer_messages import BucketMerge, Merge
from tests.support.cluster import TestCluster

HUGE = 2**53 - 1


def claim(cluster: TestCluster, key: str, claimed: dict[str, int]) -> None:
    """Make every node merge a record that claims these dots, as a forged context could."""
    cluster.put("n1", key)
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    for node in cluster.nodes.values():
        cluster.wait(node.local.call(Merge(bucket_id, key.encode(), Record(claimed))))


def counters(cluster: TestCluster, key: str) -> list[int]:
    return [version.counter for version in cluster.live("n1", key)]


@pytest.mark.parametrize("claimed", [HUGE, 1_000_000])
def test_a_forged_counter_does_not_spread_to_other_files(claimed: int) -> None:
    """Before the fix, all new files got this counter once the tombstone had been removed."""
    cluster = TestCluster(3)
    for name in cluster.nodes:
        cluster.put(name, f"before-{name}")
    claim(cluster, "k", {"n1": claimed, "n2": claimed, "n3": claimed})
    cluster.delete("n2", "k")
    cluster.pass_time(1)
    assert cluster.reap() == 0
    for name in cluster.nodes:
        cluster.put(name, f"after-{name}")
        assert counters(cluster, f"after-{name}")[0] < 100


def test_a_file_with_a_forged_counter_can_still_be_written() -> None:
    cluster = TestCluster(3)
    claim(cluster, "k", {"n1": HUGE, "n2": HUGE, "n3": HUGE})
    for turn in range(3):
        for name in cluster.nodes:
            found = cluster.get(name, "k").record
            cluster.put(name, "k", b"%d" % turn, context=found.context)
            cluster.pass_time(1)
            assert cluster.bodies("n2", "k") == [b"%d" % turn]
            assert counters(cluster, "k")[0] < 100


def test_a_forged_counter_under_a_slot_name_is_ignored() -> None:
    """Slots are the actor names of dots that an owner reserves for a node without a copy."""
    cluster = TestCluster(5)
    owners, other = cluster.ranking("k")[:3], cluster.ranking("k")[4]
    cluster.put(other, "k")
    claim(cluster, "k", {f"{owner}~1~1~2": HUGE for owner in owners})
    cluster.put(other, "k", b"new")
    assert cluster.bodies(other, "k") == [b"new"]
    assert counters(cluster, "k")[0] < 100


def test_a_forged_counter_that_is_already_on_disk_is_ignored() -> None:
    """It may have been stored at a time when nodes did not yet check counters."""
    cluster = TestCluster(3)
    node = cluster.nodes["n1"]
    floor = HUGE.to_bytes(8) + bytes(8) + b"n1"
    cluster.wait(
        node.records.submit(
            lambda txn, _: write_fact(txn, actor_epochs.DOT_FLOOR, floor), frees_space=True
        )
    )
    cluster.put("n1", "k")
    assert counters(cluster, "k") == [1]


def test_a_forged_generation_of_a_bucket_is_ignored() -> None:
    """A node remembers each deleted generation, so 2**60 of them would use up its memory."""
    cluster = TestCluster(3)
    for node in cluster.nodes.values():
        cluster.wait(node.local.call(BucketMerge((Bucket("b", 2**60, True, 1),))))
    cluster.put("n1", "k", b"as before")
    assert cluster.bodies("n2", "k") == [b"as before"]


@pytest.mark.long
def test_a_bucket_name_that_was_created_too_often_is_rejected() -> None:
    """The error tells the client to use another name."""
    cluster = TestCluster(1)
    cluster.wait(cluster.nodes["n1"].buckets.merge([Bucket("old", GENERATIONS_MAX, True, 1)]))
    with pytest.raises(BadRequest, match="Use another name"):
        cluster.run(cluster.nodes["n1"].coordinator.create_bucket("old", BucketProperties()))
