"""The LMDB engine uses old pages again, survives disk faults, and protects its files."""

import fcntl
import mmap
import os
import resource
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from dynamo.errors import Corrupt, StorageFault, StorageFull
from dynamo.kernel.storage.disk import lmdb, lmdb_opening, reserve
from dynamo.kernel.storage.disk.engine import Job
from dynamo.kernel.storage.disk.files import WriteFault
from dynamo.kernel.storage.disk.lmdb import AddressSpaceExhausted, LmdbEngine
from dynamo.kernel.storage.disk.lmdb_opening import LOCK_BYTES
from dynamo.kernel.storage.disk.lmdb_transaction import LmdbView
from dynamo.kernel.storage.disk.transaction import frees_space
from tests.support.damage import overwrite, page_with


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[LmdbEngine]:
    made = LmdbEngine(tmp_path / "db")
    yield made
    made.close()


def put(key: bytes, value: bytes) -> Job:
    return lambda t: t.put("records", key, value)


def rewrite(engine: LmdbEngine, times: int) -> None:
    for _ in range(times):
        assert engine.commit([put(b"k", os.urandom(20_000))]) == [None]


def test_reading_between_commits_does_not_make_the_file_grow(engine: LmdbEngine) -> None:
    """The pages of a view can be used again once the view is dropped."""
    rewrite(engine, 20)
    size = engine.bytes_used()
    for _ in range(200):
        assert engine.view().get("records", b"k") is not None
        assert len(list(engine.view().scan("records", b""))) == 1
        rewrite(engine, 1)
    assert engine.bytes_used() <= 2 * size


def test_a_view_that_is_held_too_long_is_closed(
    engine: LmdbEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It would keep old pages from being used again. A younger view, and one of another
    thread, stay open."""
    monkeypatch.setattr(lmdb, "VIEW_COMMITS_MAX", 10)
    monkeypatch.setattr(lmdb, "TRACKED_VIEWS_MAX", 4)
    rewrite(engine, 1)
    forgotten = engine.view()
    elsewhere: list[LmdbView] = []
    thread = threading.Thread(target=lambda: elsewhere.append(engine.view()))
    thread.start()
    thread.join()
    rewrite(engine, 10)
    young = engine.view()
    rewrite(engine, 1)
    for _ in range(5):
        engine.view()

    with pytest.raises(StorageFault):
        forgotten.get("records", b"k")
    with pytest.raises(StorageFault):
        list(forgotten.scan("records", b""))
    assert young.get("records", b"k") is not None
    assert elsewhere.pop().get("records", b"k") is not None


def test_a_disk_fault_fails_the_commit_but_not_the_engine(engine: LmdbEngine) -> None:
    """The system refuses a write in the middle of a commit. Nothing of this commit is stored, reads
    go on, and the next commit succeeds."""
    rewrite(engine, 1)
    before = engine.view().get("records", b"k")
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, limits[1]))
    try:
        outcomes = engine.commit([put(b"%d" % n, b"v" * 200_000) for n in range(20)])
        assert engine.view().get("records", b"k") == before
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert all(isinstance(outcome, StorageFault) for outcome in outcomes)
    assert [key for key, _ in engine.view().scan("records", b"")] == [b"k"]
    rewrite(engine, 2)


def test_a_system_error_outside_lmdb_fails_the_jobs_too(
    engine: LmdbEngine, monkeypatch: pytest.MonkeyPatch
) -> None:

    def broken(path: str) -> int:
        raise OSError(5, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(lmdb, "bytes_free", broken)
        outcome = engine.commit([put(b"a", b"1")])[0]
    assert type(outcome) is WriteFault
    assert engine.commit([put(b"a", b"1")]) == [None]


def test_free_space_is_checked_before_each_commit(
    engine: LmdbEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With less free space than the reserve, no commit may make the store grow."""
    for free, kind in ((1 << 20, StorageFull), (1 << 30, type(None)), (0, StorageFull)):
        monkeypatch.setattr(lmdb, "bytes_free", lambda path, free=free: free)
        assert [type(outcome) for outcome in engine.commit([put(b"a", b"1")])] == [kind]


@pytest.mark.parametrize("content", [b"\xff" * 8192, b"not a store" * 1000])
def test_a_file_that_is_no_store_is_rejected(tmp_path: Path, content: bytes) -> None:
    """The lock is released, so that a correct store can be opened afterwards."""
    (tmp_path / "data.mdb").write_bytes(content)
    for _ in range(2):
        with pytest.raises(Corrupt, match="corrupt"):
            LmdbEngine(tmp_path)
    (tmp_path / "data.mdb").unlink()
    LmdbEngine(tmp_path).close()


def test_other_users_of_the_machine_cannot_read_the_files(
    engine: LmdbEngine, tmp_path: Path
) -> None:
    rewrite(engine, 1)
    assert {path.stat().st_mode & 0o077 for path in (tmp_path / "db").iterdir()} == {0}


def test_committed_data_is_there_after_reopening(tmp_path: Path) -> None:
    engine = LmdbEngine(tmp_path)
    engine.commit([put(b"a", b"1"), lambda t: t.put("meta", b"a", b"2")])
    engine.close()
    engine = LmdbEngine(tmp_path)
    assert engine.view().get("records", b"a") == b"1"
    assert engine.view().get("meta", b"a") == b"2"
    engine.close()


def test_the_lock_file_has_no_holes(engine: LmdbEngine, tmp_path: Path) -> None:
    """If the disk is full, the system kills a process that writes into a hole through memory."""
    lock = next(tmp_path.rglob("lock.mdb")).stat()
    assert lock.st_size == LOCK_BYTES
    assert lock.st_blocks * 512 >= lock.st_size


def test_store_reopens_after_a_failed_meta_page_write(engine: LmdbEngine, tmp_path: Path) -> None:
    """LMDB refuses everything from then on. It writes the head through a handle of its own."""
    rewrite(engine, 1)
    before, path = engine.view().get("records", b"k"), str(tmp_path / "db" / "data.mdb")
    with open(path, "rb") as read_only:
        for handle in map(int, os.listdir("/dev/fd")):
            with suppress(OSError):
                is_store = os.path.samestat(os.fstat(handle), os.stat(path))
                if is_store and fcntl.fcntl(handle, fcntl.F_GETFL) & os.O_DSYNC:
                    os.dup2(read_only.fileno(), handle)
    (outcome,) = engine.commit([put(b"k", b"refused")])
    assert type(outcome) is WriteFault
    assert engine.view().get("records", b"k") == before
    assert engine.commit([put(b"k", b"taken")]) == [None]
    assert engine.view().get("records", b"k") == b"taken"


def test_zeroed_page_and_truncation_are_reported_as_corruption(tmp_path: Path) -> None:
    told: list[str] = []
    engine, path = LmdbEngine(tmp_path, on_damage=told.append), tmp_path / "data.mdb"
    engine.commit([put(b"k", b"on the page")])
    engine.check()
    for at in page_with(path, b"on the page"):
        overwrite(path, at, bytes(mmap.PAGESIZE))
    with pytest.raises(Corrupt):
        engine.view().get("records", b"k")
    os.truncate(path, 2 * mmap.PAGESIZE)
    assert isinstance(engine.commit([put(b"a", b"1")])[0], Corrupt)
    assert len(told) == 2
    assert "shrunk" in told[1]
    engine.close()


def test_map_fits_the_virtual_address_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert lmdb_opening.choose_map_bytes(str(tmp_path)) >= 1 << 30
    monkeypatch.setattr(lmdb_opening, "_can_map", lambda size: size < 1 << 38)
    assert 1 << 35 < lmdb_opening.choose_map_bytes(str(tmp_path)) <= 1 << 36


def test_a_store_that_fills_its_map_names_the_limit(tmp_path: Path) -> None:
    engine = LmdbEngine(tmp_path, map_bytes=4 << 20, reserve_bytes=1 << 20)
    outcomes = [engine.commit([put(b"%d" % n, bytes(500_000))])[0] for n in range(8)]
    assert "has reached 4 MiB" in str(outcomes[-1])
    with pytest.raises(AddressSpaceExhausted):
        engine.maintain()
    assert engine.commit([frees_space(lambda t: t.delete("records", b"0"))]) == [None]
    engine.close()


def test_reads_write_nothing_to_the_disk(engine: LmdbEngine, tmp_path: Path) -> None:
    """They would hang with a disk that takes no writes."""
    rewrite(engine, 1)
    assert engine.view().get("records", b"k")
    assert not any(next(tmp_path.rglob("lock.mdb")).read_bytes())


def test_reserve_is_preallocated_on_copy_on_write_file_systems(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reserve, "writes_in_place", lambda path: False)
    engine = LmdbEngine(tmp_path, preallocated_bytes=4 << 20)
    rewrite(engine, 2)
    assert sum(path.stat().st_size for path in (tmp_path / "reserve").iterdir()) == 4 << 20
    engine.close()
