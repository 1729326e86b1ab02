"""A node that lost its disk gets its records back from the other owners."""

from typing import Any

import pytest

from dynamo.errors import NotReady, QuorumNotMet
from dynamo.features.conditional_writes.messages import TakeOver
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.record import Record
from dynamo.kernel.rebalance.partition_pull import ROUND_MAX
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.wire import peer_messages, tree_messages
from tests.kernel.repair.test_anti_entropy import write
from tests.support.cluster import TestCluster, body_of, ring_of
from tests.support.cluster_node import TestNode
from tests.support.transfers import count


def wiped(cluster: TestCluster, *names: str) -> list[TestNode]:
    """Restart these nodes with empty disks and new actor names."""
    return [cluster.wipe(name) for name in names]


def refill(cluster: TestCluster, *nodes: TestNode, steps: int = 2000) -> bool:
    """Run the recovery of these nodes and return whether all of them have everything back."""
    count(cluster)
    for _ in range(steps):
        busy = [cluster.run(node.disk_recovery.step()) for node in nodes]
        if all(node.node_state.has_all_data for node in nodes):
            return True
        if not any(busy):
            return False
    return False


def equal(cluster: TestCluster, key: str) -> Record:
    """Check that all owners hold the same record for a key, and return it."""
    copies = [node.owned(key) for node in cluster.nodes.values()]
    assert copies[0] == copies[1] == copies[2], key
    return copies[0]


def test_all_records_and_chunks_come_back_in_batches() -> None:
    cluster = TestCluster(3)
    for i in range(300):
        cluster.put("n1", f"k{i}", b"%d" % i)
    cluster.put("n2", "big", body_of(2 * CHUNK_BYTES + 5))
    cluster.put("n2", "gone")
    cluster.delete("n2", "gone")
    cluster.pass_time(2)
    (node,) = wiped(cluster, "n1")
    cluster.sent.clear()
    assert refill(cluster, node)
    for key in [*(f"k{i}" for i in range(300)), "big"]:
        assert equal(cluster, key).siblings()
    assert not equal(cluster, "gone").siblings()
    assert cluster.stream("n1", "big", r=1) == body_of(2 * CHUNK_BYTES + 5)
    sent = [type(op) for _, _, op in cluster.sent]
    assert sent.count(tree_messages.Pull) <= 64, "one for each partition"
    assert {who for who, _, op in cluster.sent if isinstance(op, peer_messages.Merge)} == set()
    asked = {to for _, to, op in cluster.sent if isinstance(op, tree_messages.Pull)}
    assert asked == {"n2", "n3"}, "the work is shared"
    assert node.refilling.bytes > 2 * CHUNK_BYTES
    assert not node.node_state.is_refilling
    node = cluster.restart("n1")
    assert node.node_state.has_all_data


@pytest.mark.long
def test_a_recovery_counts_as_restoring_until_it_has_ended() -> None:
    cluster = TestCluster(3)
    for i in range(300):
        cluster.put("n1", f"k{i}")
    cluster.pass_time(2)
    (node,) = wiped(cluster, "n1")
    assert node.disk_recovery.is_restoring()
    assert refill(cluster, node)
    assert (node.disk_recovery.is_restoring(), node.disk_recovery.progress()) == (False, (0, 0))


def test_during_recovery_a_response_depends_on_all_other_live_owners() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "k")
    cluster.pass_time(2)
    (node,) = wiped(cluster, "n1")
    bucket_id = node.buckets.get("b").bucket_id
    assert sorted(node.read_dependencies.members_awaited(bucket_id, b"k")) == ["n2", "n3"]
    assert sorted(node.read_dependencies.members_awaited_for_listing(bucket_id)) == ["n2", "n3"]
    cluster.told("n1", "n2", "suspect")
    assert sorted(node.read_dependencies.members_awaited(bucket_id, b"k")) == ["n2", "n3"]
    cluster.told("n1", "n2", "dead")
    assert node.read_dependencies.members_awaited(bucket_id, b"k") == ("n3",)
    assert node.read_dependencies.members_awaited_for_listing(bucket_id) == ("n3",)
    cluster.told("n1", "n2", "alive")
    assert refill(cluster, node)
    assert (
        node.read_dependencies.members_awaited(bucket_id, b"k")
        == node.read_dependencies.members_awaited_for_listing(bucket_id)
        == ()
    )


def test_a_node_that_does_not_know_its_actor_name_depends_on_all_members() -> None:
    cluster = TestCluster(5)
    cluster.put("n1", "k")
    (node,) = wiped(cluster, "n1")
    node.node_state.actor, node.node_state.is_refilling = "", False
    bucket_id = node.buckets.get("b").bucket_id
    assert node.read_dependencies.members_awaited(bucket_id, b"k") == ("n2", "n3", "n4", "n5")
    assert node.read_dependencies.members_awaited_for_listing(bucket_id) == ("n2", "n3", "n4", "n5")
    assert not cluster.run(node.disk_recovery.step())


def test_wiped_node_serves_no_read_before_it_knows_its_ring() -> None:
    """Its answer would count as that of an owner that never had the file."""
    cluster = TestCluster(3)
    cluster.put("n1", "k")
    node = cluster.start("n1", wipe=True)
    node.node_state.actor, node.view.ring = "", ring_of((), cluster.partitions, 3)
    bucket_id = cluster.nodes["n2"].buckets.get("b").bucket_id
    for op in (
        peer_messages.Read(bucket_id, b"k", True, strict=True),
        peer_messages.Scan(bucket_id, b"", b"", 10),
    ):
        with pytest.raises(NotReady):
            cluster.wait(cluster.nodes["n2"].view.replica("n1").call(op))


def test_reads_are_not_delayed_during_recovery() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "k", b"x")
    cluster.pass_time(2)
    wiped(cluster, "n1")
    for r in (1, 2, 3):
        for name in cluster.names:
            began = cluster.clock.seconds()
            assert cluster.bodies(name, "k", r=r)[0] == b"x"
            assert cluster.clock.seconds() - began < 0.05, (name, r)


def test_a_recovering_node_also_reads_from_suspect_peers_immediately() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "k", b"x")
    cluster.pass_time(2)
    wiped(cluster, "n1")
    for name in ("n2", "n3"):
        cluster.told("n1", name, "suspect")
    began = cluster.clock.seconds()
    assert cluster.bodies("n1", "k", r=1) == [b"x"]
    assert cluster.clock.seconds() - began < 0.05


def test_two_wiped_nodes_recover_from_the_third() -> None:
    cluster = TestCluster(3)
    for i in range(40):
        cluster.put("n1", f"k{i}")
    cluster.pass_time(2)
    first, second = wiped(cluster, "n1", "n2")
    assert refill(cluster, first, second)
    for i in range(40):
        assert equal(cluster, f"k{i}").siblings()


def test_anti_entropy_skips_a_node_during_its_recovery() -> None:
    cluster = TestCluster(3)
    for i in range(40):
        cluster.put("n1", f"k{i}")
    cluster.pass_time(2)
    (node,) = wiped(cluster, "n1")
    cluster.compare_all()
    assert not any(node.owned(f"k{i}").has_history() for i in range(40))
    assert refill(cluster, node)
    write(cluster, "n1", "new")
    cluster.pass_time(10)
    cluster.compare_all()
    assert equal(cluster, "new").siblings(), "afterwards it takes part again"


def test_recovery_continues_when_an_absent_owner_is_back() -> None:
    cluster = TestCluster(3)
    write(cluster, "n3", "k")
    cluster.cut("n3")
    (node,) = wiped(cluster, "n1")
    for name in ("n2", "n3"):
        cluster.told("n1", name, "dead" if name == "n3" else "alive")
    assert not refill(cluster, node)
    assert node.refilling.partitions_left == 64
    bucket_id = node.buckets.get("b").bucket_id
    cluster.heal("n3")
    assert node.read_dependencies.members_awaited(bucket_id, b"k") == ("n3",)
    node.disk_recovery.member_appeared("n3")
    assert refill(cluster, node)
    assert node.owned("k").siblings()


def test_a_strict_read_fails_if_only_absent_nodes_may_have_the_file() -> None:
    """Two nodes stored the write. Then one lost its disk, and the other went down. The third node
    must not say that there is no file. The same holds for listings."""
    cluster = TestCluster(3)
    cluster.cut("n3")
    cluster.put("n1", "k", b"x")
    cluster.heal("n3")
    cluster.cut("n2")
    wiped(cluster, "n1")
    cluster.told("n1", "n2", "dead")
    for at in ("n1", "n3"):
        assert cluster.live(at, "k") == (), "a sloppy read is content with the nodes that are up"
        with pytest.raises(QuorumNotMet):
            cluster.live(at, "k", quorum="strict")
        with pytest.raises(QuorumNotMet):
            listed(cluster, at, quorum="strict")
    cluster.heal("n2")
    for at in cluster.names:
        assert cluster.bodies(at, "k", quorum="strict") == [b"x"]
        assert listed(cluster, at, quorum="strict") == ["k"]


def listed(cluster: TestCluster, at: str, **options: Any) -> list[str]:
    coordinator = cluster.nodes[at].coordinator
    page = cluster.run(
        coordinator.list(
            "b", prefix="", delimiter="", start_after="", limit=9, options=RequestOptions(**options)
        )
    )
    return [entry.key for entry in page.objects]


def test_a_record_with_a_lost_chunk_does_not_block_the_others() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "big", body_of(CHUNK_BYTES))
    for i in range(100):
        cluster.put("n1", f"k{i}")
    cluster.pass_time(2)
    digest = next(iter(cluster.nodes["n2"].owned("big").chunk_digests()))
    kept = {name: cluster.nodes[name].chunks.stored.pop(digest) for name in ("n2", "n3")}
    (node,) = wiped(cluster, "n1")
    assert refill(cluster, node)
    for i in range(100):
        assert equal(cluster, f"k{i}").siblings()
    assert node.owned("big").siblings()
    cluster.nodes["n3"].chunks.stored[digest] = kept["n3"]
    cluster.mend("n1")
    assert node.chunks.has(digest), "it was queued for repair"


def test_only_a_limited_number_of_partitions_is_compared_at_once() -> None:
    cluster = TestCluster(3, partitions=1024)
    (node,) = wiped(cluster, "n1")
    cluster.sent.clear()
    assert refill(cluster, node)
    sizes = [len(op.roots) for _, _, op in cluster.sent if not isinstance(op, TakeOver)]
    assert sum(sizes) == 2 * 1024
    assert max(sizes) <= ROUND_MAX


def test_recovery_of_a_disk_restored_from_a_backup_continues_after_a_restart() -> None:
    cluster = TestCluster(3)
    node = cluster.nodes["n1"]
    done = node.node_state.start_actor_epoch(70_000, refill=True)
    assert not node.node_state.has_all_data, (
        "recovery is needed even before the new epoch is on disk"
    )
    cluster.wait(done)
    node = cluster.restart("n1")
    assert not node.node_state.has_all_data
    assert refill(cluster, node)
    assert cluster.restart("n1").node_state.has_all_data


def test_a_second_recovery_compares_everything_again() -> None:
    """Records that were complete after the first one may be lost by now."""
    cluster = TestCluster(3)
    cluster.put("n1", "k")
    cluster.pass_time(2)
    (node,) = wiped(cluster, "n1")
    assert refill(cluster, node)
    cluster.wait(node.node_state.start_actor_epoch(70_000, refill=True))
    bucket_id = node.buckets.get("b").bucket_id
    assert sorted(node.read_dependencies.members_awaited(bucket_id, b"k")) == ["n2", "n3"]
    assert refill(cluster, node)


@pytest.mark.parametrize("during_a_pull", [False, True])
def test_a_recovery_starts_over_if_the_node_misses_more_before_its_end(during_a_pull: bool) -> None:
    """For example, the node was cut off while the ring changed."""
    cluster = TestCluster(3)
    cluster.put("n1", "k")
    cluster.pass_time(2)
    (node,) = wiped(cluster, "n1")
    cluster.cut("n3")
    bucket_id, recovery = node.buckets.get("b").bucket_id, node.disk_recovery

    def awaited() -> list[str]:
        return sorted(node.read_dependencies.members_awaited(bucket_id, b"k", strict=True))

    if during_a_pull:
        count(cluster)
        steps = [cluster.begin(recovery.step())]
        while not recovery.puller.active_pull_progress(0.0):
            cluster.pass_time(0.001)
            steps += [cluster.begin(recovery.step())] if steps[-1].called else []
        node.node_state.begin_refill()
        cluster.wait(steps[-1])
    else:
        assert not refill(cluster, node)
        assert awaited() == ["n3"]
        cluster.wait(node.layout_store.adopt(Layout(1, 1), needs_refill=True))
    assert awaited() == ["n2", "n3"]
    assert not refill(cluster, node)
    assert awaited() == ["n3"]
    cluster.heal("n3")
    recovery.member_appeared("n3")
    assert refill(cluster, node)


def test_a_read_through_a_recovering_node_takes_one_round_trip() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "k", b"x")
    cluster.pass_time(2)
    wiped(cluster, "n1")
    link = cluster.link("n1", "n2")
    began = cluster.clock.seconds()
    assert cluster.live("n1", "k", r=2)
    assert cluster.clock.seconds() - began < 3 * link.delay


def test_new_writes_of_a_wiped_node_get_later_timestamps_than_its_lost_ones() -> None:
    cluster = TestCluster(3, conflicts="latest")
    ahead = cluster.wall_ms() + 3_600_000
    write(cluster, "n2", "k", b"old", stamp=ahead << 16, latest=True)
    cluster.compare_all()
    wiped(cluster, "n1")
    for body, context in ((b"blind", None), (b"seen", {"n2": 1})):
        cluster.put("n1", "k", body, context=context)
        assert cluster.bodies("n2", "k", r=3) == [body]
