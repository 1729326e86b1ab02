"""Tests that every chunk store keeps the same promises, and tests of chunks in files."""

import errno
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from dynamo.errors import Corrupt, MissingChunks, StorageFault, StorageFull
from dynamo.kernel.storage.disk import bulk_sync
from dynamo.kernel.storage.disk import chunks as chunks_module
from dynamo.kernel.storage.disk import files as files_module
from dynamo.kernel.storage.disk.chunks import Chunks, FileChunks, digest_of
from dynamo.runtime.worker_threads import run_inline
from sim.world.disk_chunks import SimChunkFileSystem, SimChunkStore
from tests.support.memory_chunks import MemoryChunks
from tests.support.prerequisites import require
from tests.support.sim_disk import WaitingChunks, step

Damage = Callable[[bytes, bytes], None]


class Fixture:
    """A chunk store that can be opened again, and whose content can be damaged."""

    def __init__(self, kind: str, path: Path) -> None:
        self.kind, self.path = kind, path
        self.stored: dict[bytes, bytes] = {}
        self.clock = Clock()
        self.shelves = SimChunkFileSystem(self.clock.seconds)
        self.chunks = self.open()

    def open(self) -> Chunks:
        if self.kind == "files":
            return FileChunks(self.path, run_inline)
        if self.kind == "sim":
            return WaitingChunks(self.shelves, self.clock)
        return MemoryChunks(stored=self.stored)

    def damage(self, digest: bytes, data: bytes) -> None:
        if self.kind == "files":
            file_of(self.path, digest).write_bytes(data)
        elif self.kind == "sim":
            self.shelves.corrupt(digest, data)
        else:
            self.stored[digest] = data


@pytest.fixture(params=["files", "memory", "sim"])
def fixture(request: pytest.FixtureRequest, tmp_path: Path) -> Fixture:
    return Fixture(request.param, tmp_path / "chunks")


def result(deferred: Deferred[Any]) -> Any:
    """Return the result of a Deferred that has fired, or raise its error."""
    outcome: list[Any] = []
    deferred.addBoth(outcome.append)
    assert outcome, "it has not fired"
    if hasattr(outcome[0], "raiseException"):
        outcome[0].raiseException()
    return outcome[0]


def store(chunks: Chunks, data: bytes) -> bytes:
    digest = digest_of(data)
    assert result(chunks.write(digest, data)) is None
    return digest


def count_all(chunks: Chunks) -> list[bytes]:
    """Let the store count its chunks, as after a start. Return their digests."""
    for first in range(256):
        result(chunks.count(first))
    return [digest for first in range(256) for digest in result(chunks.list_digests(first))]


def file_of(directory: Path, digest: bytes) -> Path:
    return directory / digest.hex()[:2] / digest.hex()


def files_in(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.rglob("*") if path.is_file())


WHOLE = bytes(range(256)) * 4096
"""One mebibyte."""


@pytest.mark.parametrize(
    "data", [b"", b"a", WHOLE, WHOLE[:-1], WHOLE[:200_001], WHOLE[:131_072], WHOLE * 2 + b"tail"]
)
def test_a_chunk_of_any_size_reads_back_also_after_reopening(fixture: Fixture, data: bytes) -> None:
    digest = store(fixture.chunks, data)
    for chunks in (fixture.chunks, fixture.open()):
        assert result(chunks.read(digest)) == data
        assert chunks.has(digest)


def test_has_is_true_only_once_a_chunk_would_survive_a_power_cut(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A chunk whose directory is not synced yet, or whose sync failed, does not count.

    Otherwise a record of another client with the same bytes could name it, and outlive it.
    """
    chunks, digest = FileChunks(tmp_path / "chunks", run_inline), digest_of(WHOLE)
    sync, seen, broken = bulk_sync.sync_path, list[tuple[bool, bool]](), True

    def look(path: str) -> None:
        if not os.path.isdir(path):
            return
        seen.append((file_of(tmp_path / "chunks", digest).exists(), chunks.has(digest)))
        if broken:
            raise OSError(errno.EIO, "The disk is ill")
        sync(path)

    monkeypatch.setattr(bulk_sync, "sync_path", look)
    with pytest.raises(StorageFault):
        result(chunks.write(digest, WHOLE))
    assert not chunks.has(digest)
    broken = False
    result(chunks.write(digest, WHOLE))
    assert seen == [(True, False), (True, False)]
    assert chunks.has(digest)
    assert FileChunks(tmp_path / "chunks", run_inline).has(digest)


def test_a_start_syncs_the_chunks_that_a_killed_process_has_left(tmp_path, monkeypatch) -> None:
    FileChunks(tmp_path, run_inline)
    path, synced = file_of(tmp_path, digest_of(WHOLE)), []
    path.write_bytes(WHOLE)
    monkeypatch.setattr(bulk_sync, "sync_path", synced.append)
    assert FileChunks(tmp_path, run_inline).has(digest_of(WHOLE))
    assert synced == [str(path.parent)]


def test_has_of_the_simulated_store_is_true_only_once_a_chunk_is_durable() -> None:
    clock = Clock()
    shelves, digest = SimChunkFileSystem(clock.seconds), digest_of(WHOLE)
    chunks = WaitingChunks(shelves, clock)
    done, seen = SimChunkStore.write(chunks, digest, WHOLE), set[tuple[bool, bool, bool]]()
    while not done.called:
        seen.add((digest in shelves.live, digest in shelves.durable, chunks.has(digest)))
        step(clock)
    assert seen == {(False, False, False), (True, False, False), (True, True, True)}


def test_reading_an_absent_chunk_raises_missing_chunks(fixture: Fixture) -> None:
    """The error names the digest. Deleting an absent chunk does nothing."""
    absent = digest_of(b"never written")
    with pytest.raises(MissingChunks) as caught:
        result(fixture.chunks.read(absent))
    assert caught.value.digests == (absent,)
    assert not fixture.chunks.has(absent)
    fixture.chunks.delete(absent)


def test_bytes_that_do_not_match_their_digest_are_not_stored(fixture: Fixture) -> None:
    digest = digest_of(b"right")
    with pytest.raises(Corrupt):
        result(fixture.chunks.write(digest, b"wrong"))
    assert not fixture.chunks.has(digest)
    assert fixture.chunks.bytes_used() == 0


@pytest.mark.parametrize("damaged", [b"rigHt", b"righ", b""])
def test_a_corrupt_chunk_is_not_served_and_writing_it_again_repairs_it(
    fixture: Fixture, damaged: bytes
) -> None:
    digest = store(fixture.chunks, b"right")
    fixture.damage(digest, damaged)
    with pytest.raises(Corrupt):
        result(fixture.chunks.read(digest))

    store(fixture.chunks, b"right")

    assert result(fixture.chunks.read(digest)) == b"right"


@pytest.mark.parametrize("damaged", [b"rigHt", b"righ", b""])
def test_reading_a_corrupt_chunk_removes_it_from_the_store(
    fixture: Fixture, damaged: bytes
) -> None:
    """From then on the chunk is in quarantine.

    It is neither listed nor counted, and can be written again.
    """
    digest = store(fixture.chunks, b"right")
    fixture.damage(digest, damaged)
    chunks = fixture.open()
    assert count_all(chunks) == [digest]
    with pytest.raises(Corrupt):
        result(chunks.read(digest))
    assert not chunks.has(digest)
    assert result(chunks.list_digests(digest[0])) == []
    assert chunks.bytes_used() == 0
    with pytest.raises(Corrupt):
        result(chunks.read(digest))
    store(chunks, b"right")
    assert result(chunks.read(digest)) == b"right"
    assert chunks.bytes_used() == 5


def test_names_lists_the_chunks_with_a_first_byte_in_order(fixture: Fixture) -> None:
    """Each chunk is listed once. Deleted chunks are not listed."""
    digests = sorted(store(fixture.chunks, b"%d" % number) for number in range(600))
    fixture.chunks.delete(digests.pop())
    found = [result(fixture.chunks.list_digests(first)) for first in range(256)]
    assert [name for names in found for name in names] == digests
    assert all(name[0] == first for first, names in enumerate(found) for name in names)


def test_writing_or_deleting_a_chunk_twice_counts_once(fixture: Fixture) -> None:
    count_all(fixture.chunks)
    digest = store(fixture.chunks, b"x" * 1000)
    store(fixture.chunks, b"x" * 1000)
    assert fixture.chunks.bytes_used() == 1000
    fixture.chunks.delete(digest)
    fixture.chunks.delete(digest)
    assert fixture.chunks.bytes_used() == 0
    assert not fixture.chunks.has(digest)


def test_count_includes_the_chunks_of_earlier_processes(fixture: Fixture) -> None:
    """Chunks that change before they are counted count once."""
    digests = sorted(store(fixture.chunks, b"%d" % number * 100) for number in range(10))
    chunks = fixture.open()
    chunks.delete(digests.pop())
    digests.append(store(chunks, b"new" * 100))
    assert count_all(chunks) == sorted(digests)
    assert chunks.bytes_used() == 900 + 300


def test_startup_removes_only_unfinished_chunk_files(tmp_path: Path) -> None:
    """An interrupted write leaves a file in `tmp/`.

    A file that is no chunk may belong to somebody else.
    """
    chunks = FileChunks(tmp_path, run_inline)
    digest = store(chunks, b"kept")
    (tmp_path / "tmp" / "half.0").write_bytes(b"ke")
    (tmp_path / digest.hex()[:2] / "notes.txt").write_bytes(b"not ours")

    assert count_all(FileChunks(tmp_path, run_inline)) == [digest]

    assert files_in(tmp_path) == sorted([digest.hex(), "notes.txt"])


def test_all_corrupt_chunk_files_are_kept_in_quarantine(tmp_path: Path) -> None:
    """An operator can look at them there, also after restarts."""
    chunks = FileChunks(tmp_path, run_inline)
    for number in range(70):
        digest = store(chunks, b"%d" % number)
        file_of(tmp_path, digest).write_bytes(b"damaged")
        with pytest.raises(Corrupt):
            result(chunks.read(digest))
    assert count_all(FileChunks(tmp_path, run_inline)) == []
    kept = list((tmp_path / "quarantine").iterdir())
    assert len(kept) == 70
    assert {path.read_bytes() for path in kept} == {b"damaged"}
    assert len(files_in(tmp_path)) == len(kept)


def test_chunk_file_repaired_during_a_read_is_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A writer replaces the corrupt bytes between the first read and the lock."""
    chunks = FileChunks(tmp_path, run_inline)
    digest = store(chunks, b"right")
    file_of(tmp_path, digest).write_bytes(b"wrong")
    looks: list[bytes] = []
    real = chunks_module.verify_digest

    def look(digest: bytes, data: bytes) -> bytes:
        if not looks:
            file_of(tmp_path, digest).write_bytes(b"right")
        looks.append(data)
        return real(digest, data)

    monkeypatch.setattr(chunks_module, "verify_digest", look)
    assert result(chunks.read(digest)) == b"right"
    assert len(looks) == 2
    assert chunks.has(digest)


@pytest.mark.parametrize(("code", "is_sound"), [(errno.EIO, False), (errno.EMFILE, True)])
def test_chunk_file_is_lost_only_on_a_disk_read_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int, is_sound: bool
) -> None:
    """EIO means that the disk failed.

    EMFILE means that this process has too many open files, so the chunk may be fine.
    """
    chunks = FileChunks(tmp_path, run_inline)
    digest = store(chunks, b"data")

    def refuse(*args: Any, **more: Any) -> Any:
        raise OSError(code, "no")

    with monkeypatch.context() as patch:
        patch.setattr(os, "preadv", refuse)
        answer: list[Any] = []
        chunks.read(digest).addBoth(answer.append)
    assert (answer[0].check(Corrupt) is None) is is_sound
    assert answer[0].check(StorageFault)
    assert result(chunks.read(digest)) == b"data", "the fault may pass, so the file stays"


def test_write_to_a_full_disk_leaves_no_chunk_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The sync reports that there is no room. The same write works once there is room again."""
    chunks = FileChunks(tmp_path, run_inline)
    count_all(chunks)

    def full(handle: int) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", full)
        with pytest.raises(StorageFull):
            result(chunks.write(digest_of(b"x"), b"x"))
    assert files_in(tmp_path) == []
    assert chunks.bytes_used() == 0
    assert result(chunks.read(store(chunks, b"x"))) == b"x"


def test_chunk_files_do_not_use_the_reserve(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A chunk that would use the reserve is refused before a byte is written."""
    chunks = FileChunks(tmp_path, run_inline, reserve_bytes=1000)
    count_all(chunks)
    for free, fits in ((1099, False), (1100, True)):
        monkeypatch.setattr(chunks_module, "bytes_free", lambda path, free=free: free)
        answer: list[Any] = []
        chunks.write(digest_of(b"x" * 100), b"x" * 100).addBoth(answer.append)
        assert (answer == [None]) is fits
    assert chunks.bytes_used() == 100


def test_memory_chunks_can_be_full_and_have_space_again(tmp_path: Path) -> None:
    chunks = MemoryChunks(bytes_max=150)
    first = store(chunks, b"a" * 100)
    with pytest.raises(StorageFull):
        result(chunks.write(digest_of(b"b" * 100), b"b" * 100))
    chunks.delete(first)
    store(chunks, b"b" * 100)


def test_files_work_on_file_systems_without_direct_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The data is then written through the cache of the file system."""
    chunks = FileChunks(tmp_path, run_inline)
    refused: list[str] = []
    real_open = os.open

    def refuse(path: str, flags: int, *rest: Any) -> int:
        if flags & files_module.O_DIRECT:
            refused.append(path)
            raise OSError(22, "Invalid argument")
        return real_open(path, flags, *rest)

    monkeypatch.setattr(os, "open", refuse)
    digest = store(chunks, WHOLE)
    assert len(refused) == 1
    assert result(chunks.read(digest)) == WHOLE


def test_write_replaces_an_unfinished_chunk_file_of_the_same_name(tmp_path: Path) -> None:
    """A clean-up job may have put it back."""
    chunks = FileChunks(tmp_path, run_inline)
    digest = digest_of(b"data")
    (tmp_path / "tmp" / f"{digest.hex()}.0").write_bytes(b"longer than the data was")
    assert result(chunks.read(store(chunks, b"data"))) == b"data"


class Syscalls:
    """A record of all syncs and renames, in order."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        require("linux")
        self.calls: list[str] = []
        fsync, rename = os.fsync, os.rename

        def noted_fsync(handle: int) -> None:
            self.calls.append("fsync " + os.path.basename(os.readlink(f"/proc/self/fd/{handle}")))
            fsync(handle)

        def noted_rename(old: str, new: str) -> None:
            self.calls.append("rename to " + os.path.basename(new))
            rename(old, new)

        monkeypatch.setattr(os, "fsync", noted_fsync)
        monkeypatch.setattr(os, "rename", noted_rename)


def test_chunk_write_syncs_data_then_renames_then_syncs_the_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only this order survives a power cut.

    Writing the same chunk again costs no sync. A new process syncs its directory at the start.
    """
    chunks = FileChunks(tmp_path, run_inline)
    seen = Syscalls(monkeypatch)
    name = store(chunks, b"data").hex()
    assert seen.calls == [f"fsync {name}.0", f"rename to {name}", f"fsync {name[:2]}"]

    seen.calls.clear()
    store(chunks, b"data")
    assert seen.calls == []

    again = FileChunks(tmp_path, run_inline)
    assert seen.calls[-1] == f"fsync {name[:2]}"
    seen.calls.clear()
    store(again, b"data")
    assert seen.calls == []


def test_chunk_file_operations_are_thread_safe(tmp_path: Path) -> None:
    """Every answer is one of those promised. The count of bytes is right in the end, although it
    began meanwhile."""
    blobs = [bytes([number]) * 5000 for number in range(4)]
    chunks = FileChunks(tmp_path, run_inline)

    def work(seed: int) -> None:
        for turn in range(60):
            data = blobs[(seed + turn) % 4]
            digest = digest_of(data)
            if (seed + turn) % 3 == 0:
                chunks.delete(digest)
            result(chunks.write(digest, data))
            with suppress(MissingChunks):
                assert result(chunks.read(digest)) == data

    with ThreadPoolExecutor(6) as pool:
        working = [pool.submit(work, seed) for seed in range(6)]
        count_all(chunks)
        for done in working:
            done.result(timeout=60)

    assert chunks.bytes_used() == 5000 * len(files_in(tmp_path))
    assert not list((tmp_path / "tmp").iterdir())


def test_empty_directories_are_counted_up_to_the_first_chunk(fixture: Fixture) -> None:
    used = store(fixture.chunks, b"chunk")[0]
    first, second = (used + 1) % 256, (used + 2) % 256
    assert result(fixture.chunks.count_empty([])) == 0
    assert result(fixture.chunks.count_empty([used, first])) == 0
    assert result(fixture.chunks.count_empty([second, used, first])) == 1
    assert result(fixture.chunks.count_empty([first, second])) == 2


def test_counting_an_empty_directory_corrects_its_bytes(tmp_path: Path) -> None:
    chunks = FileChunks(tmp_path, run_inline)
    digest = store(chunks, b"chunk")
    count_all(chunks)
    file_of(tmp_path, digest).unlink()
    assert result(chunks.count_empty([digest[0]])) == 1
    assert (chunks.bytes_used(), chunks.next_count()) == (0, digest[0] + 1)


def test_an_unreadable_directory_is_not_empty(tmp_path: Path) -> None:
    chunks = FileChunks(tmp_path, run_inline)
    (tmp_path / "01").rmdir()
    (tmp_path / "01").symlink_to("01")
    assert result(chunks.count_empty([0, 1, 2])) == 1
