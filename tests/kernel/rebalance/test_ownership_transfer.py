"""Before the ring changes, the future owners copy their records from all nodes that have them."""

import itertools
from functools import partial

import pytest

from dynamo.errors import NotReady
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.rebalance import partition_pull, pull_pass
from dynamo.kernel.rebalance.partition_pull import (
    BLOCKED_RETRY_S,
    DISK_FULL_MESSAGE,
    GRANT_S,
    RETRY_S,
)
from dynamo.kernel.replica.transfer import other_members
from dynamo.kernel.wire import peer_messages, tree_messages
from tests.kernel.repair.test_anti_entropy import write
from tests.support.cluster import TestCluster, body_of
from tests.support.cluster_node import TestNode
from tests.support.transfers import (
    KEYS,
    cluster_of,
    count,
    emptied,
    fill,
    fill_up,
    owners_to_be,
    transfer,
)


def check(cluster: TestCluster, keys: int = KEYS) -> None:
    """Check that every future owner has every key."""
    for i in range(keys):
        for name in owners_to_be(cluster, f"k{i}"):
            assert cluster.nodes[name].owned(f"k{i}").siblings(), (name, i)


def asked(cluster: TestCluster, node: TestNode, kind: type) -> set[str]:
    return {to for who, to, op in cluster.sent if who == node.name and isinstance(op, kind)}


def test_a_joining_node_copies_the_keys_it_will_own_and_reports_it_once() -> None:
    cluster = cluster_of(3, 4)
    fill(cluster)
    cluster.put("n1", "big", body_of(2 * CHUNK_BYTES + 5))
    cluster.put("n1", "gone")
    cluster.delete("n2", "gone")
    cluster.pass_time(2)
    cluster.change("n1", "n2", "n3", "n4")
    cluster.sent.clear()
    assert transfer(cluster) == cluster.names
    check(cluster)
    node = cluster.nodes["n4"]
    assert asked(cluster, node, tree_messages.TreeRoots) == {"n1", "n2", "n3"}, "every owner"
    assert not asked(cluster, node, peer_messages.Merge), "it sends no records itself"
    for name in owners_to_be(cluster, "big"):
        assert cluster.stream(name, "big", r=1) == body_of(2 * CHUNK_BYTES + 5)
    for name in owners_to_be(cluster, "gone"):
        assert cluster.nodes[name].owned("gone").is_tombstone()
    assert transfer(cluster) == cluster.names
    assert node.view.layouts.said == [2], "once"
    held = [i for i in range(KEYS) if node.owned(f"k{i}").has_history()]
    assert held == [i for i in range(KEYS) if "n4" in owners_to_be(cluster, f"k{i}")]
    assert [n.view.layouts.said for n in cluster.nodes.values()] == [[2]] * 4


def test_a_member_that_gains_partitions_copies_their_keys() -> None:
    cluster = cluster_of(5, 5)
    fill(cluster)
    cluster.change("n1", "n2", "n3", "n4")
    assert transfer(cluster) == cluster.names
    check(cluster)
    assert cluster.nodes["n1"].transfer.puller.state.keys


def test_a_change_does_not_report_the_bytes_of_an_unfinished_one_before_it() -> None:
    cluster = cluster_of(3, 5)
    fill(cluster)
    count(cluster)
    task = cluster.nodes["n4"].transfer
    state = task.puller.state
    cluster.change("n1", "n2", "n3", "n4")
    for _ in range(2):
        cluster.run(task.step())
    earlier_bytes = state.bytes
    assert earlier_bytes
    assert not state.is_done
    cluster.change("n1", "n2", "n3", "n4", "n5")
    transfer(cluster)
    progress = task.copy_progress(0.0)
    assert progress is not None
    assert 0 < progress.bytes == state.bytes - earlier_bytes


def test_a_new_owner_names_the_present_ones_if_others_read_by_the_new_ring_too_early() -> None:
    """They do so if the reads switched while the new owner was down. The answers of a member that
    owned the key before count alone."""
    cluster = cluster_of(4, 4)
    first, second, third, new = cluster.ranking("k")
    cluster.change(second, third, new)
    bucket_id = cluster.nodes[new].buckets.get("b").bucket_id
    for name, awaited in ((new, {first, second, third}), (second, set())):
        node = cluster.nodes[name]
        assert node.read_dependencies.members_awaited(bucket_id, b"k") == ()
        assert node.read_dependencies.members_awaited_for_listing(bucket_id) == ()
        node.view.is_asked_early = True
        assert set(node.read_dependencies.members_awaited(bucket_id, b"k")) == awaited
    listed = cluster.nodes[new].read_dependencies.members_awaited_for_listing(bucket_id)
    assert set(listed) == {first, second, third}


def test_copying_waits_until_all_running_members_use_the_new_layout() -> None:
    """Until then, a member may still send writes to the present owners only."""
    cluster = cluster_of(3, 4)
    fill(cluster)
    cluster.change("n1", "n2", "n3", "n4")
    cluster.nodes["n2"].view.layouts.stuck_at = 1
    cluster.sent.clear()
    assert transfer(cluster) == []
    assert cluster.sent == []
    why = cluster.nodes["n4"].transfer.wait_reason()
    assert why == "Waiting until n2 uses version 2 of the layout."
    cluster.told("n4", "n2", "suspect")
    assert transfer(cluster, "n4") == [], "n2 may still be up"
    assert cluster.sent == []
    cluster.told("n4", "n2", "alive")
    cluster.nodes["n2"].view.layouts.stuck_at = None
    assert transfer(cluster) == cluster.names
    assert cluster.nodes["n4"].transfer.wait_reason() == ""
    check(cluster)


@pytest.mark.parametrize("seen_late", [True, False])
def test_keys_are_copied_again_after_a_member_with_an_old_layout_returns(
    seen_late: bool,
) -> None:
    """The member may have sent writes to the present owners only."""
    cluster = cluster_of(4, 5)
    cluster.believe("n3", "dead")
    cluster.change(*cluster.names)
    node = cluster.nodes["n5"]
    assert "n5" in transfer(cluster)
    key = next(f"k{i}" for i in range(100) if "n5" in owners_to_be(cluster, f"k{i}"))
    write(cluster, next(o for o in cluster.ranking(key)[:3] if o != "n3"), key)
    transfer(cluster)
    assert not node.owned(key).has_history(), "new writes are not copied after the transfer"
    cluster.nodes["n3"].view.layouts.stuck_at = 1
    cluster.believe("n3", "alive")
    node.transfer.member_appeared("n3")
    if seen_late:
        cluster.run(node.transfer.step())
    cluster.nodes["n3"].view.layouts.stuck_at = None
    transfer(cluster)
    assert node.owned(key).siblings()


def test_copying_continues_without_a_dead_source_if_a_majority_of_owners_is_up() -> None:
    cluster = cluster_of(3, 4)
    fill(cluster)
    cluster.change("n1", "n2", "n3", "n4")
    node = cluster.nodes["n4"]
    count(cluster)
    for _ in range(4):
        cluster.run(node.transfer.step())
    cluster.cut("n2")
    assert transfer(cluster, "n1", "n3", "n4") == ["n1", "n3", "n4"]
    for i in range(KEYS):
        assert node.owned(f"k{i}").siblings() or "n4" not in owners_to_be(cluster, f"k{i}")


def test_copying_waits_for_a_majority_of_the_owners_and_reports_it() -> None:
    cluster = cluster_of(3, 4)
    fill(cluster)
    write(cluster, "n2", "only")
    cluster.cut("n2")
    cluster.cut("n3")
    cluster.change("n1", "n2", "n3", "n4")
    assert transfer(cluster, "n1", "n4") == ["n1"]
    node = cluster.nodes["n4"]
    why = node.transfer.wait_reason()
    assert "partitions wait for n2, n3, because too few of their owners are up. Start" in why
    progress = node.transfer.copy_progress(cluster.clock.seconds())
    assert progress is not None
    assert progress.partitions_left > 0, "it is not shown as done"
    cluster.heal("n2")
    cluster.told("n2", "n3", "dead")
    node.transfer.member_appeared("n2")
    assert transfer(cluster, "n1", "n2", "n4") == ["n1", "n2", "n4"]
    assert node.owned("only").siblings() or "n4" not in owners_to_be(cluster, "only")


def test_a_member_that_is_being_removed_is_not_waited_for() -> None:
    cluster = cluster_of(4, 4)
    fill(cluster)
    cluster.cut("n4")
    cluster.change("n1", "n2", "n3")
    assert transfer(cluster, "n1", "n2", "n3") == ["n1", "n2", "n3"]
    check(cluster)


@pytest.mark.parametrize("who", ["n1", "n4"])
def test_copying_continues_after_a_crash_of_either_side(who: str) -> None:
    cluster = cluster_of(3, 4)
    fill(cluster)
    cluster.change("n1", "n2", "n3", "n4")
    node = cluster.nodes["n4"]
    count(cluster)
    cluster.run(node.transfer.step())
    stepping = cluster.begin(node.transfer.step())
    cluster.pass_time(0.0035)
    cluster.restart(who)
    stepping.addErrback(lambda _: None)
    cluster.pass_time(RETRY_S + 10)
    assert transfer(cluster) == cluster.names
    check(cluster)


def test_a_source_that_failed_is_asked_again_after_a_pause() -> None:
    cluster = cluster_of(3, 4)
    fill(cluster)
    cluster.link("n4", "n2").down = True
    cluster.change("n1", "n2", "n3", "n4")
    assert transfer(cluster) == ["n1", "n2", "n3"]
    why = cluster.nodes["n4"].transfer.wait_reason()
    assert why == "Not all data of n2 is copied yet. Retrying shortly."
    cluster.link("n4", "n2").down = False
    assert transfer(cluster) == ["n1", "n2", "n3"], "not at once"
    cluster.pass_time(RETRY_S)
    assert transfer(cluster) == cluster.names
    check(cluster)


def test_a_source_that_fails_during_a_pull_is_asked_again_after_a_pause() -> None:
    cluster = cluster_of(3, 4)
    fill(cluster)
    link = cluster.link("n4", "n2")
    link.refuse = lambda op: NotReady("no") if isinstance(op, tree_messages.Pull) else None
    cluster.change("n1", "n2", "n3", "n4")
    assert transfer(cluster) == ["n1", "n2", "n3"]
    pulls = [op for _, to, op in cluster.sent if isinstance(op, tree_messages.Pull)]
    link.refuse = lambda op: None
    assert transfer(cluster) == ["n1", "n2", "n3"]
    now = [op for _, to, op in cluster.sent if isinstance(op, tree_messages.Pull)]
    assert len(now) == len(pulls), "not at once"
    cluster.pass_time(RETRY_S)
    assert transfer(cluster) == cluster.names
    check(cluster)


def test_chunks_are_fetched_from_members_of_both_rings() -> None:
    cluster = cluster_of(3, 4)
    cluster.change("n2", "n3", "n4")
    names = [replica.name for replica in other_members(cluster.nodes["n1"].view, "n2")]
    assert names == ["n3", "n4"]


def test_a_record_with_lost_chunks_does_not_block_a_ring_change() -> None:
    """It stays listed. A corrupt record is waited for, because it can be repaired."""
    cluster = cluster_of(3, 4)
    cluster.change("n1", "n2", "n3", "n4")
    keys = [f"k{i}" for i in range(100) if "n4" in owners_to_be(cluster, f"k{i}")]
    cluster.change("n1", "n2", "n3")
    lost, rotten = keys[:2]
    cluster.put("n1", lost, body_of(CHUNK_BYTES))
    write(cluster, "n2", rotten)
    cluster.pass_time(1)
    for name in ("n1", "n2", "n3"):
        cluster.nodes[name].chunks.stored.clear()
    cluster.nodes["n2"].damage(rotten)
    cluster.change("n1", "n2", "n3", "n4")
    node = cluster.nodes["n4"]
    assert transfer(cluster) == ["n1", "n2", "n3"]
    assert node.transfer.puller.state.partitions_left == 1
    assert f"'b/{rotten}' cannot be copied: its record on n2" in node.transfer.wait_reason()
    for _ in range(4):
        cluster.pass_time(BLOCKED_RETRY_S)
        assert transfer(cluster) == ["n1", "n2", "n3"]
    assert {
        pair[1] for pairs in node.transfer.puller.state.incomplete_pairs() for pair in pairs
    } == {"n2"}
    cluster.scrub("n2")
    cluster.put("n1", rotten, b"again")
    cluster.pass_time(BLOCKED_RETRY_S)
    assert transfer(cluster) == cluster.names
    assert node.owned(rotten).siblings()
    assert node.owned(lost).siblings()


def test_a_member_that_still_recovers_its_data_is_no_source() -> None:
    """Its Merkle trees would say that there is nothing to copy."""
    cluster = cluster_of(3, 4)
    fill(cluster)
    found = cluster.nodes["n1"].view
    lost = cluster.wipe("n2")
    lost.view.layout, lost.view.ring = found.layout, found.ring
    cluster.change("n1", "n2", "n3", "n4")
    assert transfer(cluster, "n4") == []
    lacking = cluster.nodes["n4"].transfer.puller.state.incomplete_pairs()
    assert {pair[1] for pairs in lacking for pair in pairs} == {"n2"}
    why = cluster.nodes["n4"].transfer.wait_reason()
    assert why.startswith("n2 must first build its Merkle trees, recover lost data")
    while cluster.run(lost.disk_recovery.step()):
        pass
    assert lost.node_state.has_all_data
    cluster.pass_time(RETRY_S)
    assert transfer(cluster, "n4") == ["n4"]


def test_future_owner_without_space_reports_it_and_continues_when_it_has_space() -> None:
    cluster = cluster_of(3, 4)
    fill(cluster)
    node = cluster.nodes["n4"]
    node.engine.bytes_max = 0
    cluster.change("n1", "n2", "n3", "n4")
    assert transfer(cluster, "n4") == []
    assert node.transfer.wait_reason() == DISK_FULL_MESSAGE
    node.engine.bytes_max = None
    cluster.pass_time(RETRY_S)
    assert transfer(cluster) == cluster.names
    check(cluster)


def test_a_disk_recovery_and_the_removal_of_a_dead_member_do_not_block_each_other() -> None:
    """While n2 is down it may have the only copy of a record, so n4 cannot finish its recovery. The
    removal of n2 must still go on. If n2 comes back before the ring has changed, n4 asks it too."""
    cluster = cluster_of(5, 5)
    fill(cluster)
    cluster.cut("n2")
    node = emptied(cluster, "n4")
    cluster.told("n4", "n2", "dead")
    fill_up(cluster, node)
    assert not node.node_state.has_all_data
    assert "n2, which is down and may have the only replica" in node.disk_recovery.wait_reason()
    cluster.change("n1", "n3", "n4", "n5", removed="n2")
    up = ["n1", "n3", "n4", "n5"]
    fill_up(cluster, node)
    assert not node.node_state.has_all_data, "n2 may yet come back"
    assert node.disk_recovery.wait_reason() == ""
    assert transfer(cluster, *up) == up
    check(cluster)
    strict = [cluster.bodies("n4", f"k{i}", quorum="strict") for i in range(KEYS)]
    assert strict == [[b"%d" % i] for i in range(KEYS)]
    cluster.heal("n2")
    bucket_id = node.buckets.get("b").bucket_id
    owned = [k for k in range(KEYS) if {"n2", "n4"} <= {*cluster.ranking(f"k{k}")[:3]}]
    assert all("n2" in node.read_dependencies.members_awaited(bucket_id, b"k%d" % k) for k in owned)
    cluster.cut("n2")
    cluster.switch()
    fill_up(cluster, node)
    assert node.node_state.has_all_data


def test_a_future_owner_waits_for_a_source_that_recovers_its_data() -> None:
    """A present owner only compares its data with n4, so it does not have to wait."""
    cluster = cluster_of(5, 6)
    fill(cluster)
    cluster.cut("n2")
    node = emptied(cluster, "n4")
    cluster.told("n4", "n2", "dead")
    fill_up(cluster, node)
    cluster.change(*cluster.names)
    ring = node.view.ring
    shared = [p for p in range(64) if {"n2", "n4"} <= {*ring.owners(p, 3)}]
    alone = [p for p in range(64) if "n4" in ring.owners(p, 3) and p not in shared]
    assert all(node.read_dependencies.is_pair_recovering((p, "n6", 3)) for p in shared)
    assert not any(node.read_dependencies.is_pair_recovering((p, "n6", 3)) for p in alone)
    others_of = [(p, o, 3) for p in shared for o in ring.owners(p, 3) if o not in ("n2", "n4")]
    assert not any(node.read_dependencies.is_pair_recovering(pair) for pair in others_of)


def test_each_new_layout_starts_the_copying_again() -> None:
    cluster = cluster_of(3, 5)
    fill(cluster)
    cluster.change("n1", "n2", "n3", "n4")
    assert transfer(cluster) == cluster.names
    cluster.change(*cluster.names)
    assert transfer(cluster) == cluster.names
    check(cluster)
    assert cluster.nodes["n4"].view.layouts.said == [2, 3]
    cluster.switch()
    assert transfer(cluster) == []
    assert cluster.nodes["n4"].transfer.copy_progress(cluster.clock.seconds()) is None
    assert cluster.nodes["n4"].view.layouts.said == [2, 3], "there is nothing to report"


def test_a_node_that_gains_nothing_reports_this_immediately() -> None:
    cluster = cluster_of(3, 4)
    cluster.change("n1", "n2", "n3", "n4")
    cluster.sent.clear()
    node = cluster.nodes["n2"]
    assert not node.merkle_index.is_complete, "it need not even have counted its keys"
    assert not cluster.run(node.transfer.step())
    assert node.view.layouts.said == [2]
    assert cluster.sent == []
    assert not cluster.run(cluster.nodes["n4"].transfer.step())
    assert cluster.nodes["n4"].transfer.wait_reason().startswith("This node is building its")
    assert cluster.nodes["n4"].view.layouts.said == []


def test_transfers_in_progress_are_shown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pull_pass, "KEYS_AT_ONCE", 2)
    cluster = cluster_of(3, 4, partitions=8)
    fill(cluster)
    cluster.change("n1", "n2", "n3", "n4")
    node = cluster.nodes["n4"]
    count(cluster)
    shown: list[list[object]] = []
    while cluster.run(node.transfer.step()):
        moving = node.transfer.transfers(cluster.clock.seconds())
        shown.append([*moving])
        for one in moving:
            assert one.target == "n4"
            assert one.source in ("n1", "n2", "n3")
            assert one.bytes_per_second >= 0
    assert any(shown)
    assert all(len(some) <= 32 for some in shown)
    assert node.transfer.transfers(cluster.clock.seconds()) == []
    assert node.view.layouts.said == [2]


@pytest.mark.parametrize("keys", [120, 1500])
def test_a_step_copies_many_small_partitions_or_a_few_large_ones(
    keys: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So there are few requests and commits even if a partition has few keys, and clients never
    wait for a long step."""
    monkeypatch.setattr(partition_pull, "STEP_KEYS", 64)
    cluster = cluster_of(3, 4, partitions=256)
    fill(cluster, keys)
    cluster.change("n1", "n2", "n3", "n4")
    node = cluster.nodes["n4"]
    count(cluster)
    state, each = node.transfer.puller.state, [0]
    while cluster.run(node.transfer.step()):
        each.append(state.keys)
    brought = [after - before for before, after in itertools.pairwise(each)]
    assert max(brought) <= 3 * 64
    assert sum(brought) == state.keys
    assert sum(1 for n in brought if n) <= 12 + 2 * state.keys / 64
    check(cluster, keys)


def test_a_partition_that_is_mostly_missing_is_listed_without_comparing_trees() -> None:
    """If only a few keys differ, the Merkle trees are compared, and only these keys are listed."""
    cluster = cluster_of(3, 4, partitions=4)
    fill(cluster, 800)
    cluster.change("n1", "n2", "n3", "n4")
    node = cluster.nodes["n4"]
    cluster.sent.clear()
    assert transfer(cluster, "n4") == ["n4"]
    assert not asked(cluster, node, tree_messages.TreeLevel)
    key = next(f"k{i}" for i in range(800) if {"n1", "n4"} <= {*owners_to_be(cluster, f"k{i}")})
    write(cluster, "n1", key, b"later")
    cluster.nodes["n2"].view.layouts.stuck_at = 0
    node.transfer.member_appeared("n2")
    cluster.nodes["n2"].view.layouts.stuck_at = None
    cluster.sent.clear()
    transfer(cluster, "n4")
    assert asked(cluster, node, tree_messages.TreeLevel) == {"n1", "n2", "n3"}, (
        "n4 now has a newer record than n2 and n3"
    )
    listed = [op for _, _, op in cluster.sent if isinstance(op, tree_messages.TreeKeys)]
    assert {len(op.leaves) for op in listed} == {1}


def test_a_transfer_counts_as_restoring_until_the_node_has_reported_the_end() -> None:
    """Meanwhile it has a guaranteed share of the time for background work."""
    cluster = cluster_of(3, 4)
    fill(cluster)
    node = cluster.nodes["n4"]
    assert not cluster.run(node.transfer.step())
    assert (node.transfer.is_restoring(), node.transfer.progress()) == (False, (0, 0))
    cluster.change("n1", "n2", "n3", "n4")
    count(cluster)
    assert cluster.run(node.transfer.step())
    done, left = node.transfer.progress()
    assert node.transfer.is_restoring()
    assert left > 0
    assert transfer(cluster, "n4") == ["n4"]
    assert not node.transfer.is_restoring()
    assert node.transfer.progress() == (done + left, 0)


def test_the_busiest_source_sets_the_rate_of_copying() -> None:
    """Each source reports the share of its time that it can give. A report expires if the source is
    not asked again."""
    cluster = cluster_of(3, 4)
    fill(cluster)
    for name, share in (("n1", 0.25), ("n2", 1.0), ("n3", 0.5)):
        cluster.nodes[name].keeper.share = partial(float, share)
    cluster.change("n1", "n2", "n3", "n4")
    puller = cluster.nodes["n4"].transfer.puller
    assert puller.granted_share() == 1.0
    assert transfer(cluster, "n4") == ["n4"]
    assert puller.granted_share() == 0.25
    cluster.pass_time(GRANT_S)
    assert puller.granted_share() == 1.0


def test_writes_during_the_copying_do_not_delay_its_end() -> None:
    """The future owners get these writes anyway, so one pass through the differences is enough."""
    cluster = cluster_of(3, 4)
    fill(cluster)
    cluster.change("n1", "n2", "n3", "n4")
    node = cluster.nodes["n4"]
    count(cluster)
    for i in range(2000):
        if not cluster.run(node.transfer.step()):
            break
        cluster.put("n1", f"k{i % KEYS}", b"again")
    assert node.view.layouts.said == [2]


def test_only_one_late_member_is_checked_at_a_time() -> None:
    """A node that is done checks the members again only after the health of one has changed."""
    cluster = cluster_of(8, 9)
    cluster.change(*cluster.names)
    node = cluster.nodes["n9"]
    count(cluster)
    for name in ("n4", "n7"):
        cluster.nodes[name].view.layouts.stuck_at = 1
    asked: list[str] = []
    uses = node.view.layouts.acked_layout

    def noted(name: str) -> int:
        asked.append(name)
        return uses(name)

    node.view.layouts.acked_layout = noted  # type: ignore[method-assign]
    cluster.run(node.transfer.step())
    assert "n4" in node.transfer.wait_reason()
    asked.clear()
    cluster.run(node.transfer.step())
    assert set(asked) == {"n4"}
    cluster.nodes["n4"].view.layouts.stuck_at = None
    cluster.run(node.transfer.step())
    assert "n7" in node.transfer.wait_reason()
    cluster.nodes["n7"].view.layouts.stuck_at = None
    assert transfer(cluster, "n9") == ["n9"]
    asked.clear()
    cluster.run(node.transfer.step())
    assert asked == []
    node.view.revision += 1
    cluster.run(node.transfer.step())
    assert set(asked) == set(cluster.names), "some member's health has changed"
