"""Hinted handoff brings every hint to its owner, also after interruptions."""

from typing import Any

import pytest

from dynamo.errors import Corrupt, NotReady
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES, LARGE_CHUNK_FACTOR
from dynamo.kernel.events import Notice
from dynamo.kernel.model.record import Record
from dynamo.kernel.repair import hinted_handoff as handoff_module
from dynamo.kernel.repair.hinted_handoff import MISSING_GRACE_S
from dynamo.kernel.storage.records import hints, row_keys
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire import peer_messages
from tests.support.cluster import TestCluster, body_of

BIG = body_of(3 * CHUNK_BYTES + 5)


def away(cluster: TestCluster, name: str, writes: int, prefix: str = "k") -> None:
    """Write this many files while a node is down, and then bring the node back."""
    cluster.cut(name)
    at = next(n for n in cluster.names if n != name)
    for i in range(writes):
        cluster.put(at, f"{prefix}{i:03d}", b"%d" % i)
    cluster.pass_time(1)
    cluster.heal(name)


def missing(cluster: TestCluster, name: str, writes: int, prefix: str = "k") -> int:
    """Return how many of these files the node still lacks."""
    owned = [cluster.nodes[name].owned(f"{prefix}{i:03d}") for i in range(writes)]
    return sum(1 for record in owned if not record.siblings())


def test_all_missed_writes_are_delivered() -> None:
    """They are sent in batches, until no hint is left."""
    cluster = TestCluster(3)
    away(cluster, "n3", 200)
    assert cluster.hints() == {"n1": {"n3": 200}}
    assert cluster.nodes["n1"].hinted_handoff.progress() == (0, 200)
    assert cluster.run(cluster.nodes["n1"].hinted_handoff.step())
    batch = handoff_module.BATCH
    assert cluster.nodes["n1"].hinted_handoff.progress() == (batch, 200 - batch)
    assert missing(cluster, "n3", 200) == 200 - handoff_module.BATCH
    cluster.hand_off()
    assert missing(cluster, "n3", 200) == 0
    assert cluster.hints() == {}


def test_completed_handoff_is_reported() -> None:
    """A few hints for a member that had missed nothing when it came up are not worth a sentence."""
    cluster, told = TestCluster(3), list[Notice]()
    hinted_handoff = cluster.nodes["n1"].hinted_handoff
    hinted_handoff.notify = told.append
    away(cluster, "n3", 200)
    cluster.hand_off()
    hinted_handoff.member_appeared("n3")
    away(cluster, "n3", 5)
    cluster.hand_off()
    assert [each.text.partition(" in ")[0] for each in told] == [
        "n3 has received 200 hints from n1"
    ]
    away(cluster, "n3", 1)
    hinted_handoff.member_appeared("n3")
    cluster.hand_off()
    assert told[-1].text.startswith("n3 has received 1 hint from n1 in 0.")


def test_only_hints_for_healthy_members_count_as_deliverable() -> None:
    cluster = TestCluster(3)
    away(cluster, "n3", 20)
    hinted_handoff = cluster.nodes["n1"].hinted_handoff
    cluster.told("n1", "n3", "dead")
    assert (hinted_handoff.unblocked_work(), hinted_handoff.progress()) == (0, (0, 20))
    cluster.told("n1", "n3", "alive")
    assert hinted_handoff.unblocked_work() == 20
    cluster.hand_off()
    assert hinted_handoff.unblocked_work() == 0


def test_a_batch_with_large_bodies_has_fewer_hints() -> None:
    """Sixty-four large files at once would keep clients waiting."""
    cluster = TestCluster(3)
    cluster.cut("n3")
    for i in range(4):
        cluster.put("n1", f"k{i:03d}", body_of(5 * CHUNK_BYTES + i))
    cluster.pass_time(1)
    cluster.heal("n3")
    assert cluster.run(cluster.nodes["n1"].hinted_handoff.step())
    assert missing(cluster, "n3", 4) == 2, "two files are already more than eight MiB"
    cluster.hand_off()
    assert missing(cluster, "n3", 4) == 0


@pytest.mark.long
def test_one_large_file_does_not_block_the_other_hints() -> None:
    """It is sent in pieces, between which the others have their turn."""
    cluster = TestCluster(3)
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    names = [f"large{i}" for i in range(50)]
    first = min(names, key=lambda name: hints.hint_row("n3", bucket_id, name.encode()))
    body = body_of(60 * CHUNK_BYTES)
    cluster.cut("n3")
    cluster.put("n1", first, body)
    away(cluster, "n3", 5)
    cluster.link("n1", "n3").chunk_delay = 1.0
    node = cluster.nodes["n1"]
    began = cluster.clock.seconds()
    while missing(cluster, "n3", 5):
        assert cluster.run(node.hinted_handoff.step(), 100)
    assert cluster.clock.seconds() - began < 30
    assert not cluster.nodes["n3"].owned(first).siblings()
    cluster.sent.clear()
    cluster.hand_off()
    assert cluster.hints() == {}
    assert cluster.stream("n3", first, r=1) == body
    written = [what for _, _, what in cluster.sent if isinstance(what, tuple)]
    assert len(written) < 60, "the chunks of the first pieces are not sent again"


def test_equal_pieces_of_a_large_file_are_sent_once() -> None:
    cluster = TestCluster(3)
    body = 2 * body_of(20 * CHUNK_BYTES)
    cluster.put_without("n3", "n1", "large", body)
    cluster.heal("n3")
    cluster.sent.clear()
    cluster.hand_off()
    assert cluster.hints() == {}
    assert cluster.stream("n3", "large", r=1) == body
    written = [what for _, _, what in cluster.sent if isinstance(what, tuple)]
    assert len([what for what in written if what[0] == "write"]) == 20 // LARGE_CHUNK_FACTOR


def test_a_fallback_keeps_no_replica_after_the_delivery() -> None:
    """The record and its chunks are deleted together with the last hint."""
    cluster = TestCluster(4)
    a, _, c, d = cluster.ranking("k")
    cluster.put_without(c, a, "k", BIG)
    assert len(cluster.nodes[d].chunks.stored) == 4
    cluster.heal(c)
    cluster.hand_off()
    assert cluster.nodes[c].owned("k") == cluster.nodes[a].owned("k")
    assert cluster.stream(c, "k", r=1) == BIG
    cluster.pass_time(1)
    assert cluster.nodes[d].chunks.stored == {}
    assert list(cluster.nodes[d].engine.view().scan("held", b"")) == []
    assert list(cluster.nodes[d].engine.view().scan("hints", b"")) == []


def test_no_hint_is_sent_to_a_member_that_is_not_healthy() -> None:
    """A step that finds nothing to do returns False."""
    cluster = TestCluster(3)
    away(cluster, "n3", 1)
    for liveness in ("suspect", "dead"):
        cluster.believe("n3", liveness)
        assert cluster.run(cluster.nodes["n1"].hinted_handoff.step()) is False
    assert cluster.run(cluster.nodes["n2"].hinted_handoff.step()) is False
    assert cluster.hints() == {"n1": {"n3": 1}}


@pytest.mark.parametrize("who", ["n1", "n3"])
def test_handoff_continues_after_a_crash_of_either_node(who: str) -> None:
    cluster = TestCluster(3)
    away(cluster, "n3", 150)
    stepping = cluster.begin(cluster.nodes["n1"].hinted_handoff.step())
    cluster.pass_time(0.0035)
    cluster.restart(who)
    stepping.addErrback(lambda _: None)
    cluster.hand_off()
    assert missing(cluster, "n3", 150) == 0
    assert cluster.hints() == {}


def test_an_interrupted_delivery_keeps_its_hints() -> None:
    """The connection may be refused, hang, or lose the answer. Only an acknowledged hint
    is dropped."""
    for fault in ("down", "hang", "deaf"):
        cluster = TestCluster(3)
        away(cluster, "n3", 5)
        setattr(cluster.link("n1", "n3"), fault, True)
        assert cluster.run(cluster.nodes["n1"].hinted_handoff.step()) is False
        assert cluster.hints() == {"n1": {"n3": 5}}
        cluster.heal("n3")
        cluster.hand_off()
        assert missing(cluster, "n3", 5) == 0


def test_a_hint_that_changed_during_its_delivery_is_kept() -> None:
    """The newer write is delivered in the next round."""
    cluster = TestCluster(4)
    a, _, c, d = cluster.ranking("k")
    cluster.put_without(c, a, "k", b"old")
    for name in (d, a):
        cluster.link(name, c).down = False
        cluster.link(name, c).delay = 0.5
    cluster.told(d, c, "alive")
    stepping = cluster.begin(cluster.nodes[d].hinted_handoff.step())
    cluster.pass_time(0.2)
    cluster.put(a, "k", b"new")
    cluster.wait(stepping)
    assert cluster.nodes[c].owned("k").siblings()[0].body == b"old"
    assert cluster.hints() == {d: {c: 1}}
    cluster.heal(c)
    cluster.hand_off()
    assert cluster.nodes[c].owned("k").siblings()[0].body == b"new"
    assert cluster.hints() == {}


def test_a_file_that_was_replaced_during_its_delivery_is_no_fault() -> None:
    """The chunks of the old one are gone then. The next round delivers the new one."""
    cluster = TestCluster(3)
    cluster.put_without("n3", "n1", "k", BIG)
    cluster.heal("n3")
    cluster.link("n1", "n3").delay = 0.5
    node = cluster.nodes["n1"]
    stepping = cluster.begin(node.hinted_handoff.step())
    cluster.pass_time(0.2)
    cluster.put("n1", "k", b"new")
    cluster.wait(stepping)
    assert node.hinted_handoff.undeliverable_counts() == {}
    cluster.hand_off()
    assert cluster.nodes["n3"].owned("k").siblings()[0].body == b"new"


def test_chunks_are_sent_before_the_record_that_references_them() -> None:
    """So the owner never holds a record without its chunks. It gets only the chunks that
    it lacks."""
    cluster = TestCluster(3)
    cluster.put("n1", "same", BIG[: 2 * CHUNK_BYTES])
    cluster.pass_time(2)
    cluster.put_without("n3", "n1", "k", BIG)
    cluster.heal("n3")
    cluster.sent.clear()
    cluster.hand_off()
    what = [w if isinstance(w, tuple) else type(w) for _, to, w in cluster.sent]
    writes = [w for w in what if isinstance(w, tuple)]
    assert [kind for kind, _ in writes] == ["write", "write"]
    assert what.index(writes[-1]) < len(what) - 1 - what[::-1].index(peer_messages.Merge)
    assert cluster.stream("n3", "k", r=1) == BIG


def test_chunks_that_the_sender_has_lost_come_from_other_nodes() -> None:
    cluster = TestCluster(3)
    cluster.put_without("n3", "n1", "k", BIG)
    cluster.heal("n3")
    cluster.nodes["n1"].chunks.stored.clear()
    cluster.hand_off()
    assert cluster.stream("n3", "k", r=1) == BIG


def test_a_hint_that_cannot_be_delivered_does_not_block_the_others() -> None:
    """The chunks of one file are lost everywhere, and the record of another cannot be read."""
    cluster = TestCluster(3)
    cluster.cut("n3")
    cluster.put("n1", "lost", BIG)
    cluster.put("n1", "bad", b"x")
    cluster.pass_time(1)
    away(cluster, "n3", 100)
    for name in ("n1", "n2"):
        cluster.nodes[name].chunks.stored.clear()
    node = cluster.nodes["n1"]
    place = row_keys.row_key(node.buckets.get("b").bucket_id, b"bad")
    cluster.wait(node.committer.submit(lambda txn: txn.put("records", place, b"\x01\xff")))
    for _ in range(20):
        cluster.run(node.hinted_handoff.step())
    assert missing(cluster, "n3", 100) == 0
    assert cluster.hints() == {"n1": {"n3": 2}}
    assert node.hinted_handoff.undeliverable_counts() == {}, (
        "Chunks that are missing often turn up."
    )
    cluster.pass_time(MISSING_GRACE_S)
    cluster.run(node.hinted_handoff.step())
    assert node.hinted_handoff.undeliverable_counts() == {"n3": 1}


def test_hints_for_a_full_node_are_kept_until_it_has_space() -> None:
    cluster = TestCluster(3)
    away(cluster, "n3", 10)
    cluster.nodes["n3"].engine.bytes_max = 0
    assert cluster.run(cluster.nodes["n1"].hinted_handoff.step()) is False
    cluster.nodes["n3"].engine.bytes_max = None
    cluster.hand_off()
    assert missing(cluster, "n3", 10) == 0


def test_hints_can_be_dropped_on_a_full_disk() -> None:
    """Handoff is what makes room on such a disk."""
    cluster = TestCluster(3)
    away(cluster, "n3", 10)
    cluster.nodes["n1"].engine.bytes_max = 0
    cluster.hand_off()
    assert missing(cluster, "n3", 10) == 0
    assert cluster.hints() == {}


def test_one_replica_serves_the_hints_for_several_owners() -> None:
    """It is kept until the last of these owners has the record."""
    cluster = TestCluster(5)
    a, b, c, d, e = cluster.ranking("k")
    cluster.put_without((a, b, c, e), d, "k", b"x", options={"w": 1})
    assert cluster.hints() == {d: {a: 1, b: 1, c: 1}}
    for n, name in enumerate((b, a, c), 1):
        cluster.heal(name)
        for other in (a, b, c, e):
            if other != name:
                cluster.told(d, other, "dead")
        cluster.link(d, name).down = False
        cluster.run(cluster.nodes[d].hinted_handoff.step())
        assert cluster.nodes[name].owned("k").siblings()
        cluster.pass_time(1)
        assert cluster.nodes[d].held("k").has_history() is (n < 3)


def test_deletes_are_handed_off_too() -> None:
    """Otherwise an owner that missed the delete would bring the file back."""
    cluster = TestCluster(3)
    cluster.put("n1", "k", b"x")
    cluster.pass_time(1)
    cluster.cut("n3")
    cluster.delete("n1", "k")
    cluster.pass_time(1)
    cluster.heal("n3")
    cluster.hand_off()
    for name in cluster.names:
        assert cluster.live(name, "k", r=3) == ()
        assert cluster.live(name, "k", r=1) == ()


def test_a_late_hint_does_not_remove_a_recreated_file() -> None:
    """The file is deleted and created again, and then an old copy arrives (riak_kv issue 679)."""
    cluster = TestCluster(4)
    a, b, c, d = cluster.ranking("k")
    cluster.put_without(c, a, "k", b"old")
    cluster.believe(c, "alive")
    cluster.cut(d)
    for name in (a, b):
        cluster.link(name, c).down = False
        cluster.link(c, name).down = False
    cluster.delete(a, "k")
    cluster.put(a, "k", b"new", context={})
    cluster.pass_time(1)
    cluster.heal(d)
    cluster.heal(c)
    cluster.hand_off()
    for name in cluster.names:
        assert cluster.bodies(name, "k", r=3) == [b"new"]


def test_one_slow_owner_does_not_block_another() -> None:
    cluster = TestCluster(5)
    for name in ("n4", "n5"):
        cluster.cut(name)
    for i in range(30):
        cluster.put("n1", f"k{i}", b"x")
    cluster.pass_time(1)
    for name in ("n4", "n5"):
        cluster.heal(name)
    for name in cluster.names:
        cluster.link(name, "n4").hang = True
    steps = [cluster.begin(cluster.nodes[n].hinted_handoff.step()) for n in ("n1", "n2", "n3")]
    cluster.pass_time(1)
    for step in steps:
        step.addErrback(lambda _: None)
    assert all("n5" not in hints for hints in cluster.hints().values())


def test_a_node_starts_a_new_actor_epoch_after_it_dropped_a_delivered_replica() -> None:
    """Its next write neither reuses one of its earlier dots nor claims to have seen their
    versions."""
    cluster = TestCluster(4)
    a, b, c, d = cluster.ranking("k")
    for name in (a, b, c):
        cluster.cut(name)
    first = cluster.put(d, "k", b"1", options={"w": 1}).version
    cluster.pass_time(1)
    for name in (a, b, c):
        cluster.heal(name)
    cluster.hand_off()
    cluster.pass_time(1)
    assert not cluster.nodes[d].held("k").has_history()
    for name in (a, b, c):
        cluster.cut(name)
    cluster.restart(d)
    for name in (a, b, c):
        cluster.told(d, name, "dead")
    second: Any = cluster.put(d, "k", b"2", context={}, options={"w": 1}).version
    assert (first.id, second.id) == (f"{d}.1", f"{d}~1~2.1")
    for name in (a, b, c):
        cluster.heal(name)
    cluster.hand_off()
    assert sorted(cluster.bodies(a, "k", r=3)) == [b"1", b"2"]


def ring_without(cluster: TestCluster, gone: str) -> None:
    """Remove the member from the ring, and complete the ring change."""
    cluster.change(*[name for name in cluster.names if name != gone])
    cluster.switch()
    cluster.end()


def test_replicas_for_a_removed_member_go_to_the_present_owners() -> None:
    """Afterwards the fallback has neither the copy and its chunks nor the hint."""
    cluster = TestCluster(5)
    cluster.found(*cluster.names)
    a, b, c, d, e = cluster.ranking("k")
    cluster.put_without((a, b, c, e), d, "k", BIG, options={"w": 1})
    assert cluster.hints() == {d: {a: 1, b: 1, c: 1}}
    for name in (b, c, e):
        for other in (b, c, d, e):
            cluster.told(name, other, "alive")
            cluster.told(d, other, "alive")
            for link in (cluster.link(name, other), cluster.link(other, name)):
                link.down = False
    cluster.hand_off()
    assert cluster.hints() == {d: {a: 1}}, "a dead member may come back"
    ring_without(cluster, a)
    cluster.hand_off()
    assert cluster.hints() == {}
    owners = cluster.ranking("k")[:3]
    for name in owners:
        assert cluster.nodes[name].owned("k").siblings()
        assert cluster.stream(name, "k", r=1) == BIG
    for node in cluster.nodes.values():
        assert list(node.engine.view().scan("held", b"")) == []
        assert list(node.engine.view().scan("hints", b"")) == []


def test_a_fallback_that_has_become_an_owner_keeps_its_replica() -> None:
    cluster = TestCluster(4)
    cluster.found(*cluster.names)
    a, b, c, d = cluster.ranking("k")
    cluster.cut(a)
    for name in (b, c):
        cluster.link(d, name).down = cluster.link(name, d).down = True
        cluster.told(d, name, "dead")
    cluster.put(d, "k", b"x", options={"w": 1})
    cluster.pass_time(1)
    for name in (b, c):
        cluster.heal(name)
    cluster.cut(a)
    ring_without(cluster, a)
    assert not cluster.nodes[d].owned("k").has_history()
    cluster.hand_off()
    assert all(cluster.nodes[name].owned("k").siblings() for name in (b, c, d))
    assert cluster.hints() == {}
    assert list(cluster.nodes[d].engine.view().scan("held", b"")) == []


def test_a_hint_for_a_removed_member_becomes_one_for_an_absent_new_owner() -> None:
    cluster = TestCluster(5)
    cluster.found(*cluster.names)
    key = next(f"k{i}" for i in range(100) if cluster.ranking(f"k{i}")[0] == "n5")
    a, b = cluster.ranking(key)[:2]
    cluster.put_without(a, b, key)
    keeper = next(iter(cluster.hints()))
    assert cluster.hints() == {keeper: {a: 1}}
    ring_without(cluster, a)
    away = next(name for name in cluster.ranking(key)[:3] if name != keeper)
    cluster.cut(away)
    cluster.hand_off()
    assert cluster.hints() == {keeper: {away: 1}}
    cluster.heal(away)
    cluster.cut(a)
    cluster.hand_off()
    assert cluster.hints() == {}
    assert all(cluster.nodes[name].owned(key).siblings() for name in cluster.ranking(key)[:3])


def test_a_removed_member_delivers_no_hints() -> None:
    """The others may already have purged the tombstones of the files that it keeps."""
    cluster = TestCluster(5)
    cluster.found(*cluster.names)
    a, b, c, d, _ = cluster.ranking("k")
    cluster.put_without((a, b, c), d, "k", options={"w": 1})
    before = cluster.hints()
    assert d in before
    ring_without(cluster, d)
    for name in (a, b, c):
        cluster.heal(name)
    assert not cluster.run(cluster.nodes[d].hinted_handoff.step())
    assert cluster.hints()[d] == before[d]


def test_a_hint_for_a_removed_member_is_kept_until_every_owner_has_the_record() -> None:
    cluster = TestCluster(4)
    cluster.found(*cluster.names)
    a, b = cluster.ranking("k")[:2]
    cluster.put_without(a, b, "k")
    (keeper,) = cluster.hints()
    ring_without(cluster, a)
    other = next(name for name in cluster.ranking("k")[:3] if name != keeper)
    cluster.link(keeper, other).down = True
    cluster.hand_off()
    assert cluster.hints() == {keeper: {a: 1}}
    cluster.link(keeper, other).down = False
    cluster.hand_off()
    assert cluster.hints() == {}


def test_a_step_that_delivers_nothing_returns_false(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise it would be repeated at once, for as long as the record stays corrupt."""
    cluster = TestCluster(3)
    node = cluster.nodes["n1"]
    cluster.put_without(("n2", "n3"), "n1", "k", options={"w": 1})
    for name in ("n2", "n3"):
        cluster.heal(name)
    assert cluster.hints() == {"n1": {"n2": 1, "n3": 1}}

    def damaged(records: RecordStore, bucket_id: bytes, key: bytes) -> Record:
        raise Corrupt("a bit flipped")

    monkeypatch.setattr(RecordStore, "read", damaged)
    cluster.told("n1", "n3", "dead")
    assert not cluster.run(node.hinted_handoff.step())
    cluster.told("n1", "n3", "alive")
    assert not any(cluster.run(node.hinted_handoff.step()) for _ in range(6))


def test_a_hold_keeps_a_fallback_copy_and_still_delivers_its_later_writes(monkeypatch) -> None:
    cluster = TestCluster(2, n=1)
    owner, fallback = cluster.ranking("k")
    with monkeypatch.context() as patch:
        patch.setattr(
            type(cluster.nodes[fallback].background.snapshot_hold), "is_active", lambda _: True
        )
        for body in (b"old", b"new"):
            cluster.put_without(owner, fallback, "k", body)
            cluster.heal()
            cluster.hand_off()
            assert cluster.nodes[owner].owned("k").siblings()[0].body == body
            assert cluster.nodes[fallback].held("k").siblings()
    cluster.hand_off()
    assert cluster.hints() == {}


@pytest.mark.parametrize("refused_key", ["k000", "k001", "k002"])
def test_only_the_hint_that_its_target_has_refused_stays(refused_key: str) -> None:
    cluster = TestCluster(3)
    away(cluster, "n3", 3)
    cluster.link("n1", "n3").refuse = lambda op: (
        NotReady("Busy.") if op.key == refused_key.encode() else None
    )
    cluster.run(cluster.nodes["n1"].hinted_handoff.step())
    node = cluster.nodes["n1"]
    ((_, hint),) = node.records.hints.read_batch(node.engine.view(), "n3", b"", 9)
    assert hint.key == refused_key.encode()
