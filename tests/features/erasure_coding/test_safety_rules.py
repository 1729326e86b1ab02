"""One test for each safety rule in docs/internals/features/erasure-coding.md."""

from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any
from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred

from dynamo.errors import Overloaded, StorageFault
from dynamo.features.erasure_coding import holder
from dynamo.features.erasure_coding.holder_client import HolderClient
from dynamo.features.erasure_coding.messages import (
    BucketsFreed,
    FragmentCheck,
    FragmentPurge,
    KeepFragments,
)
from dynamo.features.versioning import version_changes
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.formats.fragments import content_id
from dynamo.kernel.rebalance import cleanup
from dynamo.kernel.replica.tombstone_responder import ring_id
from dynamo.kernel.storage.records import fragment_rows, set_aside
from tests.features.erasure_coding.cluster import BODY, CodedCluster, content
from tests.kernel.rebalance.test_cleanup import clear
from tests.support.set_aside import remove_all


def spare(cluster: CodedCluster, names: Iterable[str] = ()) -> int:
    """Return how many of these nodes, or of all, the only file can lose by its best code."""
    placed = cluster.placed()
    parts = {part for name in names or cluster.names for part in placed.get(name, ())}
    return max((n - k for k, n in Counter(k for k, _ in parts).items()), default=-1)


def stored(size: int = 6, members: int = 0) -> CodedCluster:
    cluster = CodedCluster(size, members=members)
    cluster.store()
    return cluster


def test_replicas_stay_until_the_last_holder_has_confirmed() -> None:
    cluster = CodedCluster()
    for link in cluster.around(cluster.ranking("k")[5]):
        link.refuse = lambda op: Overloaded("disk") if isinstance(op, KeepFragments) else None
    cluster.store()
    assert cluster.marks() == [False] * 3


def test_replicas_stay_while_a_holder_cannot_read_its_new_fragment():
    cluster = CodedCluster()
    chunks = cluster.nodes[cluster.ranking("k")[5]].chunks
    with patch.object(chunks, "_read", side_effect=StorageFault("Input/output error.")):
        cluster.store()
        assert cluster.marks() == [False] * 3
    cluster.pass_time(60)
    cluster.work("coding")
    assert cluster.marks() == [True] * 3


def test_owner_replica_does_not_count_as_its_fragment() -> None:
    assert spare(stored()) == 2


def test_a_fragment_that_is_still_being_made_frees_nothing() -> None:
    cluster = CodedCluster()
    cluster.put("n1", "k", content(3000))
    cluster.pass_time(1)
    coding = cluster.nodes[cluster.ranking("k")[0]].erasure_coding.coding
    with patch.object(holder, "SLICE_S", 0.01):
        while not any(node.erasure_coding.builder.builds for node in cluster.up):
            assert cluster.run(coding.step())
    assert cluster.marks() == [False] * 3


def test_holders_with_another_scheme_do_not_confirm() -> None:
    cluster = stored()
    cluster.set_code("2+2", at=cluster.ranking("k")[:1])
    cluster.work("rebalance")
    assert spare(cluster) == 2


def test_stale_ack_frees_no_replica_after_scheme_reverts() -> None:
    cluster, gate, usual = stored(), Deferred[None](), HolderClient.request_fragments
    slow, *others = cluster.ranking("k")
    rebalance = cluster.nodes[slow].erasure_coding.rebalance

    async def ask(client: HolderClient, *given: Any, **named: Any) -> Any:
        verdicts = await usual(client, *given, **named)
        if client is rebalance.client:
            await gate
        return verdicts

    cluster.set_code("2+2")
    cluster.run(rebalance.step())
    with patch.object(HolderClient, "request_fragments", ask):
        step = cluster.begin(rebalance.step())
        cluster.pass_time(2)
        cluster.set_code("4+2")
        cluster.work("rebalance", at=others)
    gate.callback(None)
    cluster.wait(step)
    assert spare(cluster) == 2


def test_fragments_stay_while_any_owner_has_the_replaced_version() -> None:
    cluster = stored()
    first, second, *_ = cluster.ranking("k")
    cluster.put_without(second, first, "k", b"new")
    cluster.heal()
    cluster.work("freeing")
    assert spare(cluster) == 2


def test_fragments_are_kept_for_an_in_flight_tag_update() -> None:
    cluster = stored()
    first, *_, entry = cluster.ranking("k")

    coordinator, usual = cluster.nodes[entry].coordinator, version_changes.replace_version

    async def replace_slowly(*given: Any, **named: Any) -> Any:
        for name in cluster.ranking("k")[:3]:
            cluster.link(entry, name).delay = 0.6
        return await usual(*given, **named)

    with patch.object(version_changes, "replace_version", replace_slowly):
        change = cluster.begin(
            version_changes.update_attributes(
                coordinator, "b", "k", lambda _: {"tags": "a=b"}, options=RequestOptions()
            )
        )
        cluster.pass_time(0.1)
    cluster.delete(first, "k")
    cluster.pass_time(0.1)
    cluster.run(cluster.nodes[first].erasure_coding.freeing.step())
    cluster.wait(change)
    assert cluster.marks()
    assert spare(cluster) == 2


def test_a_late_purge_spares_equal_content_that_was_stored_again() -> None:
    cluster, gate = stored(), Deferred[None]()
    first, *_, late = cluster.ranking("k")
    handlers = cluster.nodes[late].local.handlers
    purge = handlers[FragmentPurge]
    handlers[FragmentPurge] = lambda op: gate.addCallback(lambda _: purge(op))
    cluster.delete(first, "k")
    cluster.pass_time(1)
    cluster.begin(cluster.nodes[first].erasure_coding.freeing.step())
    cluster.until(lambda: len(cluster.placed()) == 2, "the others have purged")
    cluster.put(first, "k", BODY)
    cluster.work("coding")
    gate.callback(None)
    cluster.pass_time(1)
    assert (cluster.marks(), spare(cluster)) == ([True] * 3, 2)


def test_member_leaves_only_after_transferring_its_fragments() -> None:
    cluster = stored()
    leaving, *staying = cluster.names
    cluster.change(*staying)
    if cluster.nodes[leaving].erasure_coding.rebalance.stay_reason():
        cluster.work("rebalance", at=[leaving])
    assert not cluster.nodes[leaving].erasure_coding.rebalance.stay_reason()
    assert spare(cluster, staying) == 2


def test_a_member_stays_for_the_fragment_of_an_unreadable_file_until_it_is_deleted() -> None:
    cluster = stored()
    leaving, *staying = cluster.ranking("k")
    cluster.replace_disks(*staying[2:])
    cluster.change(*staying)
    for _ in range(3):
        cluster.work("rebalance", at=[leaving])
    assert "'k' in bucket 'b'" in cluster.nodes[leaving].erasure_coding.rebalance.stay_reason()
    cluster.delete(leaving, "k")
    cluster.work()
    cluster.pass_time(30)
    cluster.work()
    assert not cluster.nodes[leaving].erasure_coding.rebalance.stay_reason()


def test_nothing_is_freed_while_the_holder_is_still_joining() -> None:
    cluster = stored(7, members=6)
    cluster.change(*cluster.names[1:])
    cluster.work("rebalance")
    assert cluster.names[6] in cluster.placed()
    assert spare(cluster, cluster.names[:6]) == 2


def test_file_is_coded_although_a_holder_was_down_between_checks() -> None:
    cluster = CodedCluster()
    first, *_, away = cluster.ranking("k")
    cluster.work("coding")
    cluster.put(first, "k", BODY)
    cluster.pass_time(1)
    with patch.object(
        type(cluster.nodes[first].erasure_coding.plans), "down_members", lambda *_: [away]
    ):
        cluster.run(cluster.nodes[first].erasure_coding.coding.step())
    cluster.work("coding")
    assert cluster.marks() == [True] * 3


def coded_on_three(*keys: str) -> CodedCluster:
    cluster = CodedCluster(3, "2+1")
    for key in keys:
        cluster.put("n1", key, content(200, key))
    cluster.work()
    return cluster


def set_aside_everywhere(cluster: CodedCluster) -> None:
    for node in cluster.up:
        cluster.wait(
            node.records.submit(partial(remove_all, set_aside.set_aside), frees_space=True)
        )


@pytest.mark.parametrize("state", ["owned", "held", "corrupt", "set aside"])
def test_a_member_objects_to_the_purge_of_content_that_it_may_need(state: str) -> None:
    key = "k" * (set_aside.KEY_BYTES + 1)
    cluster = coded_on_three(key)
    node = cluster.nodes["n1"]
    bucket_id = node.buckets.get("b").bucket_id
    record = node.owned(key)
    if state == "corrupt":
        node.damage(key)
    elif state == "set aside":
        set_aside_everywhere(cluster)
    elif state == "held":
        key = "other"
        cluster.wait(node.records.store_fallback("n2", bucket_id, key.encode(), record))
    digest = content_id(record.versions[0].chunks)
    contents = (bucket_id, b"absent", digest), (bucket_id, key.encode(), digest)
    check = FragmentCheck("n2", ring_id(node.view), 1, contents)
    assert cluster.wait(node.local.call(check)).yes == (True, False)


def test_deleting_one_sibling_keeps_the_fragments_of_the_other() -> None:
    cluster = CodedCluster(3, "2+1")
    seen = cluster.put("n1", "k", content(200, "deleted")).context
    cluster.put("n2", "k", BODY, context={})
    cluster.work()
    cluster.delete("n1", "k", context=seen)
    cluster.work()
    assert [len(fragments) for fragments in cluster.placed().values()] == [1, 1, 1]
    assert cluster.read_without(["n1"]) == [BODY]


def test_a_sibling_that_is_not_due_keeps_its_replicas() -> None:
    cluster = CodedCluster(3, "")
    cluster.set_code("2+1", after_s=60)
    cluster.put("n1", "k", content(200, "old"))
    cluster.pass_time(60)
    cluster.put("n2", "k", BODY, context={})
    cluster.work()
    assert cluster.marks() == [True, False] * 3


def test_a_bucket_without_records_is_not_freed_unless_it_is_purged() -> None:
    cluster = coded_on_three()
    node = cluster.nodes["n1"]
    question = BucketsFreed((node.buckets.get("b").bucket_id,))
    assert cluster.wait(node.local.call(question)).yes == (False,)
    cluster.run(node.coordinator.delete_bucket("b"))
    assert cluster.wait(node.local.call(question)).yes == (False,)


def test_the_fragments_of_a_purged_bucket_stay_while_one_member_has_its_records() -> None:
    cluster = coded_on_three("k")
    cluster.run(cluster.nodes["n1"].coordinator.delete_bucket("b", purge=True))
    for node in cluster.up:
        assert spare(cluster) == 1
        while cluster.run(node.background.bucket_cleanup.step()):
            pass
        cluster.work("freeing")
    assert cluster.placed() == {}


def test_a_hold_that_begins_during_the_encoding_keeps_the_replicas(monkeypatch) -> None:
    cluster = coded_on_three()
    hold = cluster.nodes["n1"].background.snapshot_hold
    monkeypatch.setattr(type(hold), "is_active", lambda _: bool(cluster.placed()))
    cluster.store()
    assert (spare(cluster), cluster.marks()) == (1, [False] * 3)


def test_a_holder_that_cannot_read_one_fragment_of_a_batch_frees_only_the_others() -> None:
    cluster = CodedCluster(3, "2+1")
    for key in "abc":
        cluster.put("n1", key, content(400, key))
    cluster.work("coding", at=["n1"])
    (fragment,) = (each for each in cluster.fragments("n1") if each.key == b"b")
    cluster.nodes["n1"].rot(fragment.own_chunks[-1])
    cluster.work("coding", at=["n2"])
    assert [cluster.nodes["n2"].owned(key).versions[0].coded for key in "abc"] == [
        True,
        False,
        True,
    ]


def test_the_sweep_of_a_purged_bucket_spares_a_set_aside_file_on_any_page(monkeypatch) -> None:
    monkeypatch.setattr("dynamo.features.erasure_coding.garbage_collection.BATCH", 1)
    cluster = coded_on_three("a", "b", "c")
    set_aside_everywhere(cluster)
    for key in "def":
        cluster.store(key, content(200, key))
    cluster.run(cluster.nodes["n1"].coordinator.delete_bucket("b", purge=True))
    for node in cluster.up:
        while cluster.run(node.background.bucket_cleanup.step()):
            pass
    cluster.work("freeing")
    for name in cluster.names:
        assert {fragment.key for fragment in cluster.fragments(name)} == {b"a", b"b", b"c"}


def test_deleting_a_file_spares_equal_content_under_a_similar_long_key() -> None:
    cluster = CodedCluster(3, "2+1")
    deleted_key, kept_key = ("k" * 900 + ending for ending in "ab")
    for key in (deleted_key, kept_key):
        cluster.store(key)
    cluster.delete("n1", deleted_key)
    cluster.work()
    assert [fragment.key for fragment in cluster.fragments("n2")] == [kept_key.encode()]
    assert cluster.read_without(["n1"], kept_key) == [BODY]


def test_a_hold_that_begins_during_a_conversion_keeps_the_old_fragments(monkeypatch) -> None:
    cluster = CodedCluster(4, "2+1")
    cluster.store()
    old_places = cluster.placed()
    hold = cluster.nodes["n1"].background.snapshot_hold
    monkeypatch.setattr(type(hold), "is_active", lambda _: cluster.placed() != old_places)
    cluster.set_code("3+1")
    cluster.work("rebalance")
    assert Counter(k for places in cluster.placed().values() for k, _ in places) == {2: 3, 3: 4}


def test_the_fragments_of_a_coded_version_are_rebuilt_although_its_sibling_is_small() -> None:
    cluster = CodedCluster(4, "2+2")
    cluster.put("n1", "k", b"small")
    cluster.put("n2", "k", BODY, context={})
    cluster.work()
    places = cluster.placed()
    cluster.replace_disks(cluster.ranking("k")[3])
    cluster.work("rebuilding")
    assert cluster.placed() == places


def test_a_sibling_whose_fragment_is_corrupt_keeps_its_replica_when_the_other_is_freed() -> None:
    cluster = CodedCluster(3, "2+1")
    for name in ("n1", "n2"):
        cluster.put(name, "k", content(400, name), context={})
    cluster.work("coding", at=["n1"])
    damaged, _ = cluster.fragments("n1")
    cluster.nodes["n1"].rot(damaged.own_chunks[0])
    cluster.work("coding", at=["n2"])
    versions = cluster.nodes["n2"].owned("k").versions
    assert [v.coded for v in versions] == [v.chunks != damaged.chunks for v in versions]


def keeps_full_copy_until_fragments_are_rebuilt(
    cluster: CodedCluster, hand_over: Callable[[], object]
) -> None:
    """The fourth node has a full copy. Two of the three fragments are lost before it is dropped."""
    *owners, other = cluster.ranking("k")
    records = cluster.nodes[other].records
    bucket_id = records.buckets.get("b").bucket_id
    cluster.compare_all()
    cluster.work("coding")
    for node in (cluster.nodes[name] for name in owners[:2]):
        rows = list(node.engine.view().keys(fragment_rows.FRAGMENTS, b""))
        job = partial(fragment_rows.delete_fragments, rows)
        cluster.wait(node.records.submit(job, frees_space=True))
    assert spare(cluster) == -1
    assert all(cluster.nodes[name].owned("k").versions[0].coded for name in owners)
    hand_over()
    assert records.read(bucket_id, b"k").chunk_digests()
    cluster.restart(owners[2])  # It then scans its files.
    cluster.work("rebuilding")
    cluster.pass_time(cleanup.RETRY_S)
    hand_over()
    assert not records.read(bucket_id, b"k").has_history()
    assert cluster.read_without(owners[2:]) == [BODY]


def test_a_fallback_keeps_its_copy_while_the_fragments_are_lost() -> None:
    cluster = CodedCluster(4, "2+1")
    cluster.put_without(cluster.ranking("k")[2], cluster.ranking("k")[0], "k", BODY)
    cluster.heal()
    keeps_full_copy_until_fragments_are_rebuilt(cluster, cluster.hand_off)


def test_a_former_owner_keeps_its_copy_while_the_fragments_are_lost() -> None:
    cluster = CodedCluster(4, "2+1")
    cluster.put(cluster.ranking("k")[0], "k", BODY, options={"n": 4, "w": 4})
    keeps_full_copy_until_fragments_are_rebuilt(cluster, lambda: clear(cluster))
