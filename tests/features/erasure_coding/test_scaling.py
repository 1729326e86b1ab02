"""Downloads, restarts and retries do no work that grows with the amount of data."""

from contextlib import contextmanager
from unittest.mock import patch

import pytest

from dynamo.errors import Overloaded
from dynamo.features.erasure_coding import scanner
from dynamo.features.erasure_coding.checkpoint import CodingCheckpointer
from dynamo.features.erasure_coding.messages import FragmentPurge, KeepFragments
from dynamo.kernel.redundancy import inventory
from dynamo.kernel.storage.facts import write_fact
from dynamo.kernel.storage.records import fragment_rows
from dynamo.kernel.storage.state.node_state import INCARNATION
from tests.features.erasure_coding.cluster import CHUNK, CodedCluster, content
from tests.support.surveys import survey, take_inventory


def spy(owner, name):
    return patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


@pytest.mark.parametrize("code", ["", "4+2"])
@pytest.mark.long
def test_a_download_looks_up_few_chunks_and_none_on_the_commit_thread(code):
    cluster, body = CodedCluster(6, code), content(120 * CHUNK)
    cluster.store(body=body)
    records = cluster.nodes["n1"].records
    with (
        spy(type(records.chunks), "has") as lookups,
        spy(type(records.committer), "between_commits") as stalls,
    ):
        assert cluster.bodies("n1", "k") == [body]
    assert 0 < lookups.call_count <= 80
    assert not stalls.called


def settle(cluster, at=()):
    for _ in range(2):
        cluster.work(at=at)
    for node in [cluster.nodes[name] for name in at] or cluster.up:
        node.background.inventory.member_appeared("")
        for task in (node.census, node.background.inventory):
            while cluster.run(task.step()):
                pass


def stored():
    cluster = CodedCluster(4, "2+2")
    for node in cluster.up:
        cluster.wait(node.node_state.save_incarnation(1, 1))
    cluster.store()
    take_inventory(cluster)
    return cluster


def restart(cluster, name, *, is_clean=True):
    if is_clean:
        cluster.run(cluster.nodes[name].erasure_coding.checkpoint.save())
    cluster.cut(name)
    settle(cluster, [each for each in cluster.names if each != name])
    with patch.object(
        CodingCheckpointer, "restore"
    ):  # A scripted node gets its layout only afterwards.
        node = cluster.restart(name)
    node.node_state.incarnation -= 1
    node.erasure_coding.checkpoint.restore()
    node.node_state.incarnation += 1
    cluster.heal()
    return node


@contextmanager
def scanning_members():
    """Collect the names of the members that scan their records or fragments."""
    names = set()
    with (
        spy(scanner.ScanningTask, "begin_scan") as scans,
        spy(inventory.Inventory, "_read_suspects") as pages,
    ):
        yield names
    names.update(call.args[0].plans.view.name for call in scans.mock_calls)
    names.update(call.args[0].locator.view.name for call in pages.mock_calls)


@pytest.mark.parametrize("is_clean", [True, False])
def test_only_a_crashed_member_scans_and_nobody_looks_up_chunks(is_clean):
    cluster = stored()
    name = cluster.ranking("k")[0]
    before = cluster.nodes[name]
    with scanning_members() as names, spy(type(before.chunks), "has") as lookups:
        node = restart(cluster, name, is_clean=is_clean)
        settle(cluster)
    assert names == (set() if is_clean else {name})
    assert not lookups.called
    assert node.erasure_coding.coding.totals == before.erasure_coding.coding.totals
    assert survey(cluster).grade == ("healthy", 2)


@pytest.mark.long
def test_work_that_is_pending_at_a_restart_is_finished_without_a_scan():
    cluster = stored()
    name = cluster.ranking("k")[0]
    cluster.put(name, "k", content(seed="new"))
    cluster.pass_time(1)
    with scanning_members() as names:
        restart(cluster, name)
        settle(cluster)
    assert not names
    assert cluster.marks() == [True] * 3
    assert [len(cluster.fragments(each)) for each in cluster.names] == [1] * 4


@pytest.mark.long
def test_a_write_after_the_checkpoint_invalidates_it():
    cluster = stored()
    name = cluster.ranking("k")[0]
    cluster.run(cluster.nodes[name].erasure_coding.checkpoint.save())
    cluster.put(name, "k", content(seed="new"))
    restart(cluster, name, is_clean=False)
    settle(cluster)
    assert cluster.marks() == [True] * 3


def delete_fragment(txn, effects):
    fragment_rows.delete_fragment(txn, effects, next(txn.keys("fragments", b"")))


@pytest.mark.parametrize("cause", ["rollback", "older release"])
def test_a_store_that_may_have_lost_rows_is_checked_again(cause):
    cluster = stored()
    name, before = cluster.ranking("k")[3], cluster.placed()

    def lose(txn, effects):
        delete_fragment(txn, effects)
        if cause == "older release":
            write_fact(txn, INCARNATION, (7).to_bytes(8))

    cluster.wait(cluster.nodes[name].records.submit(lose, frees_space=True))
    node = restart(cluster, name)
    if cause == "rollback":
        cluster.wait(node.node_state.start_actor_epoch(70_000, refill=False))
    with patch.object(cluster, "work"):
        settle(cluster)
    assert survey(cluster).grade == ("degraded", 1)
    settle(cluster)
    assert cluster.placed() == before


def reject(cluster, name, kind):
    for link in cluster.around(name):
        link.refuse = lambda op: Overloaded("work") if isinstance(op, kind) else None


def test_a_purge_is_finished_although_its_leader_crashes_after_deleting_its_own_fragment():
    cluster = stored()
    leader, *_, last = cluster.ranking("k")
    reject(cluster, last, FragmentPurge)
    cluster.delete(leader, "k")
    cluster.work()
    assert cluster.fragments(last)
    if cluster.fragments(leader):
        cluster.wait(cluster.nodes[leader].records.submit(delete_fragment, frees_space=True))
    reject(cluster, last, ())
    restart(cluster, leader, is_clean=False)
    settle(cluster)
    assert not cluster.stored_bytes()


def test_retries_read_no_fragment_while_one_holder_keeps_failing():
    cluster = CodedCluster(4, "2+2")
    last = cluster.ranking("k")[3]
    reject(cluster, last, KeepFragments)
    cluster.store()
    with spy(type(cluster.nodes[last].local), "read_chunk") as reads:
        cluster.pass_time(scanner.RETRY_MAX_S)
        cluster.work()
        assert not reads.called
    reject(cluster, last, ())
    cluster.pass_time(scanner.RETRY_MAX_S)
    cluster.work()
    assert cluster.marks() == [True] * 3


def test_a_forecast_measures_no_chunk_files():
    cluster = stored()
    node = cluster.nodes["n1"]
    with spy(type(node.chunks), "measure") as measured:
        assert cluster.run(node.erasure_coding.forecasts.forecast()).size
    assert not measured.called
