"""Tests of group syncs on real files: their order, their errors, and the saved byte counts."""

import errno
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from dynamo.errors import StorageFault, StorageFull
from dynamo.kernel.repair import chunk_sweep
from dynamo.kernel.storage.disk import bulk_sync, chunk_files
from dynamo.kernel.storage.disk.chunks import FileChunks, digest_of
from dynamo.kernel.storage.disk.staging import GROUP_CHUNKS
from dynamo.kernel.storage.records.chunk_references import change_references
from dynamo.runtime.worker_threads import Executor, run_inline
from sim.world.memory_engine import MemoryEngine
from tests.kernel.storage.test_chunks import count_all, file_of, files_in
from tests.support.disk import Steps, build_records, now, sweep_chunks


class Store:
    """A chunk store whose syncs are only recorded. They raise `error`, if that is set."""

    def __init__(self, path: Path, patch: pytest.MonkeyPatch) -> None:
        self.path, self.calls, self.error, rename = path, list[str](), 0, os.rename
        patch.setattr(bulk_sync, "has_reliable_syncfs", lambda path: True)
        patch.setattr(bulk_sync, "dirty_bytes", lambda: 0)
        patch.setattr(bulk_sync, "syncfs", lambda handle: self.record("syncfs"))
        patch.setattr(os, "fsync", lambda handle: self.record("fsync"))
        patch.setattr(os, "rename", lambda *paths: (self.calls.append("rename"), rename(*paths)))
        self.restart()

    def restart(self, run: Executor = run_inline) -> None:
        self.chunks = FileChunks(self.path, run)
        self.calls.clear()

    def record(self, call: str) -> None:
        self.calls.append(call)
        if self.error:
            raise OSError(self.error, os.strerror(self.error))

    def stage(self, count: int, first: int = 0) -> list[bytes]:
        contents = [b"%04d" % number for number in range(first, first + count)]
        for data in contents:
            now(self.chunks.write(digest_of(data), data, defers_sync=True))
        return list(map(digest_of, contents))


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Store:
    return Store(tmp_path, monkeypatch)


def test_a_group_takes_one_sync_before_and_one_after_its_renames(store: Store) -> None:
    digests = store.stage(GROUP_CHUNKS + 5)
    assert store.calls == ["syncfs", *["rename"] * GROUP_CHUNKS, "syncfs"]
    assert list(map(store.chunks.has, digests)) == [True] * GROUP_CHUNKS + [False] * 5
    assert now(store.chunks.read(digests[-1]))
    assert all(map(store.chunks.has, digests))
    assert store.calls.count("syncfs") == 4


def test_a_start_syncs_the_names_that_the_previous_process_has_left(store: Store) -> None:
    for digest in map(digest_of, (b"a", b"b", b"c")):
        file_of(store.path, digest).touch()
    FileChunks(store.path, run_inline)
    assert store.calls[-1] == "syncfs"


def test_a_large_backlog_of_other_programs_is_not_synced(store: Store, monkeypatch) -> None:
    digests = store.stage(3)
    monkeypatch.setattr(bulk_sync, "dirty_bytes", lambda: 1 << 30)
    store.chunks.sync(digests)
    assert store.calls == ["fsync"] * 3 + ["rename"] * 3 + ["fsync"] * 3


def test_without_a_reliable_syncfs_each_write_is_durable(store: Store, monkeypatch) -> None:
    monkeypatch.setattr(bulk_sync, "has_reliable_syncfs", lambda path: False)
    store.restart()
    assert all(map(store.chunks.has, store.stage(3)))
    assert store.calls == ["fsync", "rename", "fsync"] * 3


@pytest.mark.parametrize(("code", "kind"), [(errno.EIO, StorageFault), (errno.ENOSPC, StorageFull)])
def test_a_failed_sync_discards_the_group_and_reaches_the_next_writer(store, code, kind) -> None:
    digests, store.error = store.stage(5), code
    with pytest.raises(kind):
        store.chunks.sync(digests[:1])
    with pytest.raises(kind):
        store.stage(1)
    store.error = 0
    store.chunks.sync(digests)
    assert (files_in(store.path), store.chunks.bytes_used()) == ([], 0)
    store.chunks.sync(store.stage(5))
    assert all(map(store.chunks.has, digests))


def test_a_file_that_is_written_during_a_failed_sync_is_discarded(store, monkeypatch) -> None:
    def fail_sync(*_: Any) -> None:
        with pytest.raises(StorageFault):
            store.chunks.sync(digests)
        store.error = 0

    digests, store.error = store.stage(3), errno.EIO
    monkeypatch.setattr(chunk_files, "store_block_checksums", fail_sync)
    with pytest.raises(StorageFault):
        store.stage(1, first=3)
    assert files_in(store.path) == []


def test_a_file_that_is_staged_during_a_sync_waits_for_the_next(store, monkeypatch) -> None:
    late: list[bytes] = []
    monkeypatch.setattr(bulk_sync, "syncfs", lambda _: late.extend(store.stage(1, first=3)))
    store.chunks.sync(store.stage(3))
    assert not file_of(store.path, late[0]).exists()


@pytest.mark.parametrize("error", [0, errno.EIO])
def test_concurrent_durable_writes_share_a_flush_and_its_error(store: Store, error: int) -> None:
    store.restart(steps := Steps())
    store.error, outcomes = error, list[Any]()
    for data in (b"a", b"b", b"c", b"d"):
        store.chunks.write(digest_of(data), data).addBoth(outcomes.append)
    while steps.waiting:
        steps.step()
    assert [outcome is None for outcome in outcomes] == [not error] * 4
    assert store.calls == (["syncfs"] if error else ["syncfs", *["rename"] * 4, "syncfs"])


def test_a_corrupt_file_is_replaced_before_the_write_succeeds(store: Store) -> None:
    path = file_of(store.path, digest_of(b"0000"))
    path.write_bytes(b"torn")
    store.stage(1)
    assert path.read_bytes() == b"0000"


def test_a_staged_chunk_can_be_deleted_and_a_stalled_one_is_flushed(store: Store) -> None:
    deleted, stalled = store.stage(2)
    store.chunks.delete(deleted)
    store.chunks.maintain()
    assert not store.calls
    store.chunks.maintain()
    assert files_in(store.path) == [stalled.hex()]


def test_concurrent_uploads_find_their_chunks_after_a_sync(store: Store) -> None:
    def upload(number: int) -> bool:
        store.chunks.sync(digests := store.stage(10, first=5 * number))
        return all(map(store.chunks.has, digests))

    count_all(store.chunks)
    with ThreadPoolExecutor(6) as pool:
        assert all(pool.map(upload, range(40)))
    store.chunks.close()
    assert store.chunks.bytes_used() == 4 * len(files_in(store.path)) == 4 * 205


def require_attributes(path: Path) -> None:
    try:
        os.setxattr(path, "user.test", b"")
    except OSError, AttributeError:
        pytest.skip("This file system has no extended attributes.")


def test_only_a_clean_restart_with_unchanged_directories_counts_as_complete(store: Store) -> None:
    def shut_down(is_complete: bool) -> None:
        store.chunks.is_complete = lambda: is_complete
        store.chunks.close()

    def start() -> bool:
        store.restart()
        return store.chunks.was_complete

    require_attributes(store.path)
    shut_down(True)
    assert start()
    assert not start(), "the previous process has crashed"
    shut_down(False)
    assert not start()
    shut_down(True)
    (store.path / "07").rename(store.path / "old")
    (store.path / "07").mkdir()
    assert not start()


def test_a_start_knows_the_bytes_used_and_sweeps_only_some_files(store, monkeypatch) -> None:
    require_attributes(store.path)
    monkeypatch.setattr(chunk_sweep, "FILES_AT_ONCE", 20)
    count_all(store.chunks)
    engine = MemoryEngine()
    digests = store.stage(60)
    engine.commit([lambda txn: [change_references(txn, digest, 1) for digest in digests]])
    for visited in (20, 40):
        store.chunks.close()
        store.restart()
        assert store.chunks.bytes_used() == 4 * 60
        now(Deferred.fromCoroutine(sweep_chunks(build_records(engine, store.chunks))))
        assert visited <= sum(d[0] < store.chunks.next_count() for d in digests) < visited + 5
