"""Tombstones are deleted once all members agree, and deleted objects do not come back."""

from typing import Any

import pytest

from dynamo.errors import NotReady
from dynamo.kernel.model.purge_evidence import unpack_entries
from dynamo.kernel.model.record import CONTEXT_LONG, Record
from dynamo.kernel.storage.records import purge_journal, tombstone_index
from dynamo.kernel.wire import control_messages, peer_messages
from tests.support.cluster import TestCluster
from tests.support.cluster_node import TestNode
from tests.support.receipts import drop_delivered_hints


def rows(node: TestNode, table: str) -> int:
    return sum(1 for _ in node.engine.view().scan(table, b""))


def left(cluster: TestCluster) -> list[int]:
    """Return the number of records on each node."""
    return [rows(node, "records") for node in cluster.nodes.values()]


def deleted(size: int = 3, keys: int = 20, **more: Any) -> TestCluster:
    """Return a cluster with `keys` tombstones."""
    cluster = TestCluster(size, **more)
    for i in range(keys):
        cluster.put("n1", f"k{i}")
        cluster.delete(f"n{i % size + 1}", f"k{i}")
    cluster.pass_time(1)
    return cluster


@pytest.mark.parametrize("conflicts", ["siblings", "latest"])
def test_tombstones_are_deleted_when_all_members_agree(conflicts: str) -> None:
    cluster = deleted(5, conflicts=conflicts)
    cluster.put("n2", "stays")
    cluster.pass_time(1)
    assert cluster.reap() == 0
    assert sum(left(cluster)) == 3
    assert sum(rows(node, "graves") for node in cluster.nodes.values()) == 0
    assert sum(node.tombstone_responder.purged_count for node in cluster.nodes.values()) == 60
    assert cluster.bodies("n4", "stays") == [b"x"]
    cluster.compare_all()
    assert sum(left(cluster)) == 3
    assert not cluster.live("n3", "k1")


def test_no_tombstone_is_deleted_while_a_member_is_down() -> None:
    cluster = deleted(4)
    before = left(cluster)
    cluster.cut("n4")
    cluster.pass_time(3600)
    assert cluster.reap() == 60
    assert left(cluster) == before
    why = "n4 must be up, because all members have to agree"
    assert cluster.nodes["n1"].tombstone_collector.wait_reason == why
    cluster.heal("n4")
    assert cluster.reap() == 0


def test_no_tombstone_is_deleted_while_a_member_does_not_respond() -> None:
    """The other members do not know yet that it is down."""
    cluster = deleted(4)
    cluster.cut("n4", known=False)
    assert cluster.reap() == 60


def test_a_tombstone_is_kept_until_its_hints_are_delivered() -> None:
    cluster = TestCluster(5)
    cluster.put("n1", "k")
    owners, others = cluster.ranking("k")[:3], cluster.ranking("k")[3:]
    cluster.cut(owners[2])
    cluster.delete(owners[0], "k")
    cluster.heal(owners[2])
    cluster.pass_time(1)
    assert any(cluster.hints().values()), others
    assert cluster.reap() > 0
    cluster.hand_off()
    assert cluster.reap() == 0
    assert left(cluster) == [0] * 5


def test_a_tombstone_is_kept_until_an_owner_that_missed_the_delete_has_it() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "k")
    cluster.pass_time(1)
    cluster.cut("n3")
    cluster.delete("n1", "k")
    for node in cluster.nodes.values():
        for _, hint in node.records.hints.read_batch(node.engine.view(), "n3", b"", 10):
            cluster.wait(drop_delivered_hints(node.records, "n3", node.actor, [hint]))
    cluster.heal("n3")
    assert cluster.reap() == 2
    assert cluster.nodes["n3"].owned("k").siblings()
    cluster.compare_all()
    assert cluster.reap() == 0
    assert left(cluster) == [0, 0, 0]


def owners_of(cluster: TestCluster, key: str) -> tuple[str, str, str]:
    first, second, third = cluster.ranking(key)[:3]
    return first, second, third


def test_a_read_from_before_a_delete_does_not_bring_the_object_back() -> None:
    """Its read repair still carries the old version, so the tombstone has to stay until the read
    has ended."""
    cluster = TestCluster(4)
    cluster.put("n1", "k")
    cluster.pass_time(1)
    outsider = cluster.ranking("k")[3]
    owners = owners_of(cluster, "k")
    for owner in owners[1:]:
        cluster.link(outsider, owner).delay = 0.05
    slow = cluster.link(outsider, owners[2])
    reading = cluster.begin(cluster.nodes[outsider].coordinator.get("b", "k", options=_all_three()))
    cluster.pass_time(0.001)
    cluster.delete(owners[0], "k")
    slow.delay = 3.0
    cluster.reap()
    cluster.wait(reading)
    cluster.pass_time(10)
    assert not cluster.live(owners[1], "k")
    cluster.reap()
    cluster.compare_all()
    assert left(cluster) == [0] * 4


def _all_three() -> Any:
    from dynamo.kernel.coordinator.requests import RequestOptions

    return RequestOptions(r=3)


def test_a_write_while_a_tombstone_is_being_deleted_is_kept() -> None:
    """It comes after the members have checked the key, and before they delete its tombstone."""
    cluster = deleted(3, 1)
    leader = owners_of(cluster, "k0")[0]
    trying = cluster.begin(cluster.nodes[leader].tombstone_collector.step())
    cluster.pass_time(0.006)
    writing = cluster.begin(cluster.put_later(owners_of(cluster, "k0")[1], "k0", b"new"))
    cluster.wait(trying)
    cluster.wait(writing)
    cluster.pass_time(5)
    assert cluster.bodies("n1", "k0") == [b"new"]
    assert cluster.reap() == 0
    cluster.compare_all()
    assert [len(node.owned("k0").siblings()) for node in cluster.nodes.values()] == [1, 1, 1]


@pytest.mark.parametrize("unreached", [0, 1, 2])
def test_tombstone_purge_recovers_from_a_crash(unreached: int) -> None:
    """Some owners have deleted it by then, and others have not."""
    cluster = deleted(3, 1)
    leader, *_ = owners_of(cluster, "k0")
    victim = owners_of(cluster, "k0")[unreached]
    node = cluster.nodes[victim]
    node.local.handlers[control_messages.TombstonePurge] = lambda op: (
        cluster.restart(victim) and None
    )
    trying = cluster.begin(cluster.nodes[leader].tombstone_collector.step())
    trying.addErrback(lambda failure: None)
    cluster.pass_time(30)
    assert len([n for n in cluster.nodes.values() if n.owned("k0").has_history()]) >= 1
    cluster.compare_all()
    assert cluster.reap() == 0
    assert left(cluster) == [0, 0, 0]


def test_a_tombstone_that_a_read_brings_back_during_its_deletion_is_deleted_again() -> None:
    """The first owner still has it then, and the other owners have deleted it already."""
    cluster = deleted(4, 1)
    first, second, third, outsider = cluster.ranking("k0")
    cluster.link(first, outsider).delay = 1.0
    trying = cluster.begin(cluster.nodes[first].tombstone_collector.step())
    others = [cluster.nodes[second], cluster.nodes[third]]
    cluster.until(
        lambda: not any(node.owned("k0").has_history() for node in others),
        "the other owners delete the tombstone",
    )
    assert not cluster.live(outsider, "k0", r=3)
    assert cluster.wait(trying)
    assert left(cluster) == [int(name in (second, third)) for name in cluster.names]
    assert cluster.reap() == 2, "only the first owner deletes it, and has nothing"
    cluster.compare_all()
    assert cluster.reap() == 0
    assert left(cluster) == [0] * 4


def test_an_old_context_does_not_cover_a_key_that_was_written_again() -> None:
    """The new version must get a dot that was never issued, though the tombstone is gone."""
    cluster = TestCluster(3)
    made = cluster.put("n1", "k", b"one")
    old = made.context
    cluster.delete("n1", "k", context=old)
    cluster.pass_time(1)
    assert cluster.reap() == 0
    cluster.put("n1", "k", b"two")
    cluster.put("n2", "k", b"three", context=old)
    cluster.pass_time(1)
    assert sorted(cluster.bodies("n3", "k")) == [b"three", b"two"]


def test_the_minimum_for_new_dots_survives_a_restart() -> None:
    """Without it, a node could issue dots again that a deleted tombstone covered."""
    cluster = TestCluster(3)
    for _ in range(5):
        cluster.put("n1", "k")
    cluster.delete("n1", "k")
    cluster.pass_time(1)
    assert cluster.reap() == 0
    cluster.restart("n1")
    cluster.put("n1", "other")
    cluster.pass_time(1)
    signed = {v.id for n in cluster.nodes.values() for v in n.owned("other").versions}
    assert signed == {"n1.6"} or signed == {"n2.6"} or signed == {"n3.6"}


def test_a_tombstone_with_a_timestamp_in_the_future_is_kept_until_that_time() -> None:
    cluster = TestCluster(3, conflicts="latest")
    cluster.put("n1", "k")
    ahead = cluster.wall_ms() + 30_000
    cluster.nodes["n1"].hybrid.observe(cluster.wall_ms(), ahead << 16)
    cluster.delete("n1", "k")
    cluster.pass_time(1)
    assert cluster.reap() == 3
    cluster.pass_time(40)
    assert cluster.reap() == 0


def test_the_index_of_tombstones_follows_the_records() -> None:
    cluster = deleted(3, 7)
    cluster.put("n1", "k0")
    cluster.pass_time(1)
    for node in cluster.nodes.values():
        view = node.engine.view()
        assert tombstone_index.count_tombstones(view) == 6 == rows(node, "graves")
        assert [key for _, _, key in tombstone_index.walk_tombstones(view)] == sorted(
            [b"k%d" % i for i in range(1, 7)],
            key=lambda key: _place(node, key),
        )


def _place(node: TestNode, key: bytes) -> bytes:
    from dynamo.kernel.storage.records.key_index import index_row

    return index_row(node.buckets.get("b").bucket_id, key)


def test_a_delete_of_an_unknown_key_leaves_no_record_and_equal_trees() -> None:
    cluster = TestCluster(3)
    cluster.delete("n1", "never")
    cluster.delete("n2", "never", context={})
    cluster.pass_time(1)
    assert left(cluster) == [0, 0, 0]
    cluster.put("n1", "never")
    cluster.compare_all()
    assert all(not next(node.repair.iter_reports())["differing"] for node in cluster.nodes.values())


def test_a_merge_into_a_deleted_bucket_stores_nothing() -> None:
    cluster = deleted(3, 3)
    node = cluster.nodes["n2"]
    bucket = node.buckets.get("b")
    cluster.wait(node.buckets.merge([bucket.delete(2**60)]))
    record = Record({"n1": 9}, ())
    for hint_for in ("", "n3"):
        op = peer_messages.Merge(bucket.bucket_id, b"late", record, False, hint_for)
        cluster.wait(node.local.call(op))
    assert not node.records.read(bucket.bucket_id, b"late").has_history()
    assert not node.records.hints.counts


def test_no_tombstone_is_deleted_until_all_members_use_the_present_ring() -> None:
    """Until then they also accept old requests of a member that has just left."""
    cluster = deleted()
    cluster.found(*cluster.names)
    cluster.nodes["n3"].view.layouts.stuck_at = 0
    assert cluster.reap() == 60
    cluster.nodes["n3"].view.layouts.stuck_at = None
    assert cluster.reap() == 0


def test_no_tombstone_is_deleted_while_the_ring_changes() -> None:
    """Members refuse the first request of a round too. Later ones also serve fragment purges."""
    cluster = deleted(4)
    cluster.found("n1", "n2", "n3")
    cluster.change(*cluster.names)
    before = left(cluster)
    assert cluster.reap() == 60
    assert left(cluster) == before
    node = cluster.nodes["n1"]
    for stage in ("coming", "going"):
        assert node.view.layout.stage == stage
        asked = control_messages.TombstoneCheck(
            "n2", f"{node.view.ring.version}/{node.view.layout.version}", 1, ()
        )
        with pytest.raises(NotReady, match="The ring is changing"):
            cluster.wait(node.local.call(asked))
        if stage == "coming":
            cluster.switch()
    assert cluster.reap() == 60
    cluster.end()
    clear = [node.cleanup for node in cluster.nodes.values()]
    cluster.compare_all()
    for _ in range(100):
        busy = [cluster.run(cleanup.step()) for cleanup in clear]
        if not any(busy):
            break
    assert cluster.reap() == 0


@pytest.mark.parametrize("same_ring", [True, False])
def test_a_ring_change_ends_the_deletion_of_a_tombstone(same_ring: bool) -> None:
    """This holds even if the ring is the same again before the next request."""
    cluster = deleted(4)
    cluster.found(*cluster.names)
    for link in [cluster.link(a, b) for a in cluster.names for b in cluster.names]:
        link.delay = 0.01
    leader = cluster.nodes[cluster.ranking("k0")[0]]
    stepping = cluster.begin(leader.tombstone_collector.step())
    cluster.pass_time(0.03)
    assert any(isinstance(op, control_messages.TombstoneDrain) for _, _, op in cluster.sent)
    cluster.change("n1", "n2", "n3")
    if same_ring:
        cluster.change(*cluster.names)
        assert leader.view.layout.stage == "steady"
    before = left(cluster)
    assert cluster.wait(stepping) is False
    assert left(cluster) == before


def test_a_long_context_is_trimmed_when_all_members_agree() -> None:
    """It grows by an entry whenever a node crashes that has reserved dots for other nodes."""
    cluster = TestCluster(5)
    owner, *_, outsider = cluster.ranking("k")
    for number in range(CONTEXT_LONG + 5):
        cluster.put(outsider, "k", b"%d" % number)
        cluster.restart(owner)
    cluster.put(outsider, "k", b"last")
    cluster.pass_time(1)
    long = cluster.nodes[owner].owned("k")
    assert len(long.context) > CONTEXT_LONG
    assert cluster.reap() == 0
    short = cluster.nodes[owner].owned("k")
    assert (len(short.context), short.versions) == (1, long.versions)
    cluster.compare_all()
    for at in (owner, outsider):
        cluster.put(at, "k", at.encode())
        cluster.pass_time(1)
        assert cluster.bodies(outsider, "k") == [at.encode()]
    assert len(cluster.nodes[owner].owned("k").context) <= 3


def test_a_context_from_before_the_trimming_still_covers_what_was_read() -> None:
    cluster = TestCluster(5)
    owner, *_, outsider = cluster.ranking("k")
    for _ in range(CONTEXT_LONG + 5):
        seen = cluster.put(outsider, "k").context
        cluster.restart(owner)
    cluster.pass_time(1)
    assert cluster.reap() == 0
    cluster.put(outsider, "k", b"new", context=seen)
    assert cluster.bodies(owner, "k") == [b"new"]


@pytest.mark.parametrize("contested_key", ["k0", "k1", "k2"])
def test_a_round_purges_and_journals_only_the_keys_on_which_all_agree(contested_key) -> None:
    cluster = TestCluster(3, n=2, partitions=1)
    owner, _, other = cluster.ranking("k0")
    keys = ["k0", "k1", "k2"]
    for key in keys:
        cluster.put(owner, key, options={"n": 3, "w": 3} if key == contested_key else {})
        cluster.delete(owner, key)
    cluster.pass_time(1)
    cluster.reap()
    assert cluster.nodes[other].owned(contested_key).siblings()
    assert [key for key in keys if cluster.nodes[owner].owned(key).has_history()] == [contested_key]
    _, rounds, _ = purge_journal.read_page(cluster.nodes[other].engine.view(), b"")
    journaled_keys = {key.decode() for each in rounds for _, key, _ in unpack_entries(each.entries)}
    assert journaled_keys == set(keys) - {contested_key}


def test_a_round_is_later_than_the_generation_and_the_clock_of_every_member() -> None:
    cluster = deleted(3, 1)
    ahead = cluster.nodes[cluster.ranking("k0")[1]]
    cluster.wait(ahead.tombstone_responder.standing.prepare(7))
    stamp = (cluster.wall_ms() + 900) << 16
    ahead.hybrid.observe(cluster.wall_ms(), stamp)
    assert cluster.reap() == 0
    _, (journal_round,), _ = purge_journal.read_page(cluster.nodes["n1"].engine.view(), b"")
    assert journal_round.generation == 8
    assert journal_round.stamp >= stamp
