"""The records on one node: reads, writes, references to chunks, and totals."""

import gc
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.defer import Deferred, ensureDeferred, fail, gatherResults
from twisted.internet.task import Clock
from twisted.logger import LogEvent

from dynamo.errors import MissingChunks, NotReady, StorageFull
from dynamo.kernel.model.receipts import BucketReceipt
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.replica.chunk_leases import ChunkLeaseHandler
from dynamo.kernel.storage.disk import lmdb
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.group_commit import GATHER_PER_WRITE_S, GroupCommitter
from dynamo.kernel.storage.disk.health import DiskHealthTracker
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.records import bucket_sizes
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.key_index import KeyIndex, index_row
from dynamo.kernel.storage.records.purge import purge_bucket_records
from dynamo.kernel.storage.records.record_rows import RECORDS, put_record
from dynamo.kernel.storage.records.recount import ReferenceRecounter, needs_recount
from dynamo.kernel.wire.peer_messages import ChunksKeep, ChunksReply
from dynamo.runtime.worker_threads import run_inline
from sim.world.memory_engine import MemoryEngine
from tests.support.disk import (
    BUCKET_ID,
    Disk,
    Steps,
    build_records,
    draft,
    failing,
    now,
    record,
    step_recount,
)
from tests.support.examples import examples
from tests.support.logs import hearing
from tests.support.memory_chunks import MemoryChunks


def test_read_merges_owned_and_hinted_replicas() -> None:
    """On the disk they stay apart."""
    disk = Disk()
    own, other = record("own", "a"), record("other", "b")
    disk.merge(b"k", own)
    disk.hold("n2", b"k", other)
    assert disk.read(b"k") == own.merge(other)
    assert disk.records.read_owned_and_fallback(BUCKET_ID, b"k") == (own, other, ("n2",))
    assert disk.read(b"none") == EMPTY


def test_a_write_takes_both_kinds_of_replicas_into_account() -> None:
    """It issues no dot a second time. Without a context it replaces the versions of both kinds."""
    disk = Disk()
    disk.put(b"k", draft("1"), context={})
    disk.put(b"k", draft("2"), context={}, is_owner=False, missed_by=["n2"])
    third = disk.put(b"k", draft("3"), context={})
    assert sorted(v.id for v in third.versions) == ["me.1", "me.2", "me.3"]
    last = disk.put(b"k", draft("4"))
    assert [v.id for v in last.versions] == ["me.4"]
    assert [v.id for v in disk.read(b"k").versions] == ["me.4"]


def test_a_new_version_has_a_higher_timestamp_than_those_it_replaces() -> None:
    """So the newest version is the last one even if a clock is slow."""
    disk = Disk()
    disk.merge(b"k", record("1", stamp=500))
    disk.hold("n2", b"l", record("2", stamp=700))
    assert disk.seen == [500, 700]
    assert disk.put(b"k", draft("3"), stamp=7).versions[0].stamp == 501
    assert disk.put(b"m", draft("4"), stamp=7).versions[0].stamp == 7


def test_a_retried_write_makes_no_second_version() -> None:
    """Its hints are stored all the same."""
    disk = Disk()
    first = disk.put(b"k", draft("1"), is_owner=False, missed_by=["n2"])
    again = disk.put(b"k", draft("1"), missed_by=["n3"])
    assert again == first
    assert disk.records.hints.counts == {"n2": 1, "n3": 1}


def test_a_record_is_rejected_if_a_chunk_is_missing() -> None:
    """The error names the missing chunks."""
    disk = Disk()
    here, absent = disk.chunk(b"here"), b"absent".ljust(32)
    whole = record("1", "a", 1, here, absent)
    calls: list[Any] = [
        lambda: disk.records.merge(BUCKET_ID, b"k", whole),
        lambda: disk.records.store_fallback("n2", BUCKET_ID, b"k", whole),
        lambda: disk.records.store_client_write(
            BUCKET_ID, b"k", draft("1", b"", absent), actor="me", stamp=1, context=None
        ),
    ]
    for call in calls:
        error = failing(call)
        assert isinstance(error, MissingChunks)
        assert error.digests == (absent,)
    assert disk.read(b"k") == EMPTY
    assert disk.records.hints.counts == {}
    assert disk.references(here, absent) == [0, 0]


def test_a_chunk_is_deleted_with_the_last_record_that_references_it() -> None:
    """Owned copies and copies kept for others count separately."""
    disk = Disk()
    one, two = disk.chunk(b"one"), disk.chunk(b"two")
    disk.put(b"k", draft("1", b"", one, two))
    disk.put(b"l", draft("2", b"", one, one))
    disk.hold("n2", b"k", record("3", "a", 1, one))
    assert disk.references(one, two) == [3, 1]
    disk.put(b"k", draft("4"))
    assert disk.references(one, two) == [2, 0]
    assert set(disk.chunks.stored) == {one}
    disk.put(b"l", None)
    assert set(disk.chunks.stored) == {one}
    disk.drop("n2")
    assert disk.references(one) == [0]
    assert disk.chunks.stored == {}


def test_a_write_succeeds_though_its_old_chunks_cannot_be_deleted() -> None:
    """This happens while a node stops. Its next start deletes them."""
    disk = Disk()
    disk.put(b"k", draft("1", b"", disk.chunk(b"one")))
    heard: list[dict[str, Any]] = []
    disk.records.committer.between_commits = lambda call: fail(NotReady("This node is stopping."))
    with hearing(heard.append):
        assert disk.put(b"k", draft("2")).siblings()
        gc.collect()
    assert not [event for event in heard if "log_failure" in event]
    assert len(disk.chunks.stored) == 1


def test_replacing_an_object_by_equal_bytes_keeps_its_chunks() -> None:
    disk = Disk()
    one = disk.chunk(b"one")
    disk.put(b"k", draft("1", b"", one))
    disk.put(b"k", draft("2", b"", one))
    assert disk.references(one) == [1]
    assert set(disk.chunks.stored) == {one}


def test_discarding_a_failed_upload_keeps_the_chunks_of_other_objects() -> None:
    disk = Disk()
    kept, unused = disk.chunk(b"kept"), disk.chunk(b"unused")
    disk.put(b"k", draft("1", b"", kept))
    now(disk.records.discard_chunks([kept, unused, b"never there".ljust(32)]))
    assert set(disk.chunks.stored) == {kept}


@pytest.mark.parametrize("objects", [1, 20])
def test_writes_do_not_wait_until_all_chunks_of_large_objects_are_deleted(objects: int) -> None:
    """An object may have hundreds of thousands, and each is a file."""
    thread, chunks = Steps(), MemoryChunks()
    records = build_records(MemoryEngine(), chunks, thread)
    digests = [digest_of(bytes([number])) for number in range(200)]
    chunks.stored = dict.fromkeys(digests, b"")
    deleted = gatherResults([records.discard_chunks(digests[i::objects]) for i in range(objects)])
    written = records.merge(BUCKET_ID, b"k", record("1"))
    while not written.called:
        thread.step()
    assert len(chunks.stored) > 100
    while thread.waiting:
        thread.step()
    assert deleted.called
    assert chunks.stored == {}


def test_a_node_that_stops_leaves_the_unused_chunks_for_its_next_start() -> None:
    thread, events = Steps(), list[LogEvent]()
    records = build_records(MemoryEngine(), MemoryChunks(), thread)
    with hearing(events.append):
        records.free_chunks([number.to_bytes(32) for number in range(200)])
        closed = records.committer.close()
        while thread.waiting:
            thread.step()
    assert closed.called
    assert events == []


@pytest.mark.parametrize("is_full", [False, True])
def test_a_full_disk_soon_frees_the_chunks_of_abandoned_replication(is_full) -> None:
    records = build_records(MemoryEngine(), MemoryChunks(), run_inline)
    clock = Clock()
    health = DiskHealthTracker(clock.seconds)
    ChunkLeaseHandler(records, clock, health)
    digest = digest_of(b"x")
    records.pins.pin_for_upload(digest)
    records.chunks.write(digest, b"x")
    if is_full:
        health.record_fault("check", StorageFull())
    clock.pump([15] * 6)
    assert records.chunks.has(digest) != is_full


def test_a_lease_pins_all_chunks_but_checks_only_the_first_and_the_recently_freed() -> None:
    thread = Steps()
    records = build_records(MemoryEngine(), MemoryChunks(), thread)
    digests = tuple([number.to_bytes(32) for number in range(20_000)])
    keep = ChunkLeaseHandler(records, Clock(), DiskHealthTracker(float)).handlers()[ChunksKeep]
    records.free_chunks([digests[9000]])
    kept = ensureDeferred(keep(ChunksKeep("reader", digests, 1.0, checks=5)))
    assert not kept.called
    while thread.waiting:
        thread.step()
    assert now(kept) == ChunksReply((*digests[:5], digests[9000]))
    assert all(map(records.pins.has_reader, digests))


def test_a_delete_of_an_unknown_key_stores_no_row_and_no_hint() -> None:
    """This holds for an owner and for a fallback."""
    disk = Disk()
    disk.put(b"k", None, missed_by=["n2"])
    disk.put(b"k", None, is_owner=False, missed_by=["n2"])
    disk.hold("n2", b"k", EMPTY)
    view = disk.engine.view()
    assert [list(view.scan(table, b"")) for table in ("records", "held", "hints")] == [[], [], []]
    assert disk.records.hints.counts == {}


def test_a_delete_of_a_version_that_has_not_arrived_yet_is_stored() -> None:
    """The version must not appear when it arrives later."""
    disk = Disk()
    version = record("1", "a")
    disk.put(b"k", None, context=version.context, missed_by=["n2"])
    disk.merge(b"k", version)
    assert disk.read(b"k").versions == ()
    assert disk.records.hints.counts == {"n2": 1}


def test_a_batch_of_merges_counts_as_many_writes() -> None:
    """It is one job, but the next commit waits as long as if the writes had come one by one."""
    disk, waits = Disk(), list[float]()
    disk.records.committer = GroupCommitter(
        disk.engine, run_inline, call_later=lambda seconds, call: waits.append(seconds)
    )
    disk.records.committer.last_job = lambda txn: None
    many = [(BUCKET_ID, b"%d" % n, record(f"{n}", "a"), False) for n in range(3)]
    now(disk.records.merge_all(many))
    assert waits == [3 * GATHER_PER_WRITE_S]


def test_a_delete_frees_chunks_on_a_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Once less space is left than the reserve, nothing else can free any."""
    disk = Disk()
    disk.records.engine = engine = LmdbEngine(tmp_path, reserve_bytes=1 << 20)
    disk.records.committer = GroupCommitter(engine, run_inline)
    chunk = disk.chunk(b"large")
    disk.put(b"k", draft("1", b"", chunk))
    monkeypatch.setattr(lmdb, "bytes_free", lambda path: 1 << 19)
    disk.put(b"k", None)
    assert disk.chunks.stored == {}
    engine.close()


def test_a_start_deletes_chunks_that_no_record_references() -> None:
    disk = Disk()
    own, held = disk.chunk(b"own"), disk.chunk(b"held")
    disk.put(b"k", draft("1", b"", own))
    disk.hold("n2", b"l", record("2", "a", 1, held))
    disk.chunk(b"left over")
    again = Disk(disk)
    assert again.sweep() == 1
    assert set(again.chunks.stored) == {own, held}


def test_totals_count_owned_objects_and_their_bytes() -> None:
    """Copies kept for others and deleted objects do not count. All siblings of an object do."""
    disk = Disk()
    disk.put(b"k", draft("1", b"123"))
    disk.put(b"k", draft("2", b"45"), context={})
    disk.put(b"l", draft("3", b"6"))
    disk.hold("n2", b"m", record("4"))
    assert disk.records.totals() == (2, 6)
    disk.put(b"k", None)
    assert disk.records.totals() == (1, 1)
    disk.put(b"l", None, latest=True)
    assert disk.records.totals() == (0, 0)
    disk.put(b"l", draft("5", b"78"))
    assert Disk(disk).records.totals() == (1, 2)


def test_sizes_are_recounted_if_an_earlier_release_has_changed_records() -> None:
    """An earlier release only updates the totals. Keys with a NUL belong to a file and are no files
    themselves, also if they are long."""
    disk = Disk()
    for key in (
        b"k",
        b"k\0part",
        b"l" * 600,
        b"l" * 600 + b"\0part",
        b"l" * 460 + b"\0" + b"p" * 90,
    ):
        disk.put(key, draft("1", b"123"))
    counted = disk.records.bucket_sizes()
    assert counted == {BUCKET_ID: (2, 3, 15)}
    assert not needs_recount(disk.engine.view())
    disk.engine.commit([lambda txn: txn.delete("meta", bucket_sizes.SIZE_PREFIX + BUCKET_ID)])
    assert disk.records.bucket_sizes() == {}
    again = Disk(disk)
    again.sweep()
    assert again.records.bucket_sizes() == counted
    assert again.records.totals() == (5, 15)


def test_a_scan_returns_each_key_once_and_in_order() -> None:
    """It covers both kinds of copies, and keys that are longer than a row allows."""
    disk = Disk()
    long = b"l" * 600
    disk.put(b"a", draft("1"))
    disk.put(long, draft("2"))
    disk.hold("n2", b"a", record("3", "a"))
    disk.hold("n2", b"b", record("4", "a"))
    disk.hold("n2", long + b"!", record("5", "a"))
    assert disk.keys() == [b"a", b"b", long, long + b"!"]
    assert disk.keys(after=b"a") == [b"b", long, long + b"!"]
    assert disk.keys(after=long) == [long + b"!"]
    assert disk.keys(prefix=long[:500]) == [long, long + b"!"]
    assert disk.keys(after=b"c", prefix=b"b") == []
    both = dict(disk.records.scan(BUCKET_ID, b"", b""))
    assert both[b"a"] == disk.read(b"a")
    assert list(disk.records.scan(b"bucket-2", b"", b"")) == []


def test_the_records_and_chunks_of_a_deleted_bucket_are_deleted_in_steps() -> None:
    """Other buckets keep theirs."""
    disk = Disk()
    one = disk.chunk(b"one")
    for i in range(5):
        disk.put(b"%d" % i, draft(str(i), b"", one))
    now(
        disk.records.store_client_write(
            b"bucket-2", b"k", draft("x", b"12"), actor="me", stamp=1, context=None
        )
    )
    assert [
        now(purge_bucket_records(disk.records, BucketReceipt(BUCKET_ID), limit=3)) for _ in range(3)
    ] == [
        3,
        2,
        0,
    ]
    assert disk.keys() == []
    assert disk.chunks.stored == {}
    assert disk.records.totals() == (1, 2)


def test_a_full_disk_rejects_writes_but_not_deletes() -> None:
    disk = Disk()
    disk.put(b"k", draft("1", bytes(1000)))
    disk.engine.bytes_max = disk.engine.bytes_used()
    with pytest.raises(StorageFull):
        disk.put(b"l", draft("2", bytes(1000)))
    with pytest.raises(StorageFull):
        disk.hold("n2", b"l", record("2"))
    assert disk.records.hints.counts == {}
    disk.put(b"k", None)
    assert disk.read(b"k").siblings() == ()


def test_a_failed_job_changes_neither_totals_nor_the_key_index() -> None:
    """A commit without enough space is repeated without the jobs that need some. A job that raises
    is undone."""
    disk = Disk()
    disk.put(b"k", draft("1", bytes(1000)))
    disk.engine.bytes_max = disk.engine.bytes_used() + 500
    records = disk.records
    held: list[tuple[Callable[[], Any], Deferred[Any]]] = []

    def hold(call: Callable[[], Any]) -> Deferred[Any]:
        held.append((call, Deferred()))
        return held[-1][1]

    def fail_late(txn: Transaction, effects: CommitEffects) -> None:
        put_record(txn, effects, RECORDS, BUCKET_ID, b"m", EMPTY, record("3"))
        raise RuntimeError("after it has written")

    records.committer.replace_executor(hold)
    alone = records.merge(BUCKET_ID, b"first", record("0"))
    full = records.store_client_write(
        BUCKET_ID, b"l", draft("2", bytes(5000)), actor="me", stamp=2, context=None
    )
    gone = records.store_client_write(BUCKET_ID, b"k", None, actor="me", stamp=3, context=None)
    failed = records.submit(fail_late, frees_space=True)
    while held:
        call, done = held.pop(0)
        done.callback(call())
    assert now(alone).has_history()
    with pytest.raises(StorageFull):
        now(full)
    with pytest.raises(RuntimeError):
        now(failed)
    assert now(gone).siblings() == ()
    assert records.totals() == (1, 0)
    named = KeyIndex(disk.engine.view()).pending
    assert set(named) == {index_row(BUCKET_ID, b"first"), index_row(BUCKET_ID, b"k")}


def test_an_lww_bucket_keeps_only_the_newest_version() -> None:
    disk = Disk()
    disk.merge(b"k", record("new", "a", 9), latest=True)
    disk.merge(b"k", record("old", "b", 5), latest=True)
    disk.hold("n2", b"l", record("new", "a", 9), latest=True)
    disk.hold("n2", b"l", record("old", "b", 5), latest=True)
    for key in (b"k", b"l"):
        assert [v.etag for v in disk.read(key).versions] == ["new"]


STEPS = st.lists(
    st.tuples(
        st.sampled_from(["put", "hold", "delete", "drop", "stand in"]),
        st.sampled_from([b"k", b"l", b"m" * 600]),
        st.sampled_from(["n2", "n3"]),
        st.frozensets(st.sampled_from([b"1", b"2", b"3"]), max_size=2),
    ),
    max_size=20,
)


@settings(max_examples=examples(150))
@given(STEPS)
def test_stored_counts_equal_a_fresh_count_after_random_work(steps: list[Any]) -> None:
    """These are the counts of references, objects, chunks and hints. No dot is issued twice."""
    disk = Disk()
    dots: list[str] = []
    for number, (kind, key, target, contents) in enumerate(steps):
        chunks = [disk.chunk(content) for content in sorted(contents)]
        made = draft(str(number), b"", *chunks)
        if kind in ("put", "stand in"):
            missed = [target] if kind == "stand in" else []
            new = disk.put(key, made, context={}, is_owner=not missed, missed_by=missed)
            dots += [f"{v.id} of {key!r}" for v in new.versions if v.write == made.write]
        elif kind == "hold":
            disk.hold(target, key, record(str(number), f"a{number}", 1, *chunks))
        elif kind == "delete":
            disk.put(key, None)
        else:
            disk.drop(target)
        now(disk.records.discard_chunks(chunks))
    check(disk)
    assert len(set(dots)) == len(dots)


def check(disk: Disk) -> None:
    records, hinted = [], 0
    for key in (b"k", b"l", b"m" * 600):
        owned, held, targets = disk.records.read_owned_and_fallback(BUCKET_ID, key)
        records += [owned, held]
        hinted += len(targets)
    named = [digest for r in records for digest in r.chunk_digests()]
    assert set(disk.chunks.stored) == set(named)
    for digest in set(named):
        assert disk.references(digest) == [named.count(digest)]
    assert disk.rows("refs") == len(set(named))
    owned_only = [r for r in records[::2] if r.siblings()]
    size = sum(version.size for r in records[::2] for version in r.versions)
    assert disk.records.totals() == (len(owned_only), size)
    sizes = disk.records.bucket_sizes()
    assert sizes.get(BUCKET_ID, (0, 0, 0)) == (len(owned_only), 0, size)
    again = Disk(disk)
    recount = ReferenceRecounter(again.engine)
    while step_recount(recount):
        pass
    now(again.records.submit(recount.apply_corrections, frees_space=True))
    assert again.records.bucket_sizes() == sizes
    assert sum(disk.records.hints.counts.values()) == hinted == disk.rows("hints")
    assert Disk(disk).records.hints.counts == disk.records.hints.counts


@pytest.mark.parametrize("owner", [True, False])
def test_a_delete_of_an_unknown_key_leaves_no_record(owner: bool) -> None:
    """Nothing would ever delete such a record, because there is no copy to hand over."""
    disk = Disk()
    disk.put(b"k", None, is_owner=owner, missed_by=[] if owner else ["n2"])
    view = disk.records.engine.view()
    assert [*view.scan("records", b""), *view.scan("held", b"")] == []
