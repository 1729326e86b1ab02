"""Packing puts the rows of records closer together, and changes nothing else."""

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred

from dynamo.kernel.repair.packing import PagePacker, reinsert
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.records.record_store import RecordStore
from tests.support.disk import BUCKET_ID, build_records, now, record
from tests.support.memory_chunks import MemoryChunks

KEYS = 3000


@pytest.fixture
def records(tmp_path: Path) -> Iterator[RecordStore]:
    """A store on a disk that is read, with many small records. Their keys did not come in order."""
    records = build_records(LmdbEngine(tmp_path), MemoryChunks())
    records.preloader.reads_until = 1e9
    fill(records, range(KEYS))
    yield records
    records.engine.close()


def fill(records: RecordStore, numbers: Iterable[int]) -> None:
    names = [b"photos/%05d" % (number * 7919 % (2 * KEYS)) for number in numbers]
    now(records.merge_all([(BUCKET_ID, name, record(str(name)), False) for name in names]))


def rows(records: RecordStore) -> list[tuple[bytes, bytes]]:
    return list(records.engine.view().scan("records", b""))


def finish(packing: PagePacker) -> int:
    """Step the task until it is idle. Return the number of pages that it packed."""
    before = packing.pages_rewritten
    while now(Deferred.fromCoroutine(packing.step())):
        pass
    return packing.pages_rewritten - before


def test_sparse_pages_are_compacted(records: RecordStore) -> None:
    """The rows stay the same, and take up fewer pages."""
    pages, before = records.engine.count_pages("records"), rows(records)
    assert finish(PagePacker(records, pages_min=10)) > pages // 2
    assert records.engine.count_pages("records") < 0.8 * pages
    assert rows(records) == before


def test_a_table_is_compacted_again_only_after_it_has_grown(records: RecordStore) -> None:
    """A restarted node remembers when it was packed."""
    finish(PagePacker(records, pages_min=10))
    commits = records.committer.commits
    assert finish(PagePacker(records, pages_min=10)) == 0
    assert records.committer.commits == commits
    fill(records, range(KEYS, KEYS + KEYS // 4))  # These split the pages, and do not fill them.
    pages = records.engine.count_pages("records")
    assert finish(PagePacker(records, pages_min=10)) > pages // 2


def test_a_table_that_fits_into_memory_is_not_compacted(records: RecordStore) -> None:
    records.preloader.seconds = lambda: records.preloader.reads_until + 1
    assert finish(PagePacker(records, pages_min=10)) == 0


def test_a_small_table_is_never_compacted(records: RecordStore) -> None:
    assert finish(PagePacker(records)) == 0


def test_write_between_scan_and_commit_is_kept(
    records: RecordStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rows that are stored again are those of the commit, and not those that were looked at."""
    names = [row[8:] for row, _ in rows(records)]
    look, written = records.preloader.call, iter(range(KEYS))

    def look_and_write(read: Callable[[], Any]) -> Deferred[Any]:
        found = look(read)
        for number in islice(written, 100):
            records.merge(BUCKET_ID, names[number], record("new", actor="later", stamp=2))
        return found

    monkeypatch.setattr(records.preloader, "call", look_and_write)
    finish(PagePacker(records, pages_min=10))
    changed = next(written)
    assert changed > 100
    for number, name in enumerate(names):
        there = {version.actor for version in records.read(BUCKET_ID, name).versions}
        assert ("later" in there) == (number < changed), name


def test_hurrying_compacts_a_cached_table_that_has_hardly_grown(records, monkeypatch) -> None:
    monkeypatch.setattr("dynamo.kernel.repair.packing.GROWTH", 100)
    packing = PagePacker(records, pages_min=10)
    finish(packing)
    fill(records, range(KEYS, KEYS + KEYS // 4))
    records.preloader.seconds = lambda: records.preloader.reads_until + 1
    assert finish(packing) == 0
    monkeypatch.setattr(PagePacker, "is_hurried", lambda self: True)
    assert finish(packing) > 0


def test_a_run_with_a_misread_row_is_not_rewritten() -> None:
    txn = Mock(scan=lambda *_: [(BUCKET_ID + b"k", b"misread")])
    reinsert(txn, [(b"", b"")])
    assert not txn.mock_calls
