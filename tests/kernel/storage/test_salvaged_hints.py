"""After a rebuild of its store, a node has a hint for each copy that it keeps for others."""

import pytest

from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.storage.disk.lmdb_file import UnreadableRange
from dynamo.kernel.storage.records import hints, record_rows, row_keys
from dynamo.kernel.storage.salvage.rebuild import DERIVED_TABLES, StoreRebuilder
from dynamo.kernel.storage.salvage.replacement import RebuildInputs, finish_store
from sim.world.memory_engine import MemoryEngine
from tests.features.erasure_coding.cluster import CodedCluster
from tests.support.cluster import TestCluster
from tests.support.disk import record

BODY = b"b" * 5000
LONG_KEY = "k" * (row_keys.SEGMENT_BYTES + 10)


def held_copy(key: str) -> tuple[TestCluster, str, str]:
    """Return a cluster, an owner that has missed a write, and the node that keeps it."""
    cluster = TestCluster(4)
    owner, writer, _, holder = cluster.ranking(key)
    cluster.put_without(owner, writer, key, BODY)
    cluster.heal()
    assert cluster.hints() == {holder: {owner: 1}}
    return cluster, owner, holder


def rebuild(cluster: TestCluster, name: str, damaged: str, is_lost) -> None:
    """Restart a node on a store that was rebuilt without some rows of one table."""
    tables, engine = cluster.nodes[name].engine.tables, MemoryEngine()
    rebuilt = StoreRebuilder(None, engine, is_alone=False, copies=3)
    for table, rows in tables.items():
        for row in rows.keys if table not in DERIVED_TABLES else ():
            if table == damaged and is_lost(row):
                rebuilt.gaps[table].append(UnreadableRange(row, row + b"\0", "its page is lost"))
            elif table == "meta":
                rebuilt.meta[row] = rows.values[row]
            else:
                engine.tables[table].set(row, rows.values[row])
    assert rebuilt.gaps[damaged]
    given = RebuildInputs(damage="", is_alone=False, copies=3, actor_epoch=1 << 30, facts={})
    finish_store(rebuilt, given)
    tables.update(engine.tables)
    view = cluster.restart(name).view
    view.layout = Layout(1, 1, view.ring.members)


@pytest.mark.parametrize(
    ("key", "table", "is_lost"),
    [
        ("k", "hints", lambda row: True),
        (LONG_KEY, "hints", lambda row: True),
        ("k", "meta", lambda row: row.startswith(hints.TARGET_PREFIX)),
        (LONG_KEY, "held", lambda row: row.endswith(row_keys.MARKER_BYTE)),
    ],
    ids=["the hint", "the hint of a long key", "the name of its target", "the marker of its key"],
)
def test_hinted_replica_is_delivered_and_dropped_despite_a_lost_row(key, table, is_lost) -> None:
    cluster, owner, holder = held_copy(key)
    rebuild(cluster, holder, table, is_lost)
    node = cluster.nodes[holder]
    assert cluster.run(node.hinted_handoff.step())
    assert [version.body for version in cluster.nodes[owner].owned(key).siblings()] == [BODY]
    assert cluster.hints() == {}
    for left in ("held", "hints", "bodies"):
        assert not any(data for _, data in node.engine.view().scan(left, b""))


def test_hint_is_dropped_if_its_record_is_lost() -> None:
    cluster, _, holder = held_copy("k")
    rebuild(cluster, holder, "held", lambda row: True)
    assert cluster.hints() == {}
    assert not list(cluster.nodes[holder].engine.view().scan("hints", b""))


def test_a_rebuild_counts_the_chunks_of_owned_records_fallback_copies_and_fragments() -> None:
    cluster = CodedCluster(3, "2+1")
    cluster.store()
    node = cluster.nodes["n1"]
    cluster.put("n1", LONG_KEY, bytes(range(200)))
    copy = record("1", "a", 1, *node.owned(LONG_KEY).chunk_digests())
    cluster.wait(node.records.store_fallback("n2", node.buckets.get("b").bucket_id, b"held", copy))
    references = list(node.engine.view().scan("refs", b""))
    rebuild(cluster, "n1", "hints", lambda row: True)
    assert list(cluster.nodes["n1"].engine.view().scan("refs", b"")) == references


@pytest.mark.parametrize("copies", [1, 3])
def test_a_lost_record_is_left_to_its_other_owners_only_if_its_bucket_has_any(copies: int) -> None:
    cluster = TestCluster(3)
    node = cluster.nodes["n1"]
    cluster.run(node.coordinator.create_bucket("own", BucketProperties(n=copies)))
    bucket_id = node.buckets.get("own").bucket_id
    cluster.wait(node.records.merge(bucket_id, LONG_KEY.encode(), record("1")))
    rebuild(cluster, "n1", "records", lambda row: True)
    stored = record_rows.read_stored(
        cluster.nodes["n1"].engine.view(), "records", bucket_id, LONG_KEY.encode()
    )
    assert stored.is_corrupt == (copies == 1)


def test_a_member_recovers_from_the_others_after_a_rebuild() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "k")
    cluster.wait(cluster.nodes["n1"].layout_store.adopt(Layout(1, 1, cluster.ring.members)))
    rebuild(cluster, "n1", "records", lambda row: True)
    assert cluster.nodes["n1"].node_state.is_refilling
