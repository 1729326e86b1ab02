"""A node copes with folders and files that disappear from its data directory."""

import errno
import os
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from dynamo.api.model import DiskSpace
from dynamo.errors import Corrupt, StorageFault, StorageFull
from dynamo.kernel.storage.disk import disk, path_checks
from dynamo.kernel.storage.disk.chunks import FileChunks, digest_of
from dynamo.kernel.storage.disk.health import FAULT_REPORTED_S, DiskHealthTracker
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.runtime.worker_threads import run_inline

BODY = b"some bytes"
NAME = digest_of(BODY)


def remove_empty_folders(path: Path) -> None:
    """Remove all empty folders, as a clean-up job may do."""
    for folder, _, _ in os.walk(path, topdown=False):
        if not os.listdir(folder):
            os.rmdir(folder)


def outcome(deferred: Deferred[Any]) -> object:
    """Return the result or the error of a Deferred that has fired."""
    results: list[object] = []
    deferred.addBoth(results.append)
    (result,) = results
    return result.value if isinstance(result, Failure) else result


def test_a_chunk_is_stored_although_its_directory_was_removed(tmp_path: Path) -> None:
    """The folder is created again, and the next start finds the chunk."""
    chunks = FileChunks(tmp_path / "chunks", run_inline)
    remove_empty_folders(tmp_path / "chunks")
    assert not (tmp_path / "chunks").exists()
    assert outcome(chunks.list_digests(NAME[0])) == []
    assert outcome(chunks.write(NAME, BODY)) is None
    assert chunks.folders.restore_count == 1
    again = FileChunks(tmp_path / "chunks", run_inline)
    assert (outcome(again.list_digests(NAME[0])), outcome(again.read(NAME))) == ([NAME], BODY)


def test_a_corrupt_chunk_is_set_aside_although_the_quarantine_directory_is_gone(
    tmp_path: Path,
) -> None:
    """Otherwise it would stay in its place and never be replaced."""
    chunks = FileChunks(tmp_path / "chunks", run_inline)
    chunks.write(NAME, BODY)
    (tmp_path / "chunks" / "quarantine").rmdir()
    (tmp_path / "chunks" / NAME[:1].hex() / NAME.hex()).write_bytes(b"damaged")
    assert isinstance(outcome(chunks.read(NAME)), Corrupt)
    assert not chunks.has(NAME)


def test_nothing_is_stored_if_the_data_directory_was_moved_or_replaced(tmp_path: Path) -> None:
    """The next start would not find it."""
    home = tmp_path / "n1"
    home.mkdir()
    chunks = FileChunks(home / "chunks", run_inline)
    home.rename(tmp_path / "moved")
    assert "was moved or deleted" in str(outcome(chunks.write(NAME, BODY)))
    assert not home.exists()
    home.mkdir()
    assert "was replaced" in str(outcome(chunks.write(NAME, BODY)))
    with pytest.raises(StorageFault):
        chunks.check()
    home.rmdir()
    (tmp_path / "moved").rename(home)
    assert outcome(chunks.write(NAME, BODY)) is None
    chunks.check()


def test_no_chunk_is_stored_while_the_disk_for_chunks_is_not_mounted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """When the disk is mounted again, it hides everything that was stored under its mount point."""
    stat = os.stat

    class Elsewhere:
        st_dev, st_ino = -1, 1

    def mounted(path: str) -> object:
        return Elsewhere if str(path).endswith("chunks") else stat(path)

    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", mounted)
        folders = path_checks.DirectoryRestorer(str(tmp_path / "chunks"), ("tmp",))
        folders.check()
    with pytest.raises(StorageFault, match="is gone"):
        folders.check()
    remove_empty_folders(tmp_path / "chunks")
    with pytest.raises(StorageFault, match="is gone"):
        folders.restore()


def test_a_store_that_was_moved_rejects_commits(tmp_path: Path) -> None:
    """LMDB would go on writing to the moved file, which the next start does not find."""
    engine = LmdbEngine(tmp_path / "store")
    assert engine.commit([lambda t: t.put("records", b"k", b"1")]) == [None]
    (tmp_path / "store").rename(tmp_path / "moved")
    (refused,) = engine.commit([lambda t: t.put("records", b"k", b"2")])
    assert isinstance(refused, StorageFault)
    assert engine.view().get("records", b"k") == b"1"
    assert engine.bytes_used() > 0
    with pytest.raises(StorageFault):
        engine.check()
    (tmp_path / "moved").rename(tmp_path / "store")
    assert engine.commit([lambda t: t.put("records", b"k", b"3")]) == [None]
    engine.close()


def test_a_store_has_one_owner_even_without_its_lock_file(tmp_path: Path) -> None:
    """A clean-up job may delete `owner.lock`."""
    engine = LmdbEngine(tmp_path)
    (tmp_path / "owner.lock").unlink()
    with pytest.raises(StorageFault, match="in use"):
        LmdbEngine(tmp_path)
    engine.close()
    LmdbEngine(tmp_path).close()


def test_disk_faults_are_remembered_for_a_while() -> None:
    """Each fault is counted, except for corrupt data, which has its own count."""
    clock = Clock()
    health = DiskHealthTracker(clock.seconds)
    store = health.watch("store", lambda call: succeed(call()))
    broken = health.watch("chunks", lambda call: fail(StorageFault("It burns.")))
    store(lambda: [None, Corrupt("damaged"), StorageFull(), StorageFull()])
    assert isinstance(outcome(broken(lambda: None)), StorageFault)
    assert (health.is_full, health.recent_errors) == (True, ("It burns.",))
    assert health.faults == {"store": 1, "chunks": 1}
    clock.advance(FAULT_REPORTED_S + 1)
    assert (health.is_full, health.recent_errors) == (False, ())


def test_full_disk_reports_its_usage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    made = disk.LocalDisk(tmp_path, Clock())
    monkeypatch.setattr(disk, "disk_space", lambda _: DiskSpace(100, 1))
    with pytest.raises(StorageFull):
        made.check_chunks()
    assert made.health.space == DiskSpace(100, 1)
    made.engine.close()


def test_a_disk_with_space_is_not_called_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An upload that was too large has failed, and its chunks are gone."""
    clock = Clock()
    made = disk.LocalDisk(tmp_path, clock)
    free = disk.RESERVE_BYTES + disk.PROBE_BYTES
    monkeypatch.setattr(disk, "disk_space", lambda _: DiskSpace(1 << 40, free))
    made.health.record_fault("chunks", StorageFull())
    began = clock.seconds()
    clock.advance(5)
    found = made.check_chunks()
    made.check_passed(found, began)
    assert made.health.is_full  # The file may have come while the disk was checked.
    made.check_passed(found, clock.seconds())
    assert not made.health.is_full
    free -= 1
    with pytest.raises(StorageFull):
        made.check_chunks()
    made.engine.close()


def test_a_fault_of_the_store_ends_with_a_check_that_began_after_it() -> None:
    health = DiskHealthTracker(lambda: 10.0)
    health.record_fault("store", StorageFault("One write has failed."))
    health.clear_faults_before("store", started_at=9.0)
    assert health.recent_errors
    health.clear_faults_before("store", started_at=11.0)
    assert not health.recent_errors


def test_a_directory_that_cannot_be_listed_has_not_disappeared(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(path: str) -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    chunks = FileChunks(tmp_path / "chunks", run_inline)
    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", refuse)
        with pytest.raises(StorageFault, match="Too many open files"):
            chunks.check()
    assert chunks.folders.restore_count == 0
