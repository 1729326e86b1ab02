"""`LmdbPageAccessor` finds pages in LMDB's file, and lets the system read them while the node
works."""

import errno
import mmap
import os
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import lmdb
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.kernel.storage.disk import lmdb_pages
from dynamo.kernel.storage.disk.engine import Job, TouchedPages, Transaction
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.disk.lmdb_pages import (
    CAN_READ_NOWAIT,
    PAGE_BYTES,
    PAGE_HEADER_BYTES,
    LmdbPageAccessor,
    read_nowait,
)
from dynamo.kernel.storage.disk.loaded_values import PAGES_MAX, ValueAddressCache
from tests.support.examples import examples

IS_LEAF = 2
"""The flag of a page that has rows, in byte 10 of the page."""

LOOKS_MAX = 1_000_000
"""The disk has read a page long before the system was asked for it so often."""


class WatchedPages(LmdbPageAccessor):
    """Notes which pages are touched."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self.touched: list[int] = []

    def touch(self, number: int, size: int = 1) -> bool:
        self.touched.append(number)
        return super().touch(number, size)


class Store:
    """A file of LMDB with one table."""

    def __init__(self, folder: str | Path) -> None:
        self.env = lmdb.open(str(folder), map_size=1 << 28, max_dbs=1, sync=False)
        self.table = self.env.open_db(b"table")
        self.path = Path(folder) / "data.mdb"
        self.pages = WatchedPages(str(self.path))

    def put(self, rows: dict[bytes, bytes]) -> None:
        with self.env.begin(write=True) as txn:
            for key, value in rows.items():
                txn.put(key, value, db=self.table)

    def delete(self, keys: list[bytes]) -> None:
        with self.env.begin(write=True) as txn:
            for key in keys:
                txn.delete(key, db=self.table)

    def stat(self) -> dict[str, int]:
        with self.env.begin() as txn:
            found: Any = txn.stat(self.table)
            return dict(found)

    def tree(self, txn: lmdb.Transaction) -> bytes:
        """Return what LMDB stores of the table."""
        tree = txn.get(b"table")
        assert tree is not None
        return bytes(tree)

    def touch_all(self, rng: Random, count_max: int) -> list[int]:
        """Touch all leaves, up to `count_max` in one call. Return their numbers.

        Linux moves a page to its list of active pages when it was used twice.
        """
        self.pages.touched.clear()
        start, pages = b"", 0
        with self.env.begin() as txn:
            while True:
                count = rng.randint(1, count_max)
                found = self.pages.touch_leaves(self.tree(txn), start, count)
                assert 1 <= found.pages <= count
                pages += found.pages
                if not found.stop:
                    counts = Counter(self.pages.touched)
                    assert pages == len(counts)
                    assert set(counts.values()) == {2}
                    return list(counts)
                assert found.stop > start
                start = found.stop

    def find_long(self, key: bytes) -> tuple[int, int]:
        with self.env.begin() as txn:
            return self.pages.find_overflow(self.tree(txn), key)

    def close(self) -> None:
        self.pages.close()
        self.env.close()


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    made = Store(tmp_path)
    yield made
    made.close()


def random_rows(rng: Random, count: int, key_max: int) -> dict[bytes, bytes]:
    """Return rows with values of all kinds: short, nearly too long for a leaf, and long."""
    sizes = (0, 1, 100, rng.randint(1500, 2100), rng.randint(2020, 2040), rng.randint(2100, 30_000))
    return {
        rng.randbytes(rng.randint(1, key_max)): rng.randbytes(rng.choice(sizes))
        for _ in range(count)
    }


def check_leaves(store: Store, rng: Random) -> None:
    for count_max in (1, 3, 1000):
        touched = store.touch_all(rng, count_max)
        assert len(touched) == store.stat()["leaf_pages"]
    data = store.path.read_bytes()
    assert all(data[number * PAGE_BYTES + 10] & IS_LEAF for number in touched)


def check_values(store: Store, rows: dict[bytes, bytes]) -> None:
    """Check that each long value is found, and nothing else.

    LMDB tells how many pages all long values have together.
    """
    data, pages = store.path.read_bytes(), 0
    for key, value in rows.items():
        number, size = store.find_long(key)
        if number:
            start = number * PAGE_BYTES + PAGE_HEADER_BYTES
            assert data[start : start + size] == value
            pages += -(-(PAGE_HEADER_BYTES + size) // PAGE_BYTES)
        assert key + b"\0" in rows or store.find_long(key + b"\0") == (0, 0)
        assert key[:-1] in rows or store.find_long(key[:-1]) == (0, 0)
    assert pages == store.stat()["overflow_pages"]


@settings(max_examples=examples(60), deadline=None)
@given(
    seed=st.integers(0, 1 << 32),
    count=st.integers(1, 600),
    key_max=st.sampled_from([4, 30, 511]),
    kept=st.sampled_from([1.0, 0.5, 0.02]),
)
def test_each_leaf_is_touched_once_and_each_long_value_found(
    seed: int, count: int, key_max: int, kept: float
) -> None:
    """This also holds after many rows were deleted, which joins pages."""
    rng = Random(seed)
    with tempfile.TemporaryDirectory() as folder:
        store, rows = Store(folder), random_rows(rng, count, key_max)
        store.put(rows)
        deleted = [key for key in list(rows)[1:] if rng.random() > kept]
        store.delete(deleted)
        for key in deleted:
            del rows[key]
        check_leaves(store, rng)
        check_values(store, rows)
        store.close()


@pytest.mark.parametrize(("rows", "depth"), [(1, 1), (30, 2), (100, 3), (1000, 4)])
def test_trees_of_each_depth_are_read(store: Store, rows: int, depth: int) -> None:
    """Long keys make a tree deep, because few of them share a page."""
    made = {b"%0400d" % number: b"v" * 3000 * (number % 2) for number in range(rows)}
    store.put(made)
    assert store.stat()["depth"] == depth
    check_leaves(store, Random(1))
    check_values(store, made)


def test_pages_are_found_after_the_file_has_grown(store: Store) -> None:
    rows: dict[bytes, bytes] = {}
    for letter in b"abc":
        more = {b"%c%d" % (letter, number): b"v" * 5000 for number in range(500)}
        store.put(more)
        rows |= more
        check_leaves(store, Random(letter))
        check_values(store, rows)


def test_a_page_that_is_missing_is_reported_and_read_by_the_system(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.put({b"%04d" % number: b"v" * 1000 for number in range(100)})
    missing = set(store.touch_all(Random(1), 1000)[::5])

    def read(file: int, room: Any, offset: int) -> int:
        if offset // PAGE_BYTES in missing:
            missing.remove(offset // PAGE_BYTES)  # The system reads it now.
            raise BlockingIOError
        return 1

    monkeypatch.setattr(lmdb_pages, "read_nowait", read)
    pages, lacked = store.stat()["leaf_pages"], len(missing)
    with store.env.begin() as txn:
        tree = store.tree(txn)
        assert store.pages.touch_leaves(tree, b"", 1000) == (b"", pages, lacked)
        assert store.pages.touch_leaves(tree, b"", 1000) == (b"", pages, 0)


@pytest.mark.parametrize("code", [0, errno.EOPNOTSUPP, errno.ENOSYS, errno.EPERM])
def test_without_reads_in_the_background_everything_counts_as_being_in_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    """The system may lack them, which is code 0 here, or the file system, or a container."""
    calls = []

    def refuse(*_: object) -> int:
        calls.append(code)
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(lmdb_pages, "read_nowait", refuse)
    if not code:
        monkeypatch.setattr(lmdb_pages, "CAN_READ_NOWAIT", False)
    engine = LmdbEngine(tmp_path)
    engine.commit([put(b"%d" % number, b"v" * 9000) for number in range(100)])
    for _ in range(2):
        assert engine.prefetch_value("bodies", b"7") == 0
        assert engine.poll_prefetch(5)
        assert engine.touch_index("bodies", b"", 10) == TouchedPages(b"", 0, 0)
    assert len(calls) == bool(code)
    engine.close()


def put(key: bytes, value: bytes) -> Job:
    return lambda txn: txn.put("bodies", key, value)


def test_a_commit_in_progress_changes_nothing(tmp_path: Path) -> None:
    """Its pages are not part of the table yet."""
    engine = LmdbEngine(tmp_path)
    engine.commit([put(b"%04d" % number, b"v" * 1000) for number in range(100)])
    before = engine.touch_index("bodies", b"", 1000)
    assert before.pages == engine.count_pages("bodies")

    def write(txn: Transaction) -> None:
        for number in range(1000):
            txn.put("bodies", b"%04d" % number, b"w" * 3000)
        assert engine.touch_index("bodies", b"", 1000)[:2] == before[:2]
        assert engine.prefetch_value("bodies", b"0500") == 0

    assert engine.commit([write]) == [None]
    assert engine.touch_index("bodies", b"", 1000).pages == engine.count_pages("bodies")
    engine.close()


def test_all_leaves_are_touched_although_commits_divide_them(tmp_path: Path) -> None:
    engine = LmdbEngine(tmp_path)
    engine.commit([put(b"%04d" % number, b"v" * 1000) for number in range(0, 1000, 2)])
    least, start, touched = engine.count_pages("bodies"), b"", 0
    for number in range(1, 1000, 2):
        found = engine.touch_index("bodies", start, 3)
        start, touched = found.stop, touched + found.pages
        if not start:
            break
        engine.commit([put(b"%04d" % number, b"v" * 1000)])
    assert not start
    assert least <= touched <= engine.count_pages("bodies")
    engine.close()


def forget(path: Path) -> None:
    """Let the system forget all pages of a file. Skip the test if it cannot."""
    with path.open("rb") as file:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as pages:
            if is_in_memory(pages, 0, PAGES_MAX):
                pytest.skip("The files of this folder always stay in memory.")
        try:
            read_nowait(file.fileno(), bytearray(1), 0)
        except BlockingIOError:
            return
        except OSError as error:
            pytest.skip(f"This file system cannot read in the background: {error}")


def is_in_memory(pages: mmap.mmap, number: int, count: int) -> bool:
    """Return True if the system has `count` pages of a file in memory, from `number` on."""
    loaded, size = ValueAddressCache(), count * PAGE_BYTES
    with memoryview(pages) as view, view[number * PAGE_BYTES :][:size] as part:
        loaded.add(b"", part)
        return loaded.has(b"", size)


@pytest.mark.skipif(not CAN_READ_NOWAIT, reason="Only Linux reads in the background.")
@pytest.mark.parametrize("has_flag", [True, False])
@pytest.mark.parametrize("count", [1, 5])
def test_the_system_reads_all_pages_of_a_value_in_the_background(
    tmp_path: Path, count: int, has_flag: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It does so also if the first page is in memory already, and in a Python without the flag."""

    def not_yet(*arguments):
        """Ask the system, and act as if the disk were slow. Some disks answer within the call."""
        read_nowait(*arguments)
        raise BlockingIOError

    if not has_flag:
        monkeypatch.delattr(os, "RWF_NOWAIT", raising=False)
    path, size = tmp_path / "data.mdb", count * PAGE_BYTES - PAGE_HEADER_BYTES
    engine = LmdbEngine(tmp_path)
    engine.commit([put(b"%04d" % number, b"v" * size) for number in range(1000)])
    engine.close()
    forget(path)
    engine = LmdbEngine(tmp_path)
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as pages:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        for key in range(500, 600):
            with engine.read_transaction() as (data, txn):
                first, _ = data.pages.find_overflow(
                    engine.read_tree_header(txn, "bodies"), b"%04d" % key
                )
            assert not is_in_memory(pages, first, count)
            if count > 1:
                os.pread(file.fileno(), 1, first * PAGE_BYTES)
            with monkeypatch.context() as patch:
                patch.setattr(lmdb_pages, "read_nowait", not_yet)
                last = engine.prefetch_value("bodies", b"%04d" % key)
            assert last == first + count - 1
            looks = 0
            while not is_in_memory(pages, first, count):
                looks += 1
                assert looks < LOOKS_MAX
            assert engine.poll_prefetch(last)
            assert engine.prefetch_value("bodies", b"%04d" % key) == 0
    engine.close()
