"""The key index and the Merkle trees agree with the stored records after every step, and after a
crash at any time."""

from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.defer import Deferred

from dynamo.kernel.merkle import fingerprint, update_leaf
from dynamo.kernel.model.receipts import BucketReceipt
from dynamo.kernel.repair import index_maintenance
from dynamo.kernel.repair.index_maintenance import IndexMaintenance
from dynamo.kernel.repair.tree_checks import check_leaves
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.old_formats.sentinel_rows import has_sentinel_rows
from dynamo.kernel.storage.records import key_index, row_keys
from dynamo.kernel.storage.records.key_index import KeyIndex
from dynamo.kernel.storage.records.merkle_index import MerkleIndex
from dynamo.kernel.storage.records.purge import purge_bucket_records
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.row_repair import CorruptRowRepairer
from dynamo.kernel.storage.row_codec import RECORD_ROWS
from dynamo.runtime.worker_threads import run_inline
from sim.world.memory_engine import MemoryEngine
from sim.world.memory_tables import MemoryTable
from tests.support.disk import BUCKET_ID, Disk, draft, now, record
from tests.support.examples import examples

LONG = b"m" * 600
KEYS = [b"k", b"l", b"m", LONG, b"n" * 470, b"o" * 471]
PARTITIONS = 8
OTHER = b"bucket-2"


class Counted:
    """A disk with its Merkle trees, and the maintenance that counts and flushes them in steps."""

    def __init__(self, before: Counted | None = None, copies_of: Any = lambda i: 3) -> None:
        self.merkle_index = MerkleIndex(PARTITIONS, copies_of)
        self.disk: Disk = Disk(None if before is None else before.disk, self.merkle_index)
        self.records: RecordStore = self.disk.records
        self.census = self.new_census()

    def new_census(self) -> IndexMaintenance:
        return IndexMaintenance(self.records)

    def rows(self, table: str) -> int:
        """Return the number of rows in `places` or `changes`, without the guard."""
        return self.disk.rows(table) - has_sentinel_rows(self.disk.engine.view())

    def scrub(self) -> bool:
        """Return True if the scrub finds the stored trees intact."""
        first = 0
        while True:
            _, is_intact, first = now(Deferred.fromCoroutine(check_leaves(self.records, first)))
            if not (is_intact and first):
                return bool(is_intact)

    def step(self) -> bool:
        return now(Deferred.fromCoroutine(self.census.step()))

    def settle(self) -> None:
        """Run the maintenance until nothing is left to count or to flush."""
        for _ in range(3):
            while self.step():
                pass

    def begin_to_flush(self) -> None:
        """Run the maintenance until a flush has written its first rows."""
        while not self.census.is_flushing:
            self.step()
        self.step()
        self.step()

    def said(self) -> dict[bytes, tuple[bytes, bytes, int | None]]:
        """Return each index entry with its key and fingerprint, as a listing shows it."""
        view, shape = self.disk.engine.view(), self.merkle_index.shape
        found = {}
        for partition in range(PARTITIONS):
            for where, p in self.records.key_index.entries(
                view, shape, partition, range(shape.leaves)
            ):
                found[where] = (p.bucket_id, p.key, p.fingerprint)
        return found

    def expected(self) -> dict[bytes, tuple[bytes, bytes, int]]:
        """Return the same entries, computed from the table `records` alone."""
        view, found = self.disk.engine.view(), {}
        for bucket_id in (BUCKET_ID, OTHER):
            for key, data in row_keys.walk_keys(view, "records", bucket_id):
                where, row = key_index.index_row(bucket_id, key), row_keys.row_key(bucket_id, key)
                known = RECORD_ROWS["records"].decode(row, data)
                if known.has_history():
                    found[where] = (bucket_id, key, fingerprint(where, known))
        return found

    def check(self) -> None:
        expected = self.expected()
        assert self.said() == expected
        if self.merkle_index.is_complete:
            shape = self.merkle_index.shape
            for partition in range(PARTITIONS):
                leaves = shape.empty_leaves()
                for where, (_, _, mark) in expected.items():
                    found, leaf = shape.locate(where[:8])
                    if found == partition:
                        update_leaf(leaves, leaf, mark)
                assert self.merkle_index.leaves(3, partition) == leaves
                assert self.merkle_index.root(3, partition) == shape.root(leaves)

    def work(self, number: int, kind: str, key: bytes, target: str) -> None:
        disk, made = self.disk, draft(str(number))
        if kind == "put":
            disk.put(key, made, context={})
        elif kind == "replace":
            disk.put(key, made)
        elif kind == "delete":
            disk.put(key, None)
        elif kind == "stand in":
            disk.put(key, made, is_owner=False, missed_by=[target])
        elif kind == "hold":
            disk.hold(target, key, record(str(number), f"a{number}"))
        elif kind == "merge":
            disk.merge(key, record(str(number), f"a{number % 3}", number), latest=number % 2 == 0)
        elif kind == "merge all":
            many = [(OTHER, k, record(str(number), "a", number), False) for k in KEYS[:3]]
            now(self.records.merge_all(many))
        elif kind == "drop":
            disk.drop(target)
        elif kind == "forget":
            now(
                purge_bucket_records(
                    self.records, BucketReceipt(OTHER if number % 2 else BUCKET_ID), limit=2
                )
            )


def slow(counted: Counted) -> list[Any]:
    """Make commits slow, and return the list of calls that finish them."""
    waiting: list[Any] = []

    def run(call: Any) -> Deferred[Any]:
        done: Deferred[Any] = Deferred()
        waiting.append(lambda: done.callback(call()))
        return done

    counted.records.committer.replace_executor(run)
    return waiting


WORK = ["put", "replace", "delete", "stand in", "hold", "merge", "merge all", "drop", "forget"]
STEPS = st.lists(
    st.tuples(
        st.sampled_from([*WORK, "step", "step", "settle", "crash"]),
        st.sampled_from(KEYS),
        st.sampled_from(["n2", "n3"]),
    ),
    max_size=30,
)


@pytest.fixture(autouse=True)
def _small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the steps so small that writes fall between them."""
    monkeypatch.setattr("dynamo.kernel.storage.records.key_index.FLUSH_ROWS", 2)
    monkeypatch.setattr("dynamo.kernel.storage.records.merkle_index.REBUILD_ROWS", 2)
    monkeypatch.setattr("dynamo.kernel.repair.tree_checks.PAGE_ROWS", 2)


@settings(max_examples=examples(300))
@given(STEPS)
def test_the_index_and_the_trees_always_agree_with_the_records(steps: list[Any]) -> None:
    """Random writes, maintenance steps and crashes follow each other, and each is
    followed by a check."""
    counted = Counted()
    for number, (kind, key, target) in enumerate(steps):
        if kind == "step":
            counted.step()
        elif kind == "settle":
            counted.settle()
        elif kind == "crash":
            counted = Counted(counted)
        else:
            counted.work(number, kind, key, target)
        counted.check()
    assert counted.scrub()
    counted.settle()
    assert counted.merkle_index.is_complete
    assert counted.records.key_index.pending == {}
    assert counted.rows("changes") == 0
    assert counted.rows("places") == len(counted.expected())
    counted.check()


def test_a_pending_change_is_deleted_only_after_its_flush() -> None:
    """The rows of `changes` tell the next start which index entries are not yet written."""
    counted = Counted()
    counted.settle()
    for number, key in enumerate(KEYS):
        counted.work(number, "put", key, "")
    assert counted.rows("changes") == len(KEYS)
    counted.begin_to_flush()
    assert 0 < counted.rows("places") < len(KEYS)
    assert counted.rows("changes") == len(KEYS)
    counted.settle()
    assert counted.rows("changes") == 0
    assert counted.records.key_index.pending == {}


def test_a_key_that_changes_during_a_flush_stays_pending() -> None:
    counted = Counted()
    counted.settle()
    for number, key in enumerate(KEYS):
        counted.work(number, "put", key, "")
    counted.begin_to_flush()
    for number, key in enumerate(KEYS, 100):
        counted.work(number, "replace", key, "")
    counted.check()
    while counted.census.is_flushing:
        counted.step()
    assert counted.rows("changes") == len(KEYS)
    crashed = Counted(counted)
    crashed.check()


def test_a_write_that_is_committed_during_a_flush_stays_pending() -> None:
    """The flush has picked its rows while the write was on its way to the disk."""
    counted = Counted()
    counted.settle()
    counted.work(1, "put", b"k", "")
    while not counted.census.is_flushing:
        counted.step()
    counted.step()
    waiting = slow(counted)
    written = counted.records.merge(BUCKET_ID, b"k", record("news", "b"))
    flushed = Deferred.fromCoroutine(counted.census.step())
    while waiting:
        waiting.pop(0)()
    assert len(now(written).versions) == 2
    assert now(flushed) is False
    counted.check()
    Counted(counted).check()


def test_a_cancelled_write_still_enters_the_trees() -> None:
    """The client has left while its write was on the way to the disk, but the record is stored."""
    counted = Counted()
    counted.settle()
    waiting = slow(counted)
    written = counted.records.store_client_write(
        BUCKET_ID, b"k", draft("1"), actor="me", stamp=1, context={}, missed_by=["n2"]
    )
    written.addErrback(lambda _: None)
    written.cancel()
    waiting.pop()()
    assert counted.records.hints.counts == {"n2": 1}
    counted.check()


def test_keys_are_counted_by_the_number_of_replicas_that_their_bucket_has() -> None:
    """If a bucket gets another number, the trees are counted again. Until then no
    partition has a root."""
    wanted = {BUCKET_ID: 3, OTHER: 1}
    counted = Counted(copies_of=lambda bucket_id: wanted.get(bucket_id, 3))
    counted.settle()
    counted.work(1, "put", b"k", "")
    counted.work(2, "merge all", b"", "")
    merkle_index = counted.merkle_index

    def found(copies: int) -> int:
        return sum(1 for p in range(PARTITIONS) for leaf in merkle_index.leaves(copies, p) if leaf)

    assert (found(3), found(1)) == (1, 3)
    assert merkle_index.reset_if_copies_changed([BUCKET_ID, OTHER])
    wanted[OTHER] = 3
    assert not merkle_index.reset_if_copies_changed([BUCKET_ID, OTHER])
    assert merkle_index.root(3, 0) == b""
    counted.work(3, "replace", b"k", "")
    counted.step()
    counted.work(4, "merge all", b"", "")
    counted.settle()
    assert (found(3), found(1)) == (4, 0)
    counted.check()


def test_one_leaf_can_be_listed_without_the_others() -> None:
    """The list has pending and flushed entries, and can start after any entry."""
    counted = Counted()
    counted.settle()
    for number in range(40):
        counted.work(number, "put", b"%d" % number, "")
        if number == 20:
            counted.settle()
    assert 0 < len(counted.records.key_index.pending) < 40
    view, shape, book = (
        counted.disk.engine.view(),
        counted.merkle_index.shape,
        counted.records.key_index,
    )
    for where in counted.said():
        partition, leaf = shape.locate(where[:8])
        listed = [w for w, _ in book.entries(view, shape, partition, [leaf])]
        assert listed == sorted(
            w for w in counted.said() if shape.locate(w[:8]) == (partition, leaf)
        )
        behind = [w for w, _ in book.entries(view, shape, partition, [leaf], where)]
        assert behind == [w for w in listed if w > where]


@given(st.sets(st.integers(0, 255)), st.integers(0, 39))
@settings(max_examples=examples(50), deadline=None)
def test_entries_of_several_leaves_are_listed_in_order(some: set[int], behind: int) -> None:
    """The leaves need not be neighbours. Again the list can start after any entry."""
    counted = Counted()
    for number in range(40):
        counted.work(number, "put", b"%d" % number, "")
        if number == 20:
            counted.settle()
    view, shape, book = (
        counted.disk.engine.view(),
        counted.merkle_index.shape,
        counted.records.key_index,
    )
    leaves = sorted(leaf for leaf in some if leaf < shape.leaves)
    after = sorted(counted.said())[behind]
    for partition in range(shape.partitions):
        wanted = [
            where
            for where in sorted(counted.said())
            if shape.locate(where[:8]) in {(partition, leaf) for leaf in leaves}
        ]
        assert [w for w, _ in book.entries(view, shape, partition, leaves)] == wanted
        listed = [w for w, _ in book.entries(view, shape, partition, leaves, after)]
        assert listed == [where for where in wanted if where > after]


def test_a_start_does_not_read_the_records_of_pending_changes() -> None:
    """They lie all over the disk."""
    before = Counted()
    for key in KEYS:
        before.disk.put(key, draft("1"))
    before.disk.put(KEYS[0], None)
    tables = {**before.disk.engine.tables, "records": MemoryTable()}
    assert KeyIndex(MemoryEngine(tables).view()).pending == before.records.key_index.pending


def test_a_restart_finds_the_same_pending_changes() -> None:
    counted = Counted()
    counted.work(1, "put", b"k", "")
    counted.work(2, "put", LONG, "")
    counted.work(3, "forget", b"", "")
    book = KeyIndex(counted.disk.engine.view())
    assert book.pending == counted.records.key_index.pending


@pytest.mark.parametrize("flushed", [False, True])
def test_a_repaired_record_is_counted_once(flushed: bool) -> None:
    """A corrupt row does not tell its old fingerprint, so the tree uses the one that it
    counted last."""
    counted = Counted()
    disk = counted.disk
    for number in range(5):
        disk.put(b"k%d" % number, draft(str(number)))
    if flushed:
        counted.settle()
    else:
        counted.step()
    row = row_keys.row_key(BUCKET_ID, b"k1")
    rotten = bytearray(disk.engine.tables["records"].values[row])
    rotten[-1] ^= 1
    disk.engine.tables["records"].set(row, bytes(rotten))
    now(CorruptRowRepairer(disk.records).store_verdict(BUCKET_ID, b"k1"))
    disk.merge(b"k1", record("since", "b"))
    now(CorruptRowRepairer(disk.records).restore_record(BUCKET_ID, b"k1", record("told", "c")))
    counted.settle()
    counted.check()


def test_a_change_during_a_flush_leaves_no_row_behind() -> None:
    """The flush writes the newer entry, and another one deletes the row that names it."""
    counted = Counted()
    counted.work(0, "put", b"k", "")
    while not counted.census.is_flushing:
        counted.step()
    counted.step()
    counted.work(1, "put", b"k", "")
    counted.settle()
    assert counted.rows("changes") == 0
    counted.check()


def test_the_index_is_brought_up_to_date_on_a_full_disk(tmp_path: Path) -> None:
    """Otherwise the notes of deletes would fill the room that is kept for these."""
    engine = LmdbEngine(tmp_path, reserve_bytes=1 << 60)
    committer, index = GroupCommitter(engine, run_inline), KeyIndex(engine.view())
    assert now(index.flush(committer, lambda _: 3))
    assert not now(index.flush(committer, lambda _: 3))
    engine.close()


def half_flushed() -> Counted:
    """Return a store with 20 flushed keys, in the middle of flushing newer versions of ten."""
    counted = Counted()
    for number in range(30):
        counted.work(number, "put", b"%d" % (number % 20), "")
        if number == 19:
            counted.settle()
    counted.begin_to_flush()
    return counted


def restart(before: Counted, *, rebuilds: bool) -> Counted:
    counted = Counted(before)
    counted.step()
    assert counted.merkle_index.is_complete != rebuilds
    counted.settle()
    counted.check()
    return counted


def test_a_start_after_a_crash_loads_the_trees_in_one_step() -> None:
    restart(half_flushed(), rebuilds=False)


def test_the_trees_are_rebuilt_after_a_partial_flush_by_an_older_release() -> None:
    def flush_without_trees(txn: Any) -> None:
        logged = [
            e for _, data in txn.scan("changes", b"") for e in key_index.CHANGES_CODEC.decode(data)
        ]
        pending = {key_index.index_row(e.bucket_id, e.key): e for e in logged}
        assert min(pending) < b"\0\0\4"
        for where in sorted(pending)[:6]:
            key_index.write_row(txn, where, pending[where])

    counted = half_flushed()
    assert counted.disk.engine.commit([flush_without_trees]) == [None]
    restart(restart(counted, rebuilds=True), rebuilds=False)


def test_the_trees_are_rebuilt_if_the_replication_factor_changed_before_a_start() -> None:
    counted = Counted(half_flushed(), lambda _: 2)
    counted.settle()
    assert {copies for copies, _ in counted.merkle_index.trees()} == {2}
    restart(counted, rebuilds=True)


@pytest.mark.parametrize("at", [0, 1, -1], ids=["bucket", "header", "leaves"])
def test_corrupt_stored_trees_are_rebuilt(at: int) -> None:
    counted = half_flushed()
    table = counted.disk.engine.tables["trees"]
    table.set(table.keys[at], table.values[table.keys[at]] + b"?")
    restart(counted, rebuilds=True)


@pytest.mark.parametrize(("name", "value"), [("trees", None), ("places", b"\1rottenfp")])
def test_the_scrub_repairs_damage_that_no_checksum_shows(name: str, value: bytes | None) -> None:
    counted = restart(half_flushed(), rebuilds=False)
    table = counted.disk.engine.tables[name]
    table.set(table.keys[-1], value)
    assert not counted.scrub()
    counted.settle()
    assert restart(counted, rebuilds=False).scrub()


def test_the_log_stays_short_on_a_node_that_overwrites_one_key_without_a_pause(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(index_maintenance, "FLUSH_THRESHOLD", 10)
    counted = Counted()
    counted.settle()
    lengths = []
    for number in range(60):
        counted.disk.put(b"k", draft(str(number)))
        counted.step()
        lengths.append(counted.rows("changes"))
    assert 10 <= max(lengths) <= 12
    counted.check()


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_long_log_is_deleted_in_small_commits(
    is_restarted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_index, "TRUNCATED_ROWS", 4)
    counted = Counted()
    counted.settle()
    for number in range(20):
        counted.disk.put(KEYS[number % 2], draft(str(number)))
    counted.begin_to_flush()
    assert counted.rows("changes") == 16
    counted = Counted(counted) if is_restarted else counted
    counted.settle()
    assert counted.rows("changes") == 0
    counted.check()
