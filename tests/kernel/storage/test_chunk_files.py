"""The file of a chunk: ranges read little and are never wrong, compressed or not."""

import errno
import os
import random
from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock

from dynamo.errors import Corrupt, StorageFull
from dynamo.kernel.storage.disk import chunk_files, warm_chunks
from dynamo.kernel.storage.disk.chunk_files import BLOCK_BYTES, CHECKSUMS_ATTRIBUTE
from dynamo.kernel.storage.disk.chunks import FileChunks, digest_of
from dynamo.runtime.worker_threads import run_inline
from tests.support.disk import failing, now

SIZE = 5 * BLOCK_BYTES + 123
NOISE = random.Random(0).randbytes(SIZE)
TEXT = NOISE.hex().encode()[:SIZE]


pytestmark = pytest.mark.skipif(not chunk_files.HAS_ZSTD, reason="zstd is not installed")

both_forms = pytest.mark.parametrize("data", [NOISE, TEXT], ids=["plain", "compressed"])


class Shelf:
    """A store that may compress, with one chunk."""

    def __init__(self, path: Path, data: bytes) -> None:
        self.chunks, self.digest = FileChunks(path, run_inline), digest_of(data)
        self.chunks.before_compressing = lambda: succeed(None)
        now(self.chunks.count(self.digest[0]))
        now(self.chunks.write(self.digest, data))
        self.file = path / self.digest.hex()[:2] / self.digest.hex()

    def read(self, start: int = 0, stop: int | None = None) -> bytes:
        return now(self.chunks.read(self.digest, start, stop))

    def flip(self, at: int) -> None:
        with self.file.open("r+b") as file:
            os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, at)[0] ^ 4]), at)


@pytest.fixture
def has_attributes(tmp_path: Path) -> None:
    try:
        os.setxattr(tmp_path, CHECKSUMS_ATTRIBUTE, b"")
    except AttributeError, OSError:
        pytest.skip("This file system keeps no extended attributes.")


@both_forms
def test_every_range_returns_the_correct_bytes(tmp_path: Path, data: bytes) -> None:
    shelf = Shelf(tmp_path, data)
    edges = [0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1, 5 * BLOCK_BYTES, SIZE, 2 * SIZE]
    for start in edges:
        for stop in edges:
            assert shelf.read(start, stop) == data[start:stop]


@both_forms
@pytest.mark.usefixtures("has_attributes")
def test_a_range_reads_only_its_blocks_and_finds_damage_there(tmp_path: Path, data: bytes) -> None:
    shelf = Shelf(tmp_path, data)
    shelf.flip(shelf.file.stat().st_size // 2)
    assert shelf.read(10, 20) == data[10:20]
    with pytest.raises(Corrupt):
        shelf.read(2 * BLOCK_BYTES, 2 * BLOCK_BYTES + 1)
    assert not shelf.chunks.has(shelf.digest)
    assert shelf.chunks.bytes_used() == 0


@pytest.mark.usefixtures("has_attributes")
@pytest.mark.parametrize("damage", ["flip", "swap", "cut"])
def test_all_blocks_are_verified_in_one_step(tmp_path: Path, damage: str) -> None:
    shelf, block = Shelf(tmp_path, NOISE), BLOCK_BYTES
    with shelf.file.open("r+b", buffering=0) as file:
        assert chunk_files.read_range(file.fileno(), shelf.digest, 0, SIZE) == NOISE
        if damage == "flip":
            shelf.flip(SIZE - 1)
        elif damage == "swap":
            file.write(NOISE[block : 2 * block] + NOISE[:block])
        else:
            file.truncate(5 * block)
    with pytest.raises(Corrupt):
        shelf.read(0, SIZE)


@both_forms
def test_no_damage_gives_wrong_bytes(tmp_path: Path, data: bytes) -> None:
    """Each byte of a compressed file's table is hit, and some of the rest."""
    shelf, rng = Shelf(tmp_path, data), random.Random(1)
    sound = shelf.file.read_bytes()
    for at in [*range(100), *rng.sample(range(len(sound)), 20)]:
        shelf.file.write_bytes(sound)
        if data is NOISE:
            checksums = chunk_files.compute_block_checksums(shelf.digest, data)
            chunk_files.store_block_checksums(str(shelf.file), checksums)
        if at % 7:
            shelf.flip(at)
        else:
            os.truncate(shelf.file, at)
        start = rng.choice([0, min(at, SIZE - 1), rng.randrange(SIZE)])
        try:
            assert shelf.read(start, start + 70_000) == data[start : start + 70_000]
        except Corrupt:
            assert not shelf.file.exists()


@both_forms
def test_file_stored_under_another_chunk_digest_is_not_served(tmp_path: Path, data: bytes) -> None:
    shelf, other = Shelf(tmp_path, data), Shelf(tmp_path, data[::-1])
    other.file.rename(shelf.file)
    with pytest.raises(Corrupt):
        shelf.read(0, 10)


@pytest.mark.usefixtures("has_attributes")
@pytest.mark.parametrize("found", [None, bytes(24), b"odd"])
def test_missing_or_wrong_checksums_are_regenerated(tmp_path: Path, found: bytes | None) -> None:
    """Files of earlier releases have none, and so have those that were copied without them."""
    shelf = Shelf(tmp_path, NOISE)
    right = os.getxattr(shelf.file, CHECKSUMS_ATTRIBUTE)
    if found is None:
        os.removexattr(shelf.file, CHECKSUMS_ATTRIBUTE)
        assert shelf.read() == NOISE
    else:
        os.setxattr(shelf.file, CHECKSUMS_ATTRIBUTE, found)
        assert shelf.read(5, 9) == NOISE[5:9]
    assert os.getxattr(shelf.file, CHECKSUMS_ATTRIBUTE) == right
    assert shelf.file.read_bytes() == NOISE, "earlier releases can read the file"


def test_digest_verifies_a_range_without_extended_attributes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.ENOTSUP, "not supported")

    for name in ("getxattr", "setxattr"):
        monkeypatch.setattr(os, name, refuse, raising=False)
    shelf = Shelf(tmp_path, NOISE)
    assert shelf.read(5, 9) == NOISE[5:9]
    shelf.flip(SIZE - 1)
    with pytest.raises(Corrupt):
        shelf.read(5, 9)


@pytest.mark.parametrize(("zeros", "is_compressed"), [(SIZE // 9, False), (SIZE // 7, True)])
def test_a_chunk_is_compressed_if_that_saves_an_eighth(
    tmp_path: Path, zeros: int, is_compressed: bool
) -> None:
    data = NOISE[:-zeros] + bytes(zeros)
    shelf = Shelf(tmp_path, data)
    stored = shelf.file.read_bytes()
    assert (stored != data) is is_compressed
    assert shelf.chunks.bytes_used() == len(stored)
    if is_compressed:
        assert chunk_files.zstd.decompress(stored) == data, "the program zstd can unpack it"


@pytest.mark.parametrize("seed", range(10))
def test_the_sample_finds_compressible_data_anywhere_in_a_chunk(seed: int) -> None:
    rng = random.Random(seed)
    noise = rng.randbytes(12 * BLOCK_BYTES)
    start = rng.randrange(len(noise))
    in_one_place = noise[:start] + bytes(4 * BLOCK_BYTES) + noise[start:]
    start = rng.randrange(BLOCK_BYTES * 3 // 4)
    in_each_block = b"".join(
        rng.randbytes(start) + bytes(BLOCK_BYTES // 4) + rng.randbytes(BLOCK_BYTES * 3 // 4 - start)
        for _ in range(16)
    )
    for data in (in_one_place, in_each_block):
        assert chunk_files.compress(digest_of(data), data) is not None


def test_only_a_sample_of_random_data_is_compressed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chunk_files.zstd, "compress", Mock(wraps=chunk_files.zstd.compress))
    monkeypatch.setattr(chunk_files, "_split_blocks", split_blocks := Mock())
    assert chunk_files.compress(digest_of(NOISE), NOISE) is None
    assert len(chunk_files.zstd.compress.call_args.args[0]) < SIZE // 10
    split_blocks.assert_not_called()


@pytest.mark.usefixtures("has_attributes")
def test_a_range_of_a_large_chunk_reads_less_than_a_block(tmp_path: Path) -> None:
    """Its checksums do not fit into the inode, which costs the read of another 4 KiB."""
    data = random.Random(1).randbytes(64 * BLOCK_BYTES)
    shelf = Shelf(tmp_path, data)
    sizes = []

    def pread(fd: int, size: int, offset: int) -> bytes:
        sizes.append(size)
        return os.pread(fd, size, offset)

    with shelf.file.open("rb") as file:
        for start in (0, 17 * BLOCK_BYTES, len(data) - 4096):
            found = chunk_files.read_range(file.fileno(), shelf.digest, start, start + 4096, pread)
            assert found == data[start : start + 4096]
    assert max(sizes) + 4096 <= BLOCK_BYTES


@pytest.mark.usefixtures("has_attributes")
@pytest.mark.parametrize("start", [BLOCK_BYTES, 63 * BLOCK_BYTES])
def test_the_checksums_that_an_earlier_release_gives_a_large_chunk_are_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, start: int
) -> None:
    data = random.Random(1).randbytes(64 * BLOCK_BYTES)
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(chunk_files, "SMALL_BLOCK_BYTES", BLOCK_BYTES)
        shelf = Shelf(tmp_path, data)
    assert shelf.read(start, start + 9) == data[start : start + 9]
    assert len(os.getxattr(shelf.file, CHECKSUMS_ATTRIBUTE)) == 4 * 128


def test_a_compressed_chunk_stays_readable_and_in_place_without_the_setting(tmp_path: Path) -> None:
    shelf = Shelf(tmp_path, TEXT)
    inode, later = shelf.file.stat().st_ino, FileChunks(tmp_path, run_inline)
    now(later.write(shelf.digest, TEXT))
    assert shelf.file.stat().st_ino == inode
    assert now(later.read(shelf.digest)) == TEXT


def test_a_client_may_store_the_file_of_a_compressed_chunk(tmp_path: Path) -> None:
    """That happens if one cluster holds a backup of the disk of another."""
    stored = Shelf(tmp_path, TEXT).file.read_bytes()
    shelf = Shelf(tmp_path, stored)
    assert shelf.read() == stored
    assert shelf.read(3, 50) == stored[3:50]


def test_compression_waits_until_older_releases_are_barred(tmp_path: Path) -> None:
    chunks, raised = FileChunks(tmp_path, run_inline), Deferred[None]()
    chunks.before_compressing = lambda: fail(StorageFull())
    now(chunks.write(digest_of(NOISE), NOISE))
    assert isinstance(failing(lambda: chunks.write(digest_of(TEXT), TEXT)), StorageFull)
    chunks.before_compressing = lambda: raised
    written = chunks.write(digest_of(TEXT), TEXT)
    assert not chunks.has(digest_of(TEXT))
    raised.callback(None)
    now(written)
    assert now(chunks.read(digest_of(TEXT))) == TEXT


@both_forms
@pytest.mark.usefixtures("has_attributes")
def test_a_chunk_that_was_open_a_moment_ago_is_read_without_a_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, data: bytes
) -> None:
    shelf, clock, threaded = Shelf(tmp_path, data), Clock(), []
    is_in_memory = True

    def run[T](call: Callable[[], T], /) -> Deferred[T]:
        threaded.append(call)
        return run_inline(call)

    def read_nowait(handle: int, room: bytearray, at: int) -> int:
        if not is_in_memory:
            raise BlockingIOError
        return os.preadv(handle, [room], at)

    def takes_a_thread(stop: int = 20) -> bool:
        threaded.clear()
        assert shelf.read(10, stop) == data[10:stop]
        return bool(threaded)

    monkeypatch.setattr(warm_chunks, "read_nowait", read_nowait)
    shelf.chunks = FileChunks(tmp_path, run, warm=warm_chunks.WarmChunkReader(clock.seconds))
    assert [takes_a_thread(), takes_a_thread(), takes_a_thread(SIZE)] == [True, False, True]
    clock.advance(warm_chunks.WARM_S)
    assert [takes_a_thread(), takes_a_thread()] == [True, False]
    is_in_memory = False
    assert takes_a_thread()
    is_in_memory = True
    shelf.flip(200)
    with pytest.raises(Corrupt):
        takes_a_thread()
    with pytest.raises(Corrupt):
        takes_a_thread()
