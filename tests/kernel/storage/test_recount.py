"""The recount after a crash works in bounded pieces, and erases nothing on a guess."""

import random
import tracemalloc
from pathlib import Path

import pytest
from twisted.internet.defer import Deferred

from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.kernel.storage.disk import changed_rows
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.records import (
    actor_epochs,
    bucket_sizes,
    chunk_references,
    fragment_rows,
    recount,
)
from tests.kernel.storage.test_corrupt_rows import break_record
from tests.support.disk import (
    BUCKET_ID,
    Disk,
    build_records,
    build_sweep,
    draft,
    now,
    record,
    step_recount,
)


def fill(disk: Disk, files: int, chunks: int) -> list[bytes]:
    digests = [disk.chunk(b"%d" % number) for number in range(files * chunks)]
    for number in range(files):
        disk.put(b"%d" % number, draft(str(number), b"", *digests[number::files]))
    return digests


def miscount(disk: Disk, errors: dict[bytes, int]) -> None:
    def job(txn, effects) -> None:
        for digest, error in errors.items():
            chunk_references.change_references(txn, digest, error)

    now(disk.records.submit(job, frees_space=True))


def test_wrong_counts_are_corrected_in_several_passes(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = Disk()
    digests = fill(disk, 10, 20)
    miscount(disk, {digest: number % 3 - 1 for number, digest in enumerate(digests)})
    disk.chunk(b"orphan")
    monkeypatch.setattr(recount, "COUNTED_MAX", 50)
    monkeypatch.setattr(chunk_references, "CHUNKS_PER_JOB", 7)
    again = Disk(disk)
    assert again.sweep() == 1
    assert again.references(*digests) == [1] * 200
    assert set(again.chunks.stored) == set(digests)


@pytest.mark.long
def test_the_memory_of_a_recount_does_not_grow_with_the_store(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(recount, "RANGE_BYTES", 1)  # So that a small store uses all ranges.

    def peak(files: int) -> int:
        disk = Disk()
        miscount(disk, {fill(disk, files, 100)[0]: 1})
        running = recount.ReferenceRecounter(disk.engine)
        tracemalloc.start()
        try:
            while step_recount(running):
                pass
            assert len(running.surplus) == 1
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    assert peak(100) < 2 * peak(10)


@pytest.mark.parametrize("seed", range(12))
def test_a_recount_corrects_exactly_the_errors_while_rows_change_between_its_steps(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recount, "ROWS_PER_STEP", 3)
    monkeypatch.setattr(recount, "COUNTED_MAX", 4)
    monkeypatch.setattr(changed_rows, "CHANGED_BYTES_MAX", 20_000)
    rng = random.Random(seed)
    disk = Disk()
    keys = [b"%d" % number * length for number in range(5) for length in (1, 600)]
    contents = [b"%d" % number for number in range(8)]

    def change() -> None:
        chunks = [disk.chunk(content) for content in rng.sample(contents, rng.randrange(3))]
        version = draft(rng.randbytes(6).hex(), b"", *chunks)
        disk.put(rng.choice(keys), version if rng.random() < 0.7 else None)

    for _ in range(8):
        change()
    digests = [disk.chunk(content) for content in contents]
    miscount(disk, {digest: rng.randrange(3) for digest in digests})
    wrong_size = (BUCKET_ID, bucket_sizes.BucketSize(1, 2, 3))
    disk.engine.commit([lambda txn: bucket_sizes.store_size_changes(txn, [wrong_size])])
    running = recount.ReferenceRecounter(disk.engine)
    for step in range(200):
        running.take_snapshot()
        change()
        has_more = running.step()
        change()
        if step == seed:  # More changes than the recount remembers.
            miscount(disk, dict.fromkeys([b"%032d" % number for number in range(100)], 1))
            miscount(disk, dict.fromkeys([b"%032d" % number for number in range(100)], -1))
        if not has_more:
            now(disk.records.submit(running.apply_corrections, frees_space=True))
        if running.is_complete:
            break
    records = [disk.read(key) for key in keys]
    used = [digest for stored in records for digest in stored.chunk_digests()]
    assert disk.references(*digests) == [used.count(digest) for digest in digests]
    files = sum(bool(stored.siblings()) for stored in records)
    assert disk.records.bucket_sizes().get(BUCKET_ID, (0, 0, 0)) == (files, 0, len(used))


@pytest.mark.long
def test_writes_during_a_recount_reuse_the_free_pages_of_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recount, "ROWS_PER_STEP", 20)
    engine = LmdbEngine(tmp_path)
    records = build_records(engine, Disk().chunks)
    now(records.merge_all([(BUCKET_ID, b"%d" % n, record("old"), False) for n in range(1000)]))
    sweep = build_sweep(records)

    def write(name: str) -> None:
        asked = {"actor": "me", "stamp": 1, "context": None}
        now(records.store_client_write(BUCKET_ID, b"k", draft(name), **asked))

    for number in range(10):
        write(f"before {number}")
    engine.commit([actor_epochs.request_recount])
    before = engine.bytes_used()
    writes = 0
    while recount.needs_recount(engine.view()) and now(Deferred.fromCoroutine(sweep.step())):
        write(f"during {writes}")
        writes += 1
    engine.close()
    assert 50 <= writes < 60
    assert engine.bytes_used() - before < writes * 1024, "a commit copies several pages"


def test_no_chunk_is_deleted_if_a_corrupt_record_stops_the_recount() -> None:
    disk = Disk()
    (digest,) = fill(disk, 1, 1)
    miscount(disk, {digest: -1})
    break_record(disk, b"0")
    again = Disk(disk)
    assert again.sweep() == 0
    assert digest in again.chunks.stored


def test_a_chunk_whose_record_is_lost_is_set_aside_and_an_orphan_is_deleted() -> None:
    disk = Disk()
    lost = disk.chunk(b"of a lost record")
    miscount(disk, {lost: 1})
    disk.chunk(b"orphan")
    again = Disk(disk)
    assert again.sweep() == 1
    assert (again.chunks.stored, list(again.chunks.aside)) == ({}, [lost])


def test_a_recount_counts_the_chunks_of_fallback_copies_and_fragments() -> None:
    disk = Disk()
    held, coded = disk.chunk(b"held"), disk.chunk(b"coded")
    disk.hold("n2", b"k", record("1", "a", 1, held))
    row = fragment_rows.row_key(BUCKET_ID, b"k", bytes(16), 1, 0)
    fragment = Fragment(b"k", (coded, coded), 1, 0)
    now(
        disk.records.submit(
            lambda txn, effects: fragment_rows.put_fragment(txn, effects, row, fragment),
            frees_space=False,
        )
    )
    miscount(disk, {held: -1, coded: -1})
    assert disk.sweep() == 0
    assert disk.references(held, coded) == [1, 1]


def test_a_corruption_during_a_recount_asks_for_another() -> None:
    disk = Disk()
    disk.engine.commit([actor_epochs.handle_lost_record])
    running = recount.ReferenceRecounter(disk.engine)
    assert not step_recount(running)
    disk.engine.commit([actor_epochs.handle_lost_record])
    now(disk.records.submit(running.apply_corrections, frees_space=True))
    assert recount.needs_recount(disk.engine.view())
