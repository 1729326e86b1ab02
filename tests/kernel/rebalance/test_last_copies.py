"""A ring change never gives up data on the strength of an error."""

import errno
from itertools import product

import pytest
from twisted.internet.defer import fail

from dynamo.errors import Corrupt, MissingChunks, StorageFault
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.rebalance.partition_pull import BLOCKED_RETRY_S
from tests.kernel.rebalance.test_cleanup import clear
from tests.kernel.rebalance.test_disk_recovery import refill, wiped
from tests.kernel.repair import test_isolated_files as isolated
from tests.kernel.replica.test_chunk_verification import BODY, spoil, with_a_spare_copy
from tests.support.cluster import TestCluster
from tests.support.disk import record as make_record
from tests.support.transfers import cluster_of, count, transfer


@pytest.fixture(params=["permission", "I/O error"])
def break_reads(request, monkeypatch):
    """Return a function that makes a node's chunks unreadable until `monkeypatch.undo()`."""

    def read(*_):
        if request.param == "permission":
            return fail(StorageFault("The disk cannot read it."))
        error = Corrupt("The disk cannot read it.")
        error.__cause__ = OSError(errno.EIO, "Input/output error")
        return fail(error)

    return lambda node: monkeypatch.setattr(node.chunks, "read", read)


def only_owner_leaves() -> tuple[TestCluster, str, str]:
    """Return a cluster, the only owner of "k", and its future owner."""
    cluster = cluster_of(2, 2, n=1)
    old, new = cluster.ranking("k")
    cluster.put(old, "k", BODY)
    cluster.change(new)
    return cluster, old, new


def retry(cluster: TestCluster) -> list[str]:
    cluster.pass_time(BLOCKED_RETRY_S)
    return transfer(cluster)


def test_peer_distinguishes_absent_corrupt_and_unreadable_chunks(break_reads) -> None:
    cluster, old, new = only_owner_leaves()
    digest, peer = (
        next(iter(cluster.nodes[old].chunks.stored)),
        cluster.nodes[new].view.replica(old),
    )

    def read() -> type:
        return cluster.wait(peer.read_chunk(digest).addErrback(lambda failure: failure.type))

    spoil(cluster, old)
    assert [read(), read()] == [Corrupt, Corrupt]
    cluster.nodes[old].chunks.delete(digest)
    assert read() is MissingChunks
    break_reads(cluster.nodes[old])
    assert read() is StorageFault


@pytest.mark.parametrize("remedy", ["fix", "store again", "delete"])
def test_unreadable_chunks_block_a_change_until_its_advice_is_followed(
    break_reads, monkeypatch, remedy
) -> None:
    cluster, old, new = only_owner_leaves()
    break_reads(cluster.nodes[old])
    for _ in range(10):
        assert retry(cluster) == []
    why = cluster.nodes[new].transfer.wait_reason()
    assert f"'b/k' cannot be copied: {old}: The disk cannot read it." in why
    if remedy == "fix":
        monkeypatch.undo()
    elif remedy == "store again":
        cluster.put(old, "k", BODY)
    else:
        cluster.delete(old, "k")
    assert retry(cluster) == cluster.names
    assert len(cluster.nodes[new].chunks.stored) == (0 if remedy == "delete" else 2)


def test_an_unreadable_member_can_be_taken_offline_and_removed(break_reads) -> None:
    cluster = cluster_of(3, 3, n=1)
    old, new, third = cluster.ranking("k")
    cluster.put(old, "k", BODY)
    cluster.change(new, third)
    break_reads(cluster.nodes[old])
    assert retry(cluster) == [third]
    cluster.cut(old)
    assert transfer(cluster, new) == []
    cluster.change(new, third, removed=old)
    assert transfer(cluster, new) == [new]


def test_a_recovery_waits_for_unreadable_chunks_across_a_restart(break_reads, monkeypatch) -> None:
    cluster = TestCluster(2, n=2)
    cluster.put("n1", "k", BODY)
    (node,) = wiped(cluster, "n1")
    break_reads(cluster.nodes["n2"])
    for _ in range(3):
        assert not refill(cluster, node)
        assert "'b/k' cannot be copied" in node.refilling.waits_for
        node = cluster.restart("n1")
    monkeypatch.undo()
    assert refill(cluster, node)
    assert len(node.chunks.stored) == 2


@pytest.mark.parametrize("is_hinted", [False, True])
def test_a_damaged_file_moves_with_its_surviving_chunks_and_awaits_repair(is_hinted) -> None:
    cluster = cluster_of(2, 2, n=1)
    old, new = cluster.ranking("k")
    if is_hinted:
        old, new = new, old
        cluster.cut(new)
    cluster.put(old, "k", BODY)
    cluster.heal()
    stored = cluster.nodes[old].chunks.stored
    digest = min(stored)
    data = stored.pop(digest)
    cluster.change(new)
    assert transfer(cluster) == cluster.names
    assert cluster.nodes[new].owned("k").siblings()
    assert cluster.nodes[new].chunks.stored == stored
    stored[digest] = data
    cluster.mend(new)
    assert cluster.nodes[new].chunks.has(digest)


def test_a_leaving_member_stays_until_an_owner_has_intact_chunks(break_reads, monkeypatch) -> None:
    """The Merkle trees are equal, so the owner that stays pulls nothing."""
    cluster = cluster_of(2, 2, n=2)
    cluster.put("n1", "k", BODY)
    spoil(cluster, "n2")
    break_reads(cluster.nodes["n1"])
    cluster.change("n2")
    for _ in range(3):
        assert retry(cluster) == ["n2"]
    assert "'b/k' cannot be handed over" in cluster.nodes["n1"].transfer.wait_reason()
    monkeypatch.undo()
    assert retry(cluster) == cluster.names
    assert cluster.nodes["n2"].chunks.stored == cluster.nodes["n1"].chunks.stored


def test_a_leaving_member_hands_over_records_that_it_does_not_own() -> None:
    cluster, owner, other = with_a_spare_copy()
    spoil(cluster, owner)
    cluster.change(*(name for name in cluster.names if name != other))
    assert transfer(cluster) == cluster.names
    assert cluster.nodes[owner].chunks.stored == cluster.nodes[other].chunks.stored


def test_a_leaving_member_hands_over_files_of_a_bucket_that_was_recreated_meanwhile() -> None:
    cluster, keys = isolated.made_again(n=1), [f"k{i}" for i in range(12)]
    for key in keys:
        cluster.put("n1", key)
    cluster.heal()
    isolated.hear(cluster)
    cluster.found(*cluster.names)
    cluster.change(*isolated.OTHERS)
    assert transfer(cluster) == cluster.names
    for key in keys:
        assert any(cluster.nodes[name].owned(key).siblings() for name in isolated.OTHERS)


def test_the_cleanup_keeps_a_record_whose_owner_has_a_corrupt_one() -> None:
    cluster = cluster_of(2, 2, n=1)
    owner, other = cluster.ranking("k")
    cluster.put(owner, "k", b"small", options={"n": 2, "w": 2})
    cluster.nodes[owner].damage("k")
    assert clear(cluster, other) == 0
    cluster.mend(owner)
    cluster.pass_time(BLOCKED_RETRY_S)
    assert clear(cluster, other) == 1
    assert cluster.bodies(owner, "k") == [b"small"]


def test_a_recovery_copies_each_key_with_the_conflict_rule_of_its_own_bucket(monkeypatch) -> None:
    """The source lists few keys at a time, and the two buckets share each batch."""
    monkeypatch.setattr("dynamo.kernel.replica.tree_responder.KEYS_MAX", 3)
    cluster = TestCluster(2, n=2, partitions=1)
    cluster.found(*cluster.names)
    cluster.run(
        cluster.nodes["n1"].coordinator.create_bucket("last", BucketProperties(conflicts="latest"))
    )
    node = cluster.wipe("n2")
    keys = ["k" * 900 + str(number) for number in range(5)]
    for bucket, key, (stamp, name) in product(("b", "last"), keys, enumerate(cluster.names, 1)):
        records = cluster.nodes[name].records
        bucket_id = records.buckets.get(bucket).bucket_id
        cluster.wait(records.merge(bucket_id, key.encode(), make_record(name, name, stamp)))
    count(cluster)
    while cluster.run(node.disk_recovery.step()):
        pass
    assert node.node_state.has_all_data
    assert [len(node.owned(key).siblings()) for key in keys] == [2] * 5
    assert [node.owned(key, "last").context for key in keys] == [{"n1": 1, "n2": 1}] * 5
    assert [len(node.owned(key, "last").siblings()) for key in keys] == [1] * 5


@pytest.mark.parametrize("damaged_key", ["k0", "k1", "k2"])
def test_one_corrupt_record_keeps_a_recovery_open_whatever_follows_it(damaged_key, monkeypatch):
    monkeypatch.setattr("dynamo.kernel.replica.tree_responder.PULL_BYTES", 1)
    cluster = TestCluster(2, n=2, partitions=1)
    cluster.found(*cluster.names)
    keys = ["k0", "k1", "k2"]
    for key in keys:
        cluster.put("n1", key)
    node = cluster.wipe("n2")
    count(cluster)
    cluster.nodes["n1"].damage(damaged_key)
    while cluster.run(node.disk_recovery.step()):
        pass
    assert [key for key in keys if not node.owned(key).siblings()] == [damaged_key]
    assert not node.node_state.has_all_data
    assert damaged_key in node.disk_recovery.failure_reason()
