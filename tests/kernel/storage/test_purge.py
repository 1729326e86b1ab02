"""The commit jobs that erase records for good. They must also run on a full disk."""

import pytest
from twisted.internet.defer import Deferred

from dynamo.kernel.merkle import fingerprint
from dynamo.kernel.model.formats.proposals import Proposal
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.purge_evidence import JournalCoverage, JournalRound, make_evidence
from dynamo.kernel.model.receipts import BucketReceipt, Receipt
from dynamo.kernel.model.record import CONTEXT_LONG, EMPTY, Record
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.records import (
    actor_epochs,
    key_index,
    proposal_rows,
    purge,
    purge_journal,
    record_rows,
    row_keys,
    set_aside,
)
from dynamo.kernel.storage.records.record_rows import HELD, RECORDS
from tests.support.disk import BUCKET_ID, Disk, draft, now, record

WALL_MS = 1000
STAMP = WALL_MS << LOGICAL_BITS


class FullDisk(Disk):
    def delete(self, key, stamp=STAMP):
        self.put(key, draft("file"), latest=True)
        return self.put(key, None, latest=True, stamp=stamp)

    def candidate(self, key):
        return BUCKET_ID, key, fingerprint(key_index.index_row(BUCKET_ID, key), self.read(key))

    def commit(self, job):
        now(self.records.submit(job, frees_space=True))

    def corrupt(self, key):
        self.commit(
            lambda txn, _: txn.put(RECORDS, row_keys.row_key(BUCKET_ID, key), b"corrupt row")
        )

    def run(self, function, *arguments, **options):
        self.engine.free_space = lambda: -1
        return now(function(self.records, *arguments, **options))

    @property
    def epoch(self):
        return actor_epochs.epoch_number(self.engine.view())


OBSTACLES = {
    "corrupt": lambda disk: disk.corrupt(b"k"),
    "written again": lambda disk: disk.put(b"k", draft("again")),
    "deleted again": lambda disk: disk.merge(b"k", Record({"other": 1})),
    "hint": lambda disk: now(disk.records.store_hint("n2", BUCKET_ID, b"k")),
    "fallback replica": lambda disk: disk.commit(
        lambda *job: record_rows.put_record(*job, HELD, BUCKET_ID, b"k", EMPTY, record("held"))
    ),
    "proposal": lambda disk: disk.commit(
        lambda *job: proposal_rows.put_proposal(*job, None, Proposal(BUCKET_ID, b"k", 1))
    ),
}


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_a_tombstone_stays_if_the_node_has_anything_else_of_its_key(obstacle):
    disk = FullDisk()
    for key in (b"k", b"clean"):
        disk.merge(key, Record({"gone": 1}))
    asked = [disk.candidate(key) for key in (b"k", b"absent", b"clean")]
    OBSTACLES[obstacle](disk)
    assert disk.run(purge.check_purgeable, asked, WALL_MS, STAMP) == [False, True, True]
    assert disk.run(purge.purge_tombstones, "me", asked) == 1
    assert disk.rows(RECORDS) == 1


def test_a_tombstone_stays_if_it_is_from_the_future_or_its_bucket_expects_files(monkeypatch):
    disk = FullDisk()
    disk.delete(b"k")
    asked = [disk.candidate(b"k")]
    assert disk.run(purge.check_purgeable, asked, WALL_MS, STAMP) == [True]
    assert disk.run(purge.check_purgeable, asked, WALL_MS - 1, STAMP) == [False]
    monkeypatch.setattr(BucketTable, "expects_files", lambda _, bucket_id: bucket_id == BUCKET_ID)
    assert disk.run(purge.check_purgeable, asked, WALL_MS, STAMP) == [False]


@pytest.mark.parametrize("key", [b"k", b"k" * 1024], ids=["short", "long"])
@pytest.mark.parametrize("is_local", [True, False])
def test_a_tombstone_stays_until_the_round_is_newer_than_the_deleted_version(key, is_local):
    disk = FullDisk()
    context = disk.put(key, draft("file"), stamp=STAMP + 1).context
    if is_local:
        disk.put(key, None)
    else:
        disk.merge(key, Record(context))
    asked = [disk.candidate(key)]
    assert disk.run(purge.check_purgeable, asked, WALL_MS, STAMP) == [False]
    assert disk.run(purge.check_purgeable, asked, WALL_MS, STAMP + 1) == [True]
    assert disk.run(purge.purge_tombstones, "me", asked) == 1
    assert disk.rows("superseded") == 0


def test_a_purge_settles_files_first_prunes_contexts_and_raises_the_dot_floor():
    disk = FullDisk()
    tombstone = disk.delete(b"file")
    disk.delete(b"auxiliary\0key")
    live = record("live")
    disk.merge(b"live", live.merge(Record({f"n{n}": 1 for n in range(CONTEXT_LONG)})))
    keys = (b"file", b"auxiliary\0key", b"live")
    assert disk.run(purge.purge_tombstones, "me", list(map(disk.candidate, keys))) == 2
    assert list(map(disk.read, keys)) == [tombstone.as_settled(), EMPTY, live]
    assert actor_epochs.read_dot_floor(disk.engine.view(), "me") == (2, STAMP)
    assert disk.run(purge.purge_tombstones, "me", list(map(disk.candidate, keys))) == 1
    assert disk.keys() == [b"live"]


def test_only_unchanged_records_are_deleted_after_a_handover():
    disk = FullDisk()
    keys = (b"absent", b"corrupt", b"changed", b"a", b"b")
    for key in keys[1:]:
        disk.put(key, draft("file"))
    shown = Receipt({(BUCKET_ID, key): disk.read(key) for key in keys})
    disk.corrupt(b"corrupt")
    disk.put(b"changed", draft("newer"))
    assert disk.run(purge.purge_unowned, "me", shown) == 2
    assert (disk.rows(RECORDS), disk.epoch) == (2, 2)


def test_a_purged_bucket_leaves_tombstones_for_the_nodes_that_may_have_missed_them():
    disk = FullDisk()
    disk.put(b"live", draft("file"), stamp=STAMP + 1)
    disk.delete(b"early")
    kept = {b"hinted": disk.delete(b"hinted"), b"late": disk.delete(b"late", STAMP + 1)}
    now(disk.records.store_hint("n2", BUCKET_ID, b"hinted"))
    disk.corrupt(b"corrupt")
    assert (
        disk.run(
            purge.purge_bucket_records,
            BucketReceipt(BUCKET_ID),
            since_stamp=STAMP,
            other_nodes=["n3"],
        )
        == 5
    )
    assert (disk.rows(RECORDS), disk.rows(HELD), disk.epoch) == (0, 2, 2)
    assert {key: disk.read(key) for key in kept} == kept
    assert disk.records.hints.counts == {"n2": 1, "n3": 1}


@pytest.mark.parametrize("options", [{}, {"aside_name": "b"}])
def test_the_files_of_a_purged_bucket_are_set_aside_on_request(options):
    disk = FullDisk()
    disk.put(b"live", draft("file" * 500))  # Its body has a row of its own.
    disk.delete(b"deleted")
    assert disk.run(purge.purge_bucket_records, BucketReceipt(BUCKET_ID), **options) == 2
    files = [file for _, file in set_aside.walk_files(disk.engine.view())]
    expected = [(BUCKET_ID, b"live", "b", False)] if options else []
    assert [(f.bucket_id, f.key, f.purged_name, f.is_corrupt) for f in files] == expected


def test_a_bucket_is_purged_in_bounded_steps(monkeypatch):
    disk = FullDisk()
    for number in range(262):
        disk.merge(b"%03d" % number, Record({"other": 1}, replaced={b"write": 1}))
    assert disk.run(purge.purge_bucket_records, BucketReceipt(BUCKET_ID)) == 256
    _, row = next(row_keys.walk_keys(disk.engine.view(), RECORDS, BUCKET_ID))
    monkeypatch.setattr(purge, "PURGE_BATCH_BYTES", 2 * len(row))
    assert (
        disk.run(purge.purge_bucket_records, BucketReceipt(BUCKET_ID), other_nodes=["n2"])
        == disk.rows(HELD)
        == 3
    )


def test_only_a_purgeable_record_is_evidence():
    disk = FullDisk()
    disk.put(b"live", draft("file"))
    tombstone = disk.delete(b"deleted")
    candidates = list(map(disk.candidate, (b"absent", b"live", b"deleted")))
    assert disk.run(purge.collect_evidence, candidates) == {2: make_evidence(tombstone)}


def test_a_full_disk_records_a_gap_in_place_of_a_round():
    def store(records, journal_round):
        return Deferred.fromCoroutine(purge.store_round(records, journal_round))

    disk = FullDisk()
    first_round = JournalRound(1, 1, 10, b"entries")
    now(store(disk.records, first_round))
    disk.run(store, JournalRound(2, 1, 20, b"entries"))
    page = purge_journal.read_page(disk.engine.view(), b"")
    assert page == (JournalCoverage(2, 2, 20), [first_round], None)
