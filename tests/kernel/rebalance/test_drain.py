"""A leaving member has its records verified in bulk, and repairs those that fail one by one."""

from collections import Counter
from functools import partial
from unittest.mock import patch

import pytest

from dynamo.errors import StorageFault
from dynamo.kernel.background.snapshot_hold import SnapshotHold
from dynamo.kernel.rebalance import drain
from dynamo.kernel.replica import record_verification
from dynamo.kernel.storage.records.record_rows import delete_record
from dynamo.kernel.wire.peer_messages import ChunksVerify, Merge, MergeReply, Read, RecordsVerify
from tests.kernel.rebalance.test_last_copies import retry
from tests.kernel.repair.test_anti_entropy import write
from tests.kernel.replica.test_chunk_verification import refuse_requests, spoil
from tests.support.cluster import TestCluster, body_of
from tests.support.set_aside import remove_all
from tests.support.transfers import cluster_of, fill, transfer

FILE_BYTES = 70_000


def leave(cluster: TestCluster) -> None:
    """Let the last node begin to leave, and the others copy its partitions."""
    *staying, _ = cluster.names
    cluster.pass_time(1)
    cluster.change(*staying)
    assert transfer(cluster, *staying) == staying
    cluster.sent.clear()


def count_requests(cluster: TestCluster) -> Counter[type]:
    return Counter(type(op) for _, _, op in cluster.sent)


def test_a_thousand_records_take_a_few_requests_and_no_commit() -> None:
    cluster = cluster_of(4, 4)
    fill(cluster, 1333)
    leave(cluster)
    commits = [node.records.committer.commits for node in cluster.up]
    assert transfer(cluster, "n4") == ["n4"]
    assert set(count_requests(cluster)) == {RecordsVerify}
    assert len(cluster.sent) <= 15
    assert [node.records.committer.commits for node in cluster.up] == commits
    keys = [key for _, _, op in cluster.sent for key in op.keys]
    assert len(keys) == len(set(keys)) == cluster.nodes["n4"].records.totals()[0] > 900


def test_the_chunks_of_several_files_share_a_request() -> None:
    cluster = cluster_of(2, 2, n=2)
    for number in range(16):
        cluster.put("n1", f"k{number}", body_of(FILE_BYTES + number))
    leave(cluster)
    assert transfer(cluster, "n2") == ["n2"]
    assert count_requests(cluster) == {RecordsVerify: 1, ChunksVerify: 2}


def test_the_owner_reads_the_device_and_limits_its_replies(monkeypatch) -> None:
    monkeypatch.setattr(record_verification, "READ_BYTES", 1)
    cluster = cluster_of(2, 2, n=2)
    fill(cluster, 5)
    leave(cluster)
    engine = cluster.nodes["n1"].engine
    with patch.object(engine, "view_device", wraps=engine.view_device) as view_device:
        assert transfer(cluster, "n2") == ["n2"]
    assert count_requests(cluster) == {RecordsVerify: 5}
    assert view_device.call_count == 5


@pytest.mark.parametrize("table", ["records", "bodies"])
def test_a_member_stays_while_it_has_the_last_intact_record(table: str) -> None:
    cluster = cluster_of(2, 2, n=2)
    fill(cluster, 20)
    cluster.put("n1", "last", body_of(2000))
    leave(cluster)
    rows = cluster.nodes["n1"].engine.tables[table]
    row = rows.keys[-1]
    rows.set(row, rows.values[row][:-1] + bytes([rows.values[row][-1] ^ 1]))
    assert transfer(cluster, "n2") == []
    assert {op.key for _, _, op in cluster.sent if isinstance(op, Read | Merge)} == {b"last"}
    assert cluster.nodes["n2"].transfer.progress() == (20, 1)
    cluster.mend("n1")
    assert retry(cluster) == cluster.names
    assert cluster.nodes["n2"].transfer.progress() == (21, 0)
    assert cluster.bodies("n1", "last", r=1) == [body_of(2000)]


def test_an_owner_with_an_older_version_is_sent_the_newer_one() -> None:
    cluster = cluster_of(2, 2, n=2)
    cluster.put("n1", "k", b"old")
    leave(cluster)
    leaver = cluster.nodes["n2"]
    bucket_id = leaver.buckets.get("b").bucket_id
    stamp = leaver.hybrid.tick(cluster.wall_ms())
    deleted = leaver.records.store_client_write(
        bucket_id, b"k", None, actor=leaver.actor, stamp=stamp, context=None
    )
    cluster.wait(deleted)
    assert transfer(cluster, "n2") == ["n2"]
    assert not cluster.nodes["n1"].owned("k").siblings()


def test_an_owner_that_fails_a_bulk_verification_is_asked_record_by_record(monkeypatch) -> None:
    refuse_requests(monkeypatch, RecordsVerify)
    cluster = cluster_of(2, 2, n=2)
    fill(cluster, 100)
    cluster.put("n1", "large", body_of(FILE_BYTES))
    leave(cluster)
    spoil(cluster, "n1")
    assert transfer(cluster, "n2") == ["n2"]
    assert len({op.key for _, _, op in cluster.sent if isinstance(op, Read)}) == 101
    assert cluster.nodes["n1"].chunks.stored == cluster.nodes["n2"].chunks.stored


def test_an_interrupted_step_skips_no_record(monkeypatch) -> None:
    monkeypatch.setattr(drain, "RECORDS_MAX", 4)
    cluster = cluster_of(2, 2, n=2)
    fill(cluster, 10)
    leave(cluster)
    interrupted = patch.object(drain.BulkVerifier, "confirm", side_effect=StorageFault("Failed."))
    with interrupted, pytest.raises(StorageFault):
        transfer(cluster, "n2")
    assert transfer(cluster, "n2") == ["n2"]
    assert [len(op.keys) for _, _, op in cluster.sent] == [4, 4, 2]


def test_a_leaving_member_hands_over_every_record_of_a_long_queue(monkeypatch) -> None:
    monkeypatch.setattr(drain, "RECORDS_MAX", 3)
    monkeypatch.setattr(drain, "KEYS_AT_ONCE", 2)
    cluster = cluster_of(2, 2, n=2)
    leave(cluster)
    keys = [start + ending for start in ("k", "k" * 900) for ending in ("", "0", "1", "2")]
    for key in keys:
        write(cluster, "n2", key)
    assert transfer(cluster, "n2") == ["n2"]
    assert [key for key in keys if cluster.nodes["n1"].owned(key).siblings()] == keys


@pytest.mark.parametrize("index", range(4))
def test_one_corrupt_chunk_among_many_is_replaced_before_a_member_leaves(index, monkeypatch):
    monkeypatch.setattr("dynamo.kernel.handover.bulk_verification.VERIFY_BATCH", 1)
    monkeypatch.setattr("dynamo.kernel.handover.verification.VERIFY_BATCH", 1)
    cluster = cluster_of(2, 2, n=2)
    bodies = cluster.nodes["n1"].coordinator.bodies
    bodies.inline_max, bodies.chunk_bytes = 99, 100
    cluster.put("n1", "a", body_of(200))
    cluster.put("n1", "b", body_of(200)[::-1])
    leave(cluster)
    stored = cluster.nodes["n1"].chunks.stored
    cluster.nodes["n1"].rot(sorted(stored)[index])
    assert transfer(cluster, "n2") == ["n2"]
    assert stored == cluster.nodes["n2"].chunks.stored


def test_a_member_stays_while_the_owner_acknowledges_a_record_without_storing_it() -> None:
    cluster = cluster_of(2, 2, n=2)
    leave(cluster)
    write(cluster, "n2", "k")
    cluster.nodes["n1"].local.handlers[Merge] = lambda op: MergeReply(op.record.context)
    assert transfer(cluster, "n2") == []
    assert "n1 has not stored the record" in cluster.nodes["n2"].transfer.wait_reason()


@pytest.mark.parametrize(("is_restored", "was_down"), [(False, True), (True, True), (True, False)])
def test_a_drain_starts_over_only_if_a_future_owner_has_restarted(is_restored, was_down) -> None:
    cluster = cluster_of(2, 2, n=2)
    fill(cluster, 3)
    leave(cluster)
    with patch.object(SnapshotHold, "is_active", return_value=True):
        assert transfer(cluster, "n2") == []
    owner = cluster.nodes["n1"]
    if is_restored:
        cluster.wait(owner.records.submit(partial(remove_all, delete_record), frees_space=True))
    with patch.object(owner.view.layouts, "said", [] if is_restored else owner.view.layouts.said):
        if was_down:
            cluster.nodes["n2"].background.transfer.member_appeared("n1")
        else:
            assert transfer(cluster, "n2") == []
    assert transfer(cluster, "n2") == ["n2"]
    assert owner.records.totals()[0] == 3
    assert count_requests(cluster)[RecordsVerify] == 1 + is_restored
