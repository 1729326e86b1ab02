"""One test for each safety rule in docs/internals/features/erasure-coding.md."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any
from unittest.mock import patch

from twisted.internet.defer import Deferred

from dynamo.errors import Overloaded, StorageFault
from dynamo.features.erasure_coding import holder
from dynamo.features.erasure_coding.holder_client import HolderClient
from dynamo.features.erasure_coding.messages import FragmentPurge, KeepFragments
from dynamo.features.versioning import version_changes
from dynamo.kernel.coordinator.requests import RequestOptions
from tests.features.erasure_coding.cluster import BODY, CodedCluster, content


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
