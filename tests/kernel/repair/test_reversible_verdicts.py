"""A cluster gives up nothing that its drives have only misread."""

from contextlib import contextmanager
from unittest.mock import patch

import pytest

from dynamo.errors import Corrupt
from dynamo.kernel.wire.peer_messages import Read
from tests.features.erasure_coding.cluster import BODY, CodedCluster
from tests.support.cluster import TestCluster
from tests.support.surveys import take_inventory


@contextmanager
def misreading(cluster, name):
    """Flip a bit in each row of a table. A row that is written meanwhile does not recover."""
    tables = [node.engine.tables[name] for node in cluster.up]
    rows = [(t, k, v, v[:-1] + bytes([v[-1] ^ 1])) for t in tables for k, v in t.values.items()]
    for table, key, _, wrong in rows:
        table.set(key, wrong)
    yield
    for table, key, right, wrong in rows:
        if table.values.get(key) == wrong:
            table.set(key, right)


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("table", ["records", "bodies"])
def test_a_record_that_all_owners_misread_recovers(nodes, table):
    cluster = CodedCluster(nodes, "")
    cluster.nodes["n1"].coordinator.bodies.inline_max = 1000
    cluster.put("n1", "k", bytes(300))
    cluster.pass_time(1)
    with misreading(cluster, table):
        for name in cluster.names:
            cluster.scrub(name)
        assert all(node.background.corruption_repair.has_damage for node in cluster.up)
    cluster.mend()
    assert cluster.bodies("n1", "k") == [bytes(300)]
    assert not any(node.background.corruption_repair.has_damage for node in cluster.up)


def test_a_chunk_is_not_repaired_while_its_new_copy_is_misread_too():
    cluster = CodedCluster(3, "")
    cluster.store()
    node = cluster.nodes["n1"]
    repair = node.background.corruption_repair
    error = Corrupt("The chunk does not match its digest.")
    with patch.object(node.records.chunks, "read", side_effect=error):
        repair.chunk_corrupt(min(node.drive.chunks), error)
        cluster.mend("n1")
        assert (repair.has_damage, repair.repaired) == (True, 0)
    cluster.mend("n1")
    assert not repair.has_damage


def test_a_scrub_loads_a_bucket_that_was_misread_at_startup():
    cluster = CodedCluster(1, "")
    cluster.store()
    with misreading(cluster, "buckets"):
        cluster.restart("n1")
        cluster.scrub("n1")
    cluster.scrub("n1")
    assert cluster.stream("n1", "k") == BODY


def test_fragment_rows_that_all_holders_misread_recover():
    cluster = CodedCluster(3, "2+1")
    cluster.store()
    take_inventory(cluster)
    before = cluster.placed()
    with misreading(cluster, "fragments"):
        for name in cluster.names:
            cluster.scrub(name)
        for _ in range(2):
            cluster.work("rebalance")
            take_inventory(cluster)
    assert cluster.placed() == before


def test_a_corrupt_fragment_row_is_deleted_if_no_file_needs_it():
    cluster = CodedCluster(3, "2+1")
    cluster.store()
    table = cluster.nodes["n1"].engine.tables["fragments"]
    table.set(row := table.keys[0][:8] + table.keys[0][:7:-1], b"corrupt")
    cluster.scrub("n1")
    for _ in range(3):
        cluster.work()
        take_inventory(cluster)
    assert row not in table.values


def test_a_chunk_that_fails_again_during_its_repair_stays_queued():
    cluster = CodedCluster(3, "")
    cluster.store()
    node = cluster.nodes["n1"]
    repair = node.background.corruption_repair
    node.rot(digest := min(node.chunks.stored))
    repair.chunk_corrupt(digest, Corrupt("first"))
    step = cluster.begin(repair.step())
    repair.chunk_corrupt(digest, Corrupt("second"))
    cluster.wait(step)
    assert repair.has_damage


def test_the_read_back_before_a_handover_reads_the_device():
    cluster = TestCluster(3)
    node = cluster.nodes["n1"]
    read = Read(node.buckets.get("b").bucket_id, b"k", True, is_background=True)
    with patch.object(node.engine, "view_device", wraps=node.engine.view_device) as view_device:
        cluster.wait(node.local.call(read))
    assert view_device.called
