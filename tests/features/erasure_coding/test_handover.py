"""No path drops the last full copy of a file whose owners have lost its fragments."""

from functools import partial

import pytest
from twisted.internet.defer import Deferred, gatherResults

from dynamo.features.erasure_coding import chunk_lookup, fragment_check
from dynamo.features.erasure_coding.handover import FragmentHandover
from dynamo.kernel.rebalance import drain
from dynamo.kernel.replica.transfer import deliver_record
from dynamo.kernel.storage.records import fragment_rows
from dynamo.kernel.wire.peer_messages import ChunksReply, ChunksVerify, Merge
from tests.features.erasure_coding.cluster import BODY, CodedCluster
from tests.kernel.rebalance.test_cleanup import clear
from tests.support.transfers import transfer


def lose_two_fragments(cluster):
    cluster.compare_all()
    cluster.work("coding")
    for node in (cluster.nodes[name] for name in cluster.holders()[:2]):
        rows = list(node.engine.view().keys(fragment_rows.FRAGMENTS, b""))
        job = partial(fragment_rows.delete_fragments, rows)
        cluster.wait(node.records.submit(job, frees_space=True))


@pytest.mark.parametrize("has_unused_chunks", [False, True])
def test_a_leaver_stays_while_it_has_the_last_readable_copy(has_unused_chunks):
    cluster = CodedCluster(4, "2+1")
    *owners, leaver = cluster.ranking("k")
    cluster.put(owners[0], "k", BODY, options={"n": 4, "w": 4})
    lose_two_fragments(cluster)
    for name in owners if has_unused_chunks else ():
        cluster.nodes[name].local.handlers[ChunksVerify] = lambda op: ChunksReply(())
    cluster.change(*owners)
    transfer(cluster, *owners)
    cluster.work("rebalance")
    assert transfer(cluster, leaver) == []
    reason = cluster.nodes[leaver].background.transfer.wait_reason()
    assert "'b/k' cannot be handed over: too few of the file's fragments" in reason
    cluster.work("rebuilding")
    cluster.pass_time(drain.RETRY_S)
    assert transfer(cluster, leaver) == [leaver]
    assert cluster.read_without([leaver]) == [BODY]


def test_two_former_owners_do_not_rely_on_each_other():
    cluster = CodedCluster(5, "2+1")
    ranking = cluster.ranking("k")
    cluster.put(ranking[0], "k", BODY, options={"n": 5, "w": 5})
    lose_two_fragments(cluster)
    tasks = [cluster.nodes[name].background.cleanup for name in ranking[3:]]
    for _ in range(5):
        cluster.wait(gatherResults([Deferred.fromCoroutine(task.step()) for task in tasks]))
    assert cluster.read_without([]) == [BODY]
    assert [task.dropped for task in tasks] == [0, 0]
    assert "the file 'b/k': too few of the file's fragments" in tasks[0].wait_reason


def test_the_fallback_of_a_removed_member_keeps_the_last_readable_copy():
    cluster = CodedCluster(4, "2+1")
    owner, *_, name = cluster.ranking("k")
    cluster.put(owner, "k", BODY, options={"w": 3})
    node = cluster.nodes[name]
    record_id = (node.buckets.get("b").bucket_id, b"k")
    hint = Merge(*record_id, cluster.nodes[owner].records.read(*record_id), False, hint_for="gone")
    cluster.run(deliver_record(node.view, node.local, hint))
    lose_two_fragments(cluster)
    cluster.hand_off()
    assert cluster.hints() == {name: {"gone": 1}}
    assert cluster.read_without([]) == [BODY]


@pytest.mark.parametrize("stripe", [0, 2, 4])
def test_a_full_copy_stays_while_one_stripe_of_the_fragments_is_corrupt(monkeypatch, stripe):
    for module in (chunk_lookup, fragment_check):
        monkeypatch.setattr(module, "WINDOW", 2)
    cluster = CodedCluster(4, "2+1")
    *_, other = cluster.ranking("k")
    cluster.put(other, "k", BODY, options={"n": 4, "w": 4})
    cluster.work("coding")
    for name in cluster.holders()[1:]:
        cluster.nodes[name].drive.chunks[cluster.fragments(name)[0].own_chunks[stripe]] = b"bad"
    clear(cluster)
    assert cluster.nodes[other].cleanup.dropped == 0
    assert cluster.read_without([]) == [BODY]


def test_equal_content_that_arrives_after_the_verification_keeps_its_chunks(monkeypatch):
    cluster = CodedCluster(3, "2+1")
    cluster.put("n1", "k", BODY)
    verify = FragmentHandover.verify

    async def verify_and_overwrite(handover):
        if contents := await verify(handover):
            await cluster.put_later("n1", "k", BODY, options={"w": 3})
            overwrites.append(contents)
        return contents

    overwrites = []
    monkeypatch.setattr(FragmentHandover, "verify", verify_and_overwrite)
    for _ in range(20):
        cluster.pass_time(1)
        cluster.run(cluster.nodes["n1"].erasure_coding.coding.step())
    assert overwrites
    assert not any(cluster.marks())


def test_the_fragments_of_an_earlier_version_with_the_same_start_do_not_count():
    cluster = CodedCluster(4, "2+1")
    *_, other = cluster.ranking("k")
    cluster.store(body=BODY[:300])
    views = {name: cluster.nodes[name].engine.view for name in cluster.holders()}
    old_rows = {row for view in views.values() for row in view().keys(fragment_rows.FRAGMENTS, b"")}
    cluster.put(other, "k", BODY, options={"n": 4, "w": 4})
    cluster.work("coding")
    for name, view in views.items():
        rows = set(view().keys(fragment_rows.FRAGMENTS, b"")) - old_rows
        job = partial(fragment_rows.delete_fragments, rows)
        cluster.wait(cluster.nodes[name].records.submit(job, frees_space=True))
    clear(cluster)
    assert cluster.nodes[other].cleanup.dropped == 0
    assert cluster.read_without([]) == [BODY]
