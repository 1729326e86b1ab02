"""A missed write is reported even if no hint of it is left."""

from types import SimpleNamespace
from unittest.mock import patch

import pytest
from twisted.internet.defer import fail
from twisted.internet.task import deferLater

from dynamo.errors import StorageFull
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.redundancy_messages import ReadRedundancy
from dynamo.ops.redundancy.rules import is_settled, list_unhealthy_reasons
from tests.kernel.rebalance.test_cleanup import clear
from tests.kernel.redundancy.test_inventory import checked, stored
from tests.kernel.repair.test_anti_entropy import write
from tests.support.surveys import survey


def test_a_write_whose_hint_was_lost_with_a_disk_is_degraded_until_it_is_repaired():
    cluster = stored(4, "")
    first, _, missing, fallback = cluster.ranking("new")
    cluster.put_without(missing, first, "new")
    cluster.heal()
    assert cluster.hints() == {fallback: {missing: 1}}
    cluster.wipe(fallback).view.layout = cluster.nodes[first].view.layout
    partition = cluster.ring.partition(cluster.nodes[first].buckets.get("b").bucket_id, b"new")
    assert checked(cluster).partitions[partition] == ("degraded", 1)
    for _ in range(3):
        cluster.run(cluster.nodes[missing].repair.step())
        cluster.pass_time(1)
    assert survey(cluster).partitions[partition] == ("healthy", 2)


def test_a_file_that_only_a_restored_former_owner_has_is_no_verified_replica():
    cluster = stored(4, "")
    former_owner = cluster.nodes[cluster.ranking("new")[3]]
    partition = cluster.ring.partition(former_owner.buckets.get("b").bucket_id, b"new")
    former_owner.node_state.begin_refill()
    assert clear(cluster, former_owner.name) == 0  # It may learn of the new ring only later.
    write(cluster, former_owner.name, "new")
    cluster.wait(former_owner.node_state.end_refill())
    result = checked(cluster)
    assert (result.partitions[partition], is_settled(result)) == (("unknown", 0), False)
    assert clear(cluster, former_owner.name) == 1
    assert checked(cluster).grade == ("healthy", 2)


def test_a_write_that_a_fallback_delivers_after_the_comparison_is_found():
    """The owner that took the write has lost it, together with its hint for the third."""
    cluster = stored(4, "")
    first, second, third, fallback = cluster.ranking("new")
    cluster.put_without((second, third), first, "new")
    cluster.heal()
    cluster.nodes[fallback].hinted_handoff.member_appeared(second)
    cluster.wipe(first).view.layout = cluster.nodes[fallback].view.layout
    cluster.wait(cluster.nodes[first].node_state.end_refill())
    cluster.compare_all()
    assert checked(cluster).grade.state == "degraded"
    cluster.hand_off()
    assert not cluster.nodes[first].owned("new").versions
    assert survey(cluster).grade.state == "degraded"
    cluster.compare_all()
    assert survey(cluster).grade == ("healthy", 2)


def with_refused_hint(key):
    """Return a cluster in which n3 has missed a write."""
    cluster = stored(code="")
    cluster.cut("n3", known=False)

    def refuse(*_, **__):
        return fail(StorageFull("The disk is full."))

    with patch.multiple(RecordStore, store_hint=refuse, store_fallback=refuse):
        cluster.put("n1", key)
        cluster.pass_time(2)
    cluster.heal()
    return cluster


@pytest.mark.parametrize("key", ["k", "new"])
def test_a_write_whose_hint_was_rejected_is_degraded(key):
    cluster = with_refused_hint(key)
    found = survey(cluster)
    assert (cluster.hints(), found.grade, is_settled(found)) == ({}, ("degraded", 1), False)
    assert list_unhealthy_reasons(found) == ["Replicas have yet to be copied to n3."]
    cluster.compare_all()
    assert survey(cluster).grade == ("healthy", 2)


def test_a_missed_write_is_found_on_owners_that_are_recovering_other_partitions():
    cluster = with_refused_hint("new")
    partition = cluster.ring.partition(cluster.nodes["n1"].buckets.get("b").bucket_id, b"new")
    incomplete = {3: ((partition + 1) % cluster.ring.partitions,)}
    for name in ("n1", "n2"):
        cluster.nodes[name].kernel.redundancy.list_incomplete = lambda: incomplete
    assert survey(cluster).partitions[partition] == ("degraded", 1)


def test_replicas_that_cannot_be_compared_are_unknown():
    cluster = stored(code="")
    cluster.restart("n1")
    cluster.link("n2", "n3").down = True
    assert checked(cluster).grade == ("unknown", 1)
    cluster.heal()
    assert survey(cluster).grade == ("healthy", 2)


def test_a_slow_replica_of_a_constantly_written_key_becomes_healthy():
    cluster = stored(code="")
    cluster.restart("n2")
    cluster.link("n1", "n3").delay = 0.1

    async def write():
        for _ in range(100):
            await cluster.put_later("n1", "hot")
            await deferLater(cluster.clock, 0.02)

    writing = cluster.begin(write())
    checked(cluster)
    cluster.pass_time(0.2)
    assert (survey(cluster, "n2").grade, writing.called) == (("healthy", 2), False)


def test_a_survey_of_a_verified_cluster_costs_one_request_for_each_member():
    cluster = stored(code="")
    cluster.store("new")
    cluster.sent.clear()
    assert survey(cluster, "n2").grade.state == "healthy"
    assert [type(op) for _, _, op in cluster.sent] == [ReadRedundancy] * 2


@pytest.mark.parametrize("sign", ["none", "compared", "full", "repaired"])
def test_the_guard_remembers_that_the_last_owner_has_missed_writes(sign):
    cluster = stored(code="") if sign == "none" else with_refused_hint("new")
    node = cluster.nodes["n3"]
    if sign in ("full", "repaired"):
        node.kernel.storage.disk.health.record_fault("chunks", StorageFull("The disk is full."))
    if sign == "repaired":
        cluster.compare_all()
    if sign != "full":
        survey(cluster)
    cluster.cut("n1"), cluster.cut("n2")
    no_hints = SimpleNamespace(info=SimpleNamespace(hints={}))
    with patch.dict(node.view.peers.by_name, n1=no_hints, n2=no_hints):
        found = survey(cluster, "n3")
    expected = (True, -1) if sign in ("compared", "full") else (False, 0)
    assert (bool(found.describe_loss(["n1"])), found.grade.spare) == expected


def test_surveys_that_disagree_about_the_epoch_never_run_one_check_twice():
    cluster = with_refused_hint("new")
    comparison = cluster.nodes["n1"].kernel.redundancy.comparison
    for work in [cluster.begin(comparison.advance(e, {"n3": {}})) for e in (b"a", b"b", b"a")]:
        cluster.wait(work)
    assert comparison.finished_epoch == b"a"


@pytest.mark.parametrize("hints", [{"n2": 1}, {"n2": 1, "n3": 1}])
def test_the_guard_knows_the_hints_that_a_dead_owner_last_reported(hints):
    cluster = stored(code="")
    cluster.cut("n1")
    peer = SimpleNamespace(info=SimpleNamespace(hints=hints))
    n2, n3 = (cluster.nodes[name].view.peers.by_name for name in ("n2", "n3"))
    with patch.dict(n2, n1=peer), patch.dict(n3, n1=peer):
        assert bool(survey(cluster, "n3").describe_loss(["n1"])) == ("n3" in hints)
