"""The recount after a crash works in bounded pieces, and erases nothing on a guess."""

from __future__ import annotations

import tracemalloc

import pytest

from dynamo.kernel.storage.records import chunk_references, recount
from tests.kernel.storage.test_corrupt_rows import break_record
from tests.support.disk import Disk, draft, now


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
    monkeypatch.setattr(chunk_references, "AT_ONCE", 7)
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
        running = recount.Recount(disk.engine.snapshot())
        tracemalloc.start()
        try:
            while running.step():
                pass
            assert len(running.surplus) == 1
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    assert peak(100) < 2 * peak(10)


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
