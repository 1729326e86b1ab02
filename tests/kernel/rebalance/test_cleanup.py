"""A node drops a record that it no longer owns, but only after it has seen that every
owner holds it."""

import json
from itertools import pairwise
from typing import Any

import pytest

from dynamo.errors import NotReady
from dynamo.kernel.background.snapshot_hold import SnapshotHold
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.receipts import Receipt
from dynamo.kernel.rebalance import cleanup as clearing_module
from dynamo.kernel.rebalance.cleanup import RETRY_S
from dynamo.kernel.replica import tree_responder
from dynamo.kernel.storage.records import actor_epochs, purge
from dynamo.kernel.wire import peer_messages, tree_messages
from tests.kernel.repair.test_anti_entropy import write
from tests.support.cluster import API_PORT, TestCluster, body_of
from tests.support.cluster_node import TestNode
from tests.support.s3 import Answer, S3Cluster
from tests.support.transfers import cluster_of, count, fill, transfer

KEYS = 60


def clear(cluster: TestCluster, *names: str, steps: int = 500) -> int:
    """Run the cleanup on these nodes (on all, if none is named) until it has nothing to do.

    Return the number of records dropped so far.
    """
    nodes = [cluster.nodes[name] for name in names or cluster.names]
    count(cluster)
    for _ in range(steps):
        busy = [cluster.run(node.cleanup.step()) for node in nodes]
        if not any(busy):
            return sum(node.cleanup.dropped for node in nodes)
    raise AssertionError("the cleanup does not come to an end")


def grown(keys: int = KEYS) -> TestCluster:
    """Return a cluster to whose ring a fourth node has just been added."""
    cluster = cluster_of(3, 4)
    fill(cluster, keys)
    cluster.change(*cluster.names)
    assert transfer(cluster) == cluster.names
    cluster.switch()
    return cluster


def owners(cluster: TestCluster, key: str) -> tuple[str, ...]:
    return cluster.ranking(key)[:3]


def holders(cluster: TestCluster, key: str) -> set[str]:
    return {n for n, node in cluster.nodes.items() if node.owned(key).has_history()}


def moved(cluster: TestCluster, keys: int = KEYS) -> str:
    """Return a key that has changed owners, so that a former owner still holds it."""
    return next(f"k{i}" for i in range(keys) if "n4" in owners(cluster, f"k{i}"))


def leaver(cluster: TestCluster, key: str) -> TestNode:
    """Return the member that no longer owns the key."""
    return cluster.nodes[next(n for n in cluster.names if n not in owners(cluster, key))]


def test_a_record_that_all_owners_hold_is_dropped_without_being_sent() -> None:
    cluster = grown()
    assert clear(cluster) == 0, "nothing is dropped while the ring changes"
    cluster.end()
    cluster.sent.clear()
    dropped = clear(cluster)
    assert dropped == sum(1 for i in range(KEYS) if "n4" in owners(cluster, f"k{i}")) > 0
    for i in range(KEYS):
        assert holders(cluster, f"k{i}") == set(owners(cluster, f"k{i}"))
    assert {type(op) for _, _, op in cluster.sent} == {tree_messages.TreeKeys, peer_messages.Read}
    assert all(node.cleanup.wait_reason == "" for node in cluster.nodes.values())
    assert cluster.nodes["n1"].cleanup.progress()[1] == 0
    cluster.compare_all()
    assert clear(cluster) == dropped, "and nothing comes back"


def test_nothing_is_dropped_without_an_agreed_layout() -> None:
    cluster = TestCluster(4)
    stranger = cluster.nodes[cluster.ranking("k")[3]]
    write(cluster, stranger.name, "k")
    assert clear(cluster) == 0
    assert stranger.owned("k").has_history()


def test_a_node_that_left_the_ring_keeps_its_records() -> None:
    cluster = cluster_of(4, 4)
    fill(cluster, KEYS)
    cluster.change("n1", "n2", "n3")
    assert transfer(cluster) == cluster.names
    cluster.switch()
    cluster.end()
    held = [i for i in range(KEYS) if cluster.nodes["n4"].owned(f"k{i}").has_history()]
    assert held
    assert clear(cluster) == 0
    assert all(cluster.nodes["n4"].owned(f"k{i}").has_history() for i in held)


@pytest.mark.parametrize("conflicts", ["siblings", "latest"])
def test_an_owner_that_lacks_a_record_gets_it_before_it_is_dropped(conflicts: str) -> None:
    cluster = TestCluster(4, conflicts=conflicts)
    cluster.found(*cluster.names)
    key = "k"
    last = cluster.ranking(key)[3]
    body = body_of(2 * CHUNK_BYTES + 5)
    write(cluster, last, key, body, latest=conflicts == "latest")
    assert clear(cluster, last) == 1
    assert holders(cluster, key) == set(owners(cluster, key))
    digests = cluster.nodes[owners(cluster, key)[0]].owned(key).chunk_digests()
    assert len(digests) == 3
    for name in owners(cluster, key):
        assert set(cluster.nodes[name].chunks.stored) == digests
    cluster.pass_time(1)
    assert cluster.nodes[last].chunks.stored == {}, "its chunks are freed"
    assert cluster.nodes[last].records.totals() == (0, 0)


def test_owners_with_older_or_other_versions_get_the_record_too() -> None:
    """One owner has nothing, one has an older version, and one has a sibling."""
    cluster = TestCluster(4)
    cluster.found(*cluster.names)
    a, b, c, d = cluster.ranking("k")
    first = write(cluster, d, "k", b"old")
    bucket_id = cluster.nodes[a].buckets.get("b").bucket_id
    cluster.wait(cluster.nodes[b].records.merge(bucket_id, b"k", first))
    write(cluster, d, "k", b"new", context=dict(first.context))
    write(cluster, c, "k", b"aside")
    assert clear(cluster, d) == 1
    assert holders(cluster, "k") == {a, b, c}
    bodies = {n: sorted(v.body for v in cluster.nodes[n].owned("k").siblings()) for n in (a, b, c)}
    assert bodies == {a: [b"new"], b: [b"new"], c: [b"aside", b"new"]}


def test_a_record_is_not_sent_to_owners_that_have_a_newer_one() -> None:
    cluster = TestCluster(4)
    cluster.found(*cluster.names)
    a, b, c, d = cluster.ranking("k")
    first = write(cluster, d, "k", b"old")
    bucket_id = cluster.nodes[a].buckets.get("b").bucket_id
    cluster.wait(cluster.nodes[a].records.merge(bucket_id, b"k", first))
    later = write(cluster, a, "k", b"new")
    for name in (b, c):
        cluster.wait(cluster.nodes[name].records.merge(bucket_id, b"k", later))
    cluster.sent.clear()
    assert clear(cluster, d) == 1
    assert not any(isinstance(op, peer_messages.Merge) for _, _, op in cluster.sent)
    assert [v.body for v in cluster.nodes[b].owned("k").siblings()] == [b"new"]


def test_a_record_is_kept_while_one_of_its_owners_is_down() -> None:
    cluster = grown()
    cluster.end()
    key = moved(cluster)
    node, away = leaver(cluster, key), owners(cluster, key)[2]
    cluster.cut(away)
    clear(cluster, node.name)
    assert node.owned(key).has_history()
    assert node.cleanup.wait_reason == f"{away} must be up, to take over records stored here."
    assert node.cleanup.progress()[1] is None
    cluster.heal(away)
    assert node.owned(key).has_history()
    node.cleanup.member_appeared("")
    clear(cluster, node.name)
    assert not node.owned(key).has_history()
    assert node.cleanup.wait_reason == ""


@pytest.mark.parametrize("fault", ["refuses", "full", "forgets"])
def test_a_record_is_kept_if_an_owner_does_not_store_it(fault: str) -> None:
    cluster = TestCluster(4)
    cluster.found(*cluster.names)
    a, b, c, d = cluster.ranking("k")
    write(cluster, d, "k")
    count(cluster)
    if fault == "full":
        cluster.nodes[b].engine.bytes_max = 0
    elif fault == "refuses":
        cluster.link(d, b).refuse = lambda op: (
            NotReady("no") if isinstance(op, peer_messages.Merge) else None
        )
    else:
        done = cluster.nodes[b].local.handlers[peer_messages.Merge]
        cluster.nodes[b].local.handlers[peer_messages.Merge] = lambda op: peer_messages.MergeReply(
            {}
        )
    node = cluster.nodes[d]
    for _ in range(20):
        cluster.run(node.cleanup.step())
    assert node.owned("k").siblings()
    assert node.cleanup.dropped == 0
    why = "1 records could not be copied to all of their owners."
    cause = {
        "full": f"{b}: This node's disk is full",
        "refuses": "no",
        "forgets": f"{b} has not stored the record",
    }[fault]
    assert node.cleanup.wait_reason == f"{why} One is the file 'b/k': {cause}."
    cluster.nodes[b].engine.bytes_max = None
    cluster.link(d, b).refuse = lambda op: None
    if fault == "forgets":
        cluster.nodes[b].local.handlers[peer_messages.Merge] = done
    assert not cluster.run(node.cleanup.step()), "the next attempt comes after a pause"
    cluster.pass_time(RETRY_S)
    assert clear(cluster, d) == 1
    assert holders(cluster, "k") == {a, b, c}


def test_a_record_that_changed_after_the_comparison_is_kept() -> None:
    cluster = grown()
    cluster.end()
    key = moved(cluster)
    node = leaver(cluster, key)
    count(cluster)
    for name in owners(cluster, key):
        cluster.link(node.name, name).delay = 0.1
    stepping = cluster.begin(node.cleanup.step())
    cluster.pass_time(0.05)
    write(cluster, node.name, key, b"late")
    cluster.wait(stepping)
    assert node.cleanup.dropped or not node.owned(key).has_history()
    assert b"late" in [v.body for v in node.owned(key).siblings()]
    for name in owners(cluster, key):
        cluster.link(node.name, name).delay = 0.001
    for _ in range(2):  # To the end of this round, and another one.
        clear(cluster, node.name)
        cluster.pass_time(RETRY_S)
    clear(cluster, node.name)
    assert not node.owned(key).has_history()
    for name in owners(cluster, key):
        assert b"late" in [v.body for v in cluster.nodes[name].owned(key).siblings()]


def test_a_record_that_changed_between_two_comparisons_is_kept() -> None:
    """The first comparison was with all owners, and the second only with the one that differed."""
    cluster = grown()
    cluster.end()
    key = moved(cluster)
    node, first = leaver(cluster, key), cluster.nodes[owners(cluster, key)[0]]
    count(cluster)
    newer = write(cluster, first.name, key, b"newer")
    for name in owners(cluster, key):
        cluster.link(node.name, name).delay = 0.1
    stepping = cluster.begin(node.cleanup.step())
    cluster.pass_time(0.15)
    cluster.wait(node.records.merge(node.buckets.get("b").bucket_id, key.encode(), newer))
    cluster.wait(stepping)
    assert [v.body for v in node.owned(key).siblings()] == [b"newer"]


def test_a_ring_change_stops_the_cleanup() -> None:
    cluster = grown()
    cluster.end()
    count(cluster)
    nodes = [cluster.nodes[name] for name in ("n1", "n2", "n3")]
    before = {n.name: n.engine.commit_number() for n in nodes}
    for here in cluster.names:
        for there in cluster.names:
            cluster.link(here, there).delay = 0.1
    steps = [cluster.begin(node.cleanup.step()) for node in nodes]
    cluster.pass_time(0.05)
    cluster.change("n1", "n2", "n3")
    for step in steps:
        assert cluster.wait(step) is False
    assert {n.name: n.engine.commit_number() for n in nodes} == before, "nothing was dropped"
    assert clear(cluster) == 0


def test_no_record_is_sent_after_a_ring_change() -> None:
    cluster = TestCluster(4)
    cluster.found(*cluster.names)
    d = cluster.ranking("k")[3]
    write(cluster, d, "k")
    count(cluster)
    for name in cluster.names:
        cluster.link(d, name).delay = 0.1
    stepping = cluster.begin(cluster.nodes[d].cleanup.step())
    cluster.pass_time(0.25)
    assert any(isinstance(op, peer_messages.Inspect) for _, _, op in cluster.sent)
    cluster.change("n1", "n2", "n3")
    cluster.wait(stepping)
    assert not any(isinstance(op, peer_messages.Merge) for _, _, op in cluster.sent)
    assert cluster.nodes[d].owned("k").siblings()


def test_owners_with_many_keys_list_them_in_several_responses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Keys after the end of an answer are not taken for missing."""
    monkeypatch.setattr(tree_responder, "KEYS_MAX", 5)
    cluster = TestCluster(4, partitions=2)
    cluster.found(*cluster.names)
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    d = cluster.ranking("k")[3]
    for i in range(100):
        if cluster.ranking(f"k{i}")[3] == d:
            made = write(cluster, cluster.ranking("k")[0], f"k{i}")
            for name in cluster.names if i % 9 == 0 else cluster.ranking(f"k{i}")[:3]:
                node = cluster.nodes[name]
                cluster.wait(node.records.merge(bucket_id, b"k%d" % i, made))
    cluster.sent.clear()
    assert clear(cluster, d) > 2
    assert {type(op) for _, _, op in cluster.sent} == {tree_messages.TreeKeys, peer_messages.Read}


def test_a_corrupt_row_is_not_dropped() -> None:
    """The owners may hold only what was merged into it later. Its earlier content is unknown."""
    cluster = TestCluster(4)
    node = cluster.nodes["n1"]
    made = write(cluster, "n2", "k")
    bucket_id = node.buckets.get("b").bucket_id
    for damaged in (True, False):
        cluster.wait(node.records.merge(bucket_id, b"k", made))
        if damaged:
            node.damage("k")
            cluster.wait(node.records.merge(bucket_id, b"k", made))
        dropped = purge.purge_unowned(node.records, "n1", Receipt({(bucket_id, b"k"): made}))
        assert cluster.wait(dropped) == (0 if damaged else 1)
        if damaged:
            cluster.mend("n1")


def test_dropping_a_record_with_own_dots_starts_a_new_actor_epoch() -> None:
    """The node forgets its own dots together with the record. In the old epoch it could use one
    again, or claim to have seen its version."""
    cluster = TestCluster(4)
    cluster.found(*cluster.names)
    a, _, _, d = cluster.ranking("k")
    write(cluster, d, "k", b"1")
    node = cluster.nodes[d]
    assert actor_epochs.current_actor(node.engine.view(), d) == d
    assert clear(cluster, d) == 1
    assert actor_epochs.current_actor(node.engine.view(), d) == f"{d}~1~2"
    write(cluster, d, "k", b"2", context={})
    assert clear(cluster, d) == 2
    bodies = sorted(v.body for v in cluster.nodes[a].owned("k").siblings())
    assert bodies == [b"1", b"2"]


def test_dropping_a_record_without_own_dots_keeps_the_actor_epoch() -> None:
    cluster = TestCluster(4)
    cluster.found(*cluster.names)
    a, _, _, d = cluster.ranking("k")
    bucket_id = cluster.nodes[a].buckets.get("b").bucket_id
    made = write(cluster, a, "k")
    cluster.wait(cluster.nodes[d].records.merge(bucket_id, b"k", made))
    assert clear(cluster, d) == 1
    assert actor_epochs.current_actor(cluster.nodes[d].engine.view(), d) == d


def test_tombstones_reach_the_new_owners_before_they_are_removed() -> None:
    cluster = cluster_of(3, 4)
    fill(cluster, 20)
    for i in range(20):
        cluster.delete("n1", f"k{i}")
    cluster.pass_time(1)
    cluster.change(*cluster.names)
    assert cluster.reap() == 60, "no tombstone is removed while the ring changes"
    assert cluster.nodes["n1"].tombstone_collector.wait_reason == "the ring is changing"
    assert transfer(cluster) == cluster.names
    cluster.switch()
    assert cluster.reap() > 60
    cluster.end()
    clear(cluster)
    assert sum(node.tombstone_collector.pending() for node in cluster.nodes.values()) == 60
    assert cluster.reap() == 0
    assert not any(holders(cluster, f"k{i}") for i in range(20))


def test_a_tombstone_is_kept_while_a_former_owner_has_an_older_version() -> None:
    cluster = TestCluster(4)
    cluster.found(*cluster.names)
    d = cluster.ranking("k")[3]
    made = write(cluster, d, "k")
    a = cluster.ranking("k")[0]
    cluster.delete(a, "k", context=dict(made.context))
    cluster.pass_time(1)
    assert cluster.reap() == 3
    assert cluster.nodes[d].owned("k").siblings()
    clear(cluster)
    assert not cluster.nodes[d].owned("k").has_history()
    assert cluster.reap() == 0
    for name in cluster.names:
        assert not cluster.live(name, "k", r=3)


def test_lowering_the_n_of_a_bucket_drops_the_extra_replicas() -> None:
    cluster = cluster_of(3, 3)
    fill(cluster, 30)
    changed = cluster.nodes["n1"].buckets.get("b").change(9, BucketProperties(n=2))
    for node in cluster.nodes.values():
        cluster.wait(node.buckets.merge([changed]))
    for _ in range(3):
        clear(cluster)
    assert all(len(holders(cluster, f"k{i}")) == 2 for i in range(30))


def test_records_of_deleted_buckets_are_left_to_the_bucket_cleanup() -> None:
    cluster = grown()
    cluster.end()
    for node in cluster.nodes.values():
        gone = node.buckets.get("b").delete(9)
        cluster.wait(node.buckets.merge([gone]))
    cluster.sent.clear()
    assert clear(cluster) == 0
    assert cluster.sent == []


def test_a_running_cleanup_step_prolongs_the_grace_period() -> None:
    """No tombstone may be purged until work that began earlier has ended."""
    cluster = grown()
    cluster.end()
    count(cluster)
    node = leaver(cluster, moved(cluster))
    mark = node.in_flight.advance_epoch()
    assert node.in_flight.has_passed(mark)
    stepping = cluster.begin(node.cleanup.step())
    later = node.in_flight.advance_epoch()
    assert not node.in_flight.has_passed(later)
    cluster.wait(stepping)
    assert node.in_flight.has_passed(later)


def test_the_cleanup_works_in_batches_at_a_limited_rate(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clearing_module, "KEYS_AT_ONCE", 3)
    monkeypatch.setattr(clearing_module, "KEYS_PER_S", 20)
    cluster = TestCluster(4, partitions=8)
    cluster.found(*cluster.names)
    made: Any = None
    keys = [f"k{i}" for i in range(200) if cluster.ranking(f"k{i}")[3] == "n1"]
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    for key in keys:
        made = write(cluster, "n2", key)
        for name in cluster.names:
            cluster.wait(cluster.nodes[name].records.merge(bucket_id, key.encode(), made))
    count(cluster)
    node, began, last = cluster.nodes["n1"], cluster.clock.seconds(), 0
    while cluster.run(node.cleanup.step()):
        assert node.cleanup.dropped - last <= 3
        last = node.cleanup.dropped
    assert node.cleanup.dropped == len(keys) > 20
    assert cluster.clock.seconds() - began > len(keys) / 21


@pytest.mark.long
def test_a_batch_covers_as_many_tree_leaves_as_it_needs() -> None:
    """If leaves have only a key or two, many are listed together. If they have many keys,
    few are."""
    for at_first in (16, 256):
        cluster = TestCluster(4, partitions=1)
        cluster.found(*cluster.names)
        stray = cluster.ranking("k")[3]
        bucket_id = cluster.nodes[stray].buckets.get("b").bucket_id
        for i in range(300):
            made = write(cluster, cluster.ranking("k")[0], f"k{i}")
            for name in cluster.names:
                cluster.wait(cluster.nodes[name].records.merge(bucket_id, b"k%d" % i, made))
        count(cluster)
        node = cluster.nodes[stray]
        node.cleanup.leaves_per_step = at_first
        dropped = [0]
        while cluster.run(node.cleanup.step()):
            dropped.append(node.cleanup.dropped)
        batches = [after - before for before, after in pairwise(dropped)]
        assert sum(batches) == 300
        assert max(batches) <= clearing_module.KEYS_AT_ONCE
        assert len(batches) <= 2 * 300 / clearing_module.KEYS_AT_ONCE


@pytest.mark.parametrize("size", [10, 100_000])
@pytest.mark.long
def test_surplus_replicas_are_dropped_without_further_writes(size: int) -> None:
    """A request may ask for more copies than its bucket keeps."""
    s3, path = S3Cluster(5), "/v1/buckets/b/objects"
    nodes = s3.cluster.nodes

    def ask(method: str, path: str, body: bytes = b"", at: str = "n1") -> Answer:
        return s3.ask(method, path, body, at=at, port=API_PORT)

    def counts(key: str) -> int:
        return sum(node.owned(key).has_history() for node in nodes.values())

    assert ask("PUT", "/v1/buckets/b").status == 201
    s3.cluster.pass_time(20)
    keys = [f"k{number}" for number in range(5)]
    for key, at in zip(keys, nodes, strict=True):
        assert ask("PUT", f"{path}/{key}?n=5&w=5", b"old" * size, at).status == 200
        assert counts(key) == 5
    assert ask("DELETE", f"{path}/k0").status == 204
    s3.cluster.pass_time(30)
    assert [counts(key) for key in keys[1:]] == [3] * 4
    assert not any(node.owned("k0").siblings() for node in nodes.values())
    (told,) = json.loads(ask("GET", "/v1/buckets").body)["buckets"]
    assert (told["objects"], told["bytes"]) == (4, 4 * 3 * size)
    # The nodes that have deleted their copies are asked again, and know nothing of the files.
    for at in nodes:
        for r in (1, 5):
            assert ask("GET", f"{path}/k1?n=5&r={r}", at=at).body == b"old" * size
        s3.cluster.pass_time(0.1)
        assert counts("k1") == 3, "reads do not bring the copies back"
        listed = json.loads(ask("GET", f"{path}?n=5&r=1", at=at).body)["objects"]
        assert [each["key"] for each in listed] == keys[1:]
        assert ask("PUT", f"{path}/k2?n=5&w=5", at.encode() * size, at).status == 200
        assert ask("GET", f"{path}/k2").body == at.encode() * size, "the old version is replaced"
        s3.cluster.pass_time(30)


def test_a_joining_node_drops_what_it_copied_for_an_earlier_pending_ring() -> None:
    """These records miss later deletes, and would keep a full cluster from freeing fragments."""
    cluster = cluster_of(3, 5)
    fill(cluster, KEYS)
    cluster.change(*cluster.names[:4])
    transfer(cluster)
    copied = {f"k{i}" for i in range(KEYS) if "n4" in holders(cluster, f"k{i}")}
    cluster.change(*cluster.names)
    assert clear(cluster, "n4") > 0
    cluster.switch()
    assert all(("n4" in holders(cluster, key)) == ("n4" in owners(cluster, key)) for key in copied)


def with_spare_copies(count: int) -> tuple[TestCluster, str, str, list[str]]:
    """Return a cluster, the only owner of some keys, a node that has them too, and the keys."""
    cluster = TestCluster(2, n=1, partitions=1)
    cluster.found(*cluster.names)
    owner, other = cluster.ranking("k")
    keys = [f"k{number}" for number in range(count)]
    for key in keys:
        cluster.put(owner, key, key.encode(), options={"n": 2, "w": 2})
    return cluster, owner, other, keys


@pytest.mark.parametrize("damaged_key", ["k0", "k1", "k2"])
def test_only_the_record_that_its_owner_cannot_read_back_is_kept(damaged_key: str) -> None:
    cluster, owner, other, keys = with_spare_copies(3)
    count(cluster)
    cluster.nodes[owner].damage(damaged_key)
    clear(cluster, other)
    assert [key for key in keys if cluster.nodes[other].owned(key).siblings()] == [damaged_key]
    assert cluster.nodes[other].cleanup.failure_reason()


def test_a_node_reports_last_copies_until_their_owner_has_them() -> None:
    cluster, owner, other, _ = with_spare_copies(0)
    write(cluster, other, "k")
    cleanup = cluster.nodes[other].cleanup
    cluster.nodes[owner].engine.bytes_max = 0
    assert clear(cluster, other) == 0
    assert cleanup.list_possible_last_copies()
    cluster.nodes[owner].engine.bytes_max = None
    cluster.pass_time(RETRY_S)
    assert clear(cluster, other) == 1
    assert not cleanup.list_possible_last_copies()


def test_a_hold_that_begins_during_the_comparison_keeps_the_record(monkeypatch) -> None:
    cluster, _, other, _ = with_spare_copies(1)
    count(cluster)
    cluster.sent.clear()
    monkeypatch.setattr(SnapshotHold, "is_active", lambda _: bool(cluster.sent))
    assert clear(cluster, other) == 0
    assert cluster.sent
