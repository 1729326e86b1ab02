"""Anti-entropy finds what differs between owners, makes them equal, and costs little if little
differs."""

from typing import Any

import pytest
from twisted.internet.defer import CancelledError
from twisted.logger import LogLevel

from dynamo.errors import DynamoError, NotReady
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.repair import anti_entropy, partition_sync
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.settings import RepairConfig
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.wire import peer_messages, tree_messages
from tests.support.cluster import TestCluster, body_of
from tests.support.disk import draft
from tests.support.logs import hearing

INTERVAL_S = RepairConfig().interval
BIG = body_of(3 * CHUNK_BYTES + 5)


def write(cluster: TestCluster, name: str, key: str, body: bytes | None = b"x", **more: Any) -> Any:
    """Write to one owner only, as if the hints for the other owners were lost."""
    node = cluster.nodes[name]
    chunks: list[bytes] = []
    for at in range(0, len(body or b""), CHUNK_BYTES) if len(body or b"") > CHUNK_BYTES else ():
        piece = (body or b"")[at : at + CHUNK_BYTES]
        chunks.append(digest_of(piece))
        cluster.wait(node.chunks.write(chunks[-1], piece))
    made = draft(f"{name} {key} {node.hybrid.last}", b"" if chunks else body or b"", *chunks)
    asked = {
        "actor": node.actor,
        "stamp": node.hybrid.tick(cluster.wall_ms()),
        "context": None,
        **more,
    }
    bucket_id = node.buckets.get("b").bucket_id
    return cluster.wait(
        node.records.store_client_write(
            bucket_id, key.encode(), None if body is None else made, **asked
        )
    )


def owned(cluster: TestCluster, key: str) -> list[Record]:
    """Return the copy of each owner."""
    owners = cluster.ranking(key)[: cluster.ring.copies]
    return [cluster.nodes[name].owned(key) for name in owners]


def equal(cluster: TestCluster, key: str) -> bool:
    records = owned(cluster, key)
    return records[0].has_history() and all(record == records[0] for record in records)


def tally(cluster: TestCluster, what: str) -> int:
    return sum(getattr(node.repair.counters, what) for node in cluster.nodes.values())


def asked(cluster: TestCluster, kind: type[Any]) -> list[Any]:
    return [op for _, _, op in cluster.sent if type(op) is kind]


def test_comparing_equal_owners_takes_one_request_for_each_pair() -> None:
    """A request carries the root hashes of many partitions. Nothing else is sent."""
    cluster = TestCluster(3)
    for i in range(50):
        cluster.put("n1", f"k{i}")
    cluster.pass_time(2)
    cluster.sent.clear()
    cluster.compare_all()
    assert {type(op) for _, _, op in cluster.sent} == {tree_messages.TreeRoots}
    assert len(cluster.sent) == 6
    assert tally(cluster, "compared") == 3 * cluster.ring.partitions
    assert tally(cluster, "listed") == tally(cluster, "read") == 0


def test_a_record_that_only_one_owner_has_reaches_the_others() -> None:
    """One round is enough. The number of keys listed and records read depends on what differs, not
    on how much is stored."""
    cluster = TestCluster(3)
    for i in range(300):
        cluster.put("n1", f"k{i}", b"%d" % i)
    cluster.pass_time(2)
    for i in range(10):
        write(cluster, cluster.names[i % 3], f"extra{i}")
    cluster.compare_all()
    assert all(equal(cluster, f"extra{i}") for i in range(10))
    assert 20 <= tally(cluster, "read") <= 30
    assert tally(cluster, "listed") <= 60
    assert 20 <= tally(cluster, "repaired") <= 30
    cluster.sent.clear()
    cluster.compare_all()
    assert {type(op) for _, _, op in cluster.sent} == {tree_messages.TreeRoots}


@pytest.mark.parametrize("at", ["n1", "n2", "n3"])
def test_the_newer_record_replaces_the_older_on_all_owners(at: str) -> None:
    """Any owner may have the newer record, because the comparison both fetches and sends."""
    cluster = TestCluster(3)
    for i in range(6):
        cluster.put("n1", f"k{i}", b"old")
    cluster.pass_time(2)
    for i in range(6):
        write(cluster, at, f"k{i}", b"new")
    cluster.compare_all()
    for i in range(6):
        assert equal(cluster, f"k{i}")
        assert [v.body for v in owned(cluster, f"k{i}")[0].siblings()] == [b"new"]


def test_anti_entropy_carries_siblings_and_tombstones() -> None:
    cluster = TestCluster(3)
    for key in ("gone", "both"):
        cluster.put("n1", key, b"old")
    cluster.pass_time(2)
    write(cluster, "n2", "gone", None)
    write(cluster, "n1", "both", b"one")
    write(cluster, "n3", "both", b"two")
    cluster.compare_all()
    assert equal(cluster, "gone")
    assert equal(cluster, "both")
    assert owned(cluster, "gone")[0].siblings() == ()
    assert sorted(v.body for v in owned(cluster, "both")[0].siblings()) == [b"one", b"two"]


def test_in_an_lww_bucket_anti_entropy_keeps_only_the_newest_version() -> None:
    cluster = TestCluster(3, conflicts="latest")
    write(cluster, "n1", "k", b"first", latest=True)
    cluster.pass_time(1)
    write(cluster, "n2", "k", b"second", latest=True)
    cluster.compare_all()
    assert equal(cluster, "k")
    assert [v.body for v in owned(cluster, "k")[0].versions] == [b"second"]


@pytest.mark.parametrize("at", ["n1", "n3"])
def test_anti_entropy_copies_the_chunks_of_large_bodies(at: str) -> None:
    """Chunks are copied before the record that needs them."""
    cluster = TestCluster(3)
    write(cluster, at, "big", BIG)
    cluster.compare_all()
    assert equal(cluster, "big")
    for name in cluster.names:
        assert sorted(map(len, cluster.nodes[name].chunks.stored.values())) == [
            5,
            *[CHUNK_BYTES] * 3,
        ]


def test_an_empty_owner_gets_all_its_records_back() -> None:
    """There are more keys than one answer can list and one step can repair."""
    cluster = TestCluster(3)
    for i in range(400):
        write(cluster, "n1", f"k{i}")
    cluster.compare_all()
    assert all(equal(cluster, f"k{i}") for i in range(400))


@pytest.mark.long
def test_long_key_lists_are_read_in_several_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    """If an answer was cut off, the next request continues after its last key."""
    monkeypatch.setattr("dynamo.kernel.replica.tree_responder.KEYS_MAX", 2)
    monkeypatch.setattr(partition_sync, "KEYS_AT_ONCE", 1)
    cluster = TestCluster(3)
    for i in range(300):
        if i % 2:
            cluster.put("n2", f"k{i}")
        else:
            write(cluster, "n2", f"k{i}")
    cluster.pass_time(2)
    cluster.compare_all()
    assert all(equal(cluster, f"k{i}") for i in range(300))
    assert any(op.after for op in asked(cluster, tree_messages.TreeKeys))
    looked_at = {int(op.key[1:]) for op in asked(cluster, peer_messages.Inspect)}
    assert not [i for i in looked_at if i % 2], (
        "keys beyond the end of a cut-off answer were taken for missing"
    )


def test_a_write_in_progress_is_not_reported_as_a_difference() -> None:
    """A difference is checked a second time before any record is read or sent."""
    cluster = TestCluster(3)
    write(cluster, "n1", "k")
    for node in cluster.nodes.values():
        while cluster.run(node.census.step()):
            pass
    for _ in range(6):
        for node in cluster.nodes.values():
            cluster.run(node.repair.step())
    assert sum(node.repair.pending_sync_count for node in cluster.nodes.values()) > 0
    for node in cluster.nodes.values():
        assert not [p for p in list(node.repair.iter_reports()) if p["differing"]]
    record = cluster.nodes["n1"].owned("k")
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    for name in ("n2", "n3"):
        cluster.wait(cluster.nodes[name].records.merge(bucket_id, b"k", record))
    cluster.compare_all()
    assert tally(cluster, "repaired") == 0
    told = [p for p in list(cluster.nodes["n1"].repair.iter_reports()) if p["differing"]]
    assert told == []


@pytest.mark.parametrize("who", ["n1", "n2", "n3"])
def test_anti_entropy_continues_after_a_restart(who: str) -> None:
    """The restarted node rebuilds its hash trees from its disk, and finds what still differs."""
    cluster = TestCluster(3)
    for i in range(30):
        cluster.put("n1", f"k{i}")
        write(cluster, "n2", f"extra{i}")
    cluster.pass_time(2)
    for node in cluster.nodes.values():
        while cluster.run(node.census.step()):
            pass
    stepping = [cluster.begin(node.repair.step()) for node in cluster.nodes.values()]
    cluster.pass_time(0.0025)
    cluster.restart(who)
    for step in stepping:
        step.addErrback(lambda _: None)
    cluster.pass_time(15)
    cluster.compare_all()
    assert all(equal(cluster, f"extra{i}") for i in range(30))


def test_a_stop_in_the_middle_of_a_repair_is_no_fault() -> None:
    cluster = TestCluster(3)
    for i in range(10):
        write(cluster, "n1", f"k{i}")
    for node in cluster.nodes.values():
        while cluster.run(node.census.step()):
            pass
    cluster.pass_time(2)
    repair = cluster.nodes["n1"].repair
    step = cluster.begin(repair.step())
    while not asked(cluster, peer_messages.Inspect):
        cluster.pass_time(0.001)
        if step.called:
            step = cluster.begin(repair.step())
    events: list[Any] = []
    with hearing(events.append):
        step.cancel()
    assert step.called
    step.addErrback(lambda failure: failure.trap(CancelledError))
    assert [event for event in events if event["log_level"] > LogLevel.info] == []


def test_an_unreachable_peer_is_compared_after_it_returns() -> None:
    """Until then no node sends it any comparison."""
    cluster = TestCluster(3)
    cluster.compare_all()
    cluster.cut("n3")
    write(cluster, "n1", "k")
    cluster.sent.clear()
    cluster.compare_all()
    assert "n3" not in {there for _, there, _ in cluster.sent}
    assert cluster.nodes["n2"].owned("k").has_history()
    cluster.heal("n3")
    cluster.compare_all()
    assert equal(cluster, "k")


@pytest.mark.parametrize("fault", ["down", "deaf"])
def test_a_link_failure_during_a_round_only_delays_repair(fault: str) -> None:
    """The remaining differences are found when the peer is tried again."""
    cluster = TestCluster(3)
    for i in range(20):
        write(cluster, "n1", f"k{i}")
    for node in cluster.nodes.values():
        while cluster.run(node.census.step()):
            pass
    for _ in range(4):
        for node in cluster.nodes.values():
            cluster.run(node.repair.step())
    for link in cluster.around("n1"):
        setattr(link, fault, True)
    cluster.pass_time(2)
    for _ in range(6):
        for node in cluster.nodes.values():
            cluster.run(node.repair.step(), 600)
    cluster.heal("n1")
    cluster.pass_time(anti_entropy.RETRY_S + 1)
    cluster.compare_all()
    assert all(equal(cluster, f"k{i}") for i in range(20))


def test_anti_entropy_waits_for_hints_before_it_compares() -> None:
    """Records that hinted handoff is about to deliver are not sent twice. The wait is limited, in
    case the hints never arrive."""
    cluster = TestCluster(2, n=2)
    for i in range(4):
        write(cluster, "n1", f"k{i}", missed_by=["n2"])
    cluster.compare_all()
    assert not any(cluster.nodes["n2"].owned(f"k{i}").has_history() for i in range(4))
    assert tally(cluster, "compared") == 0
    cluster.pass_time(3 * INTERVAL_S)
    for _ in range(3):
        for node in cluster.nodes.values():
            while cluster.run(node.repair.step()):
                pass
        cluster.pass_time(2)
    assert all(equal(cluster, f"k{i}") for i in range(4))


def test_an_unreadable_record_does_not_stop_other_repairs() -> None:
    """Its partition is reported as differing."""
    cluster = TestCluster(3)
    for key in ("bad", *(f"k{i}" for i in range(10))):
        cluster.put("n1", key)
    cluster.pass_time(2)
    for i in range(10):
        write(cluster, "n2", f"k{i}", b"new")
    write(cluster, "n2", "bad", b"new")
    node = cluster.nodes["n1"]
    place = row_keys.row_key(node.buckets.get("b").bucket_id, b"bad")
    cluster.wait(node.committer.submit(lambda txn: txn.put("records", place, b"\x01\xff")))
    cluster.compare_all()
    assert all(equal(cluster, f"k{i}") for i in range(10))
    cluster.pass_time(INTERVAL_S)
    cluster.compare_all()
    bucket_id = node.buckets.get("b").bucket_id
    partition = cluster.ring.partition(bucket_id, b"bad")
    told = {p["id"]: p["differing"] for p in list(node.repair.iter_reports()) if p["differing"]}
    assert list(told) == [partition]


def test_a_bucket_with_its_own_n_is_compared_on_exactly_n_owners() -> None:
    """N can be smaller or larger than the default of the cluster."""
    for n in (1, 2, 3):
        cluster = TestCluster(4, n=2)
        bucket = cluster.nodes["n1"].buckets.get("b")
        changed = bucket.change(bucket.stamp + 1, BucketProperties(n=n))
        for node in cluster.nodes.values():
            cluster.wait(node.buckets.merge([changed]))
        for i in range(12):
            first = cluster.ranking(f"k{i}")[0]
            write(cluster, first, f"k{i}")
        cluster.compare_all()
        cluster.compare_all()
        for i in range(12):
            holders = {m for m in cluster.names if cluster.nodes[m].owned(f"k{i}").has_history()}
            assert holders == set(cluster.ranking(f"k{i}")[:n]), (n, i)


def test_a_key_list_leaves_out_keys_that_the_peer_should_not_own() -> None:
    """These are keys of deleted buckets and of buckets with fewer copies."""
    cluster = TestCluster(3)
    node = cluster.nodes["n1"]
    one, gone = (
        Bucket(name).create(1, 1, BucketProperties(n=n)) for name, n in (("one", 1), ("c", None))
    )
    cluster.wait(node.buckets.merge([one, gone]))
    for i in range(100):
        record = Record().put(draft(str(i)), actor="n1", stamp=1, context={})
        for bucket in (one, gone, node.buckets.get("b")):
            cluster.wait(node.records.merge(bucket.bucket_id, b"k%d" % i, record))
    cluster.wait(node.buckets.merge([gone.delete(2)]))

    def listed(copies: int) -> list[bytes]:
        leaves = range(node.merkle_index.shape.leaves)
        found = [node.keeper.list_entries(copies, p, leaves, b"") for p in range(64)]
        assert all(last == b"" for _, last in found)
        return [placed.bucket_id for keys, _ in found for placed in keys.values()]

    assert listed(3) == [node.buckets.get("b").bucket_id] * 100
    assert listed(1) == [one.bucket_id] * 100


def test_keys_of_deleted_buckets_are_not_copied() -> None:
    """Otherwise one owner would bring back what another has already removed."""
    cluster = TestCluster(3)
    write(cluster, "n1", "k")
    gone = cluster.nodes["n1"].buckets.get("b")
    for node in cluster.nodes.values():
        cluster.wait(node.buckets.merge([gone.delete(gone.stamp + 1)]))
    cluster.compare_all()
    for name in ("n2", "n3"):
        record = cluster.nodes[name].records.read_owned_and_fallback(gone.bucket_id, b"k")[0]
        assert record == EMPTY
    assert tally(cluster, "read") == 0


def test_report_shows_when_each_partition_was_last_in_sync() -> None:
    """It also lists the owners of each partition and the number of keys that differ."""
    cluster = TestCluster(3)
    told = list(cluster.nodes["n1"].repair.iter_reports())
    assert [p["id"] for p in told] == list(range(cluster.ring.partitions))
    assert {p["last_equal"] for p in told} == {None}
    cluster.compare_all()
    first = cluster.wall()
    told = list(cluster.nodes["n1"].repair.iter_reports())
    assert all(first - 60 < p["last_equal"] <= first for p in told)
    assert all(p["owners"] == list(cluster.ring.owners(p["id"], 3)) for p in told)
    cluster.pass_time(1000)
    write(cluster, "n1", "k")

    def refuse(op: object) -> DynamoError | None:
        return (
            NotReady("not now") if type(op) in (peer_messages.Merge, peer_messages.Read) else None
        )

    for link in cluster.around("n1"):
        link.refuse = refuse
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    partition = cluster.ring.partition(bucket_id, b"k")
    cluster.compare_all()
    reports = {p["id"]: p for p in list(cluster.nodes["n1"].repair.iter_reports())}
    assert reports[partition]["last_equal"] <= first
    assert [p for p in reports if reports[p]["differing"]] == [partition]
    exchanged = cluster.nodes["n1"].keeper.last_compared(bucket_id, b"k")
    assert exchanged is not None
    assert exchanged >= first


def test_only_one_node_of_each_pair_starts_a_comparison() -> None:
    """It does so once in an interval: earlier if nothing is being written, later under load."""
    cluster = TestCluster(3)
    cluster.compare_all()
    cluster.sent.clear()
    nodes = cluster.nodes.values()
    cluster.pass_time(INTERVAL_S / 2)
    for node in nodes:
        node.committer.commits += 1
        assert not cluster.run(node.repair.step())
        node.committer.commits += 1
        assert not cluster.run(node.repair.step())
    cluster.pass_time(INTERVAL_S / 100)
    for node in nodes:
        assert cluster.run(node.repair.step()), "it is quiet and half the interval has passed"
    cluster.pass_time(INTERVAL_S)
    for _ in range(10):
        for node in nodes:
            node.committer.commits += 1
            cluster.run(node.repair.step())
    pairs = [
        (min(here, there), max(here, there), partition)
        for here, there, op in cluster.sent
        if type(op) is tree_messages.TreeRoots
        for partition in op.partitions
    ]
    assert len(set(pairs)) == 3 * cluster.ring.partitions
    assert max(pairs.count(pair) for pair in set(pairs)) <= 2


def test_a_new_owner_gets_the_records_of_the_other_owners() -> None:
    """A ring change makes all pairs of the new owner due soon. A former owner keeps its records."""
    cluster = TestCluster(4)
    small = Ring([RingMember(name) for name in cluster.names[:3]], cluster.ring.partitions, 3)
    whole = cluster.ring
    for node in cluster.nodes.values():
        node.view.ring = small
    cluster.ring = small
    for i in range(60):
        write(cluster, cluster.names[i % 3], f"k{i}")
    cluster.compare_all()
    assert all(equal(cluster, f"k{i}") for i in range(60))
    cluster.ring = whole
    for node in cluster.nodes.values():
        node.view.ring = whole
        while cluster.run(node.repair.step()):
            pass
    cluster.compare_all()
    assert all(equal(cluster, f"k{i}") for i in range(60))
    assert any(cluster.nodes["n4"].owned(f"k{i}").has_history() for i in range(60))
    assert all(cluster.nodes["n1"].owned(f"k{i}").has_history() for i in range(60))


def test_a_node_compares_only_with_peers_that_share_a_partition() -> None:
    """In a large ring these are few. A bucket with more copies adds peers."""
    cluster = TestCluster(12, partitions=4)
    cluster.put("n1", "k")
    repair = cluster.nodes["n2"].repair
    cluster.run(repair.step())
    ring = cluster.ring

    def sharers(copies: int) -> set[str]:
        groups = [ring.owners(partition, copies) for partition in range(ring.partitions)]
        return {name for group in groups if "n2" in group for name in group} - {"n2"}

    assert set(repair.next_rounds) == sharers(3)
    assert len(repair.next_rounds) < 11
