"""The ordered store on disk, with one LMDB database for each table.

What the store guarantees:

- When a commit returns, its data is on disk. LMDB syncs the data first, and then the page that
  makes it current. So after a crash or a power cut the store shows the state before or after a
  commit.
- If the disk is full, a commit has the outcome `StorageFull` and changes nothing. Reads go on, and
  writes work again when there is room.
- If the disk fails in a commit, the next commit is tried as if nothing had happened.
- Only one process at a time can open the directory.

What the caller has to do:

- Find out first if the file is damaged (`dynamo.kernel.storage.salvage.inspection`). LMDB trusts
  it.
- Open the store after the last fork of the process, because LMDB does not survive one.
- Start a commit only when the last one has returned.
- Drop a view before control returns to the reactor. LMDB cannot reuse freed pages while it is open.

LMDB's design is in Chu, "MDB: a memory-mapped database and backend for OpenLDAP" (2011).
"""

from __future__ import annotations

import errno
import mmap
import os
import threading
import weakref
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import lmdb

from dynamo.errors import Corrupt, StorageFault, StorageFull
from dynamo.kernel.storage.disk.engine import TABLES, Job, PageRun, TouchedPages
from dynamo.kernel.storage.disk.files import (
    DirectoryLock,
    bytes_free,
    is_full,
    remedy,
)
from dynamo.kernel.storage.disk.lmdb_opening import DATA_FILE, fitting_map_bytes, open_environment
from dynamo.kernel.storage.disk.lmdb_pages import PAGE_HEAD, LmdbPages
from dynamo.kernel.storage.disk.lmdb_transaction import (
    DAMAGE,
    InPlaceView,
    LmdbTransaction,
    LmdbView,
)
from dynamo.kernel.storage.disk.loaded_values import LoadedValues, give_back, page_of
from dynamo.kernel.storage.disk.path_checks import Landmark
from dynamo.kernel.storage.disk.reserve import HeldRoom
from dynamo.kernel.storage.disk.sync_latency import SyncTimes
from dynamo.kernel.storage.disk.transaction import commit_jobs, is_freeing
from dynamo.runtime.atomic_file import sync_directory

VIEW_COMMITS_MAX = 4096
"""A view that is still open after so many commits was forgotten by its holder, and is closed."""

AMPLE_BYTES = 1 << 30
"""With so much free space, the free pages inside the file need not be counted before a commit."""

ROW_HEAD = 10
"""Bytes that LMDB adds to each row."""

VIEWS_WATCHED_MAX = 1024
"""The number of views after which forgotten ones are looked for."""


class AddressesUsedUp(StorageFull):
    """A store that cannot grow, because the process cannot map more of it into memory."""


class LmdbEngine:
    """An `Engine` on LMDB.

    The store can grow to `map_bytes`, which is address space and takes no room on the disk. The
    default fits the machine. Commits that make the store grow leave `reserve_bytes` free, so that
    deletes work on a full disk. The store holds `held_bytes` more, in case another program fills
    the disk. `on_damage` is called in any thread, with the reason, if the file turns out damaged.
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        map_bytes: int = 0,
        reserve_bytes: int = 64 << 20,
        held_bytes: int = 0,
        on_damage: Callable[[str], object] = lambda why: None,
    ) -> None:
        self._path = os.fspath(path)
        self._reserve_bytes = reserve_bytes
        self._on_damage = on_damage
        self.syncs = SyncTimes()
        os.makedirs(self._path, exist_ok=True)
        self._lock = DirectoryLock(self._path)
        file = os.path.join(self._path, DATA_FILE)
        self._reserve = HeldRoom(file, held_bytes, reserve_bytes)
        try:
            self._map_bytes = map_bytes or fitting_map_bytes(self._path)
            self._open()
            sync_directory(self._path)
            sync_directory(os.path.dirname(os.path.abspath(self._path)))
            self._file = Landmark(file)
            self._pages = LmdbPages(file)
        except (lmdb.Error, OSError) as error:
            self._lock.close()
            raise _open_fault(self._path, error) from error
        self._loaded = LoadedValues()
        # A file from another kind of machine can have pages of another size.
        self._page_bytes: int = self._env.stat()["psize"]
        self._has_usual_pages = self._page_bytes == mmap.PAGESIZE
        self._commits = 0
        self._number: int = self._env.info()["last_txnid"]
        self.last_commit = self._number
        """The number of the last commit that is certainly on the disk."""
        self._longest = 0
        """The greatest size that the file was seen to have."""
        self._views: list[weakref.ref[LmdbView]] = []
        self._closed = self._is_shut = False
        self._used = self._file_bytes()
        self._reserve.fill(self._used)

    def view(self) -> LmdbView:
        return self._watched(self.snapshot())

    def view_in_place(self) -> LmdbView:
        try:
            txn = self._env.begin(buffers=True)
        except lmdb.Error as error:
            raise self._read_fault(error) from error
        return self._watched(InPlaceView(txn, self._dbs, self._commits, self._read_fault))

    def _watched(self, view: LmdbView) -> LmdbView:
        self._views.append(weakref.ref(view))
        if len(self._views) > VIEWS_WATCHED_MAX:
            self._close_forgotten_views()
        return view

    def snapshot(self) -> LmdbView:
        try:
            return LmdbView(self._env.begin(), self._dbs, self._commits, self._read_fault)
        except lmdb.Error as error:
            raise self._read_fault(error) from error

    def load(self, table: str, key: bytes) -> None:
        cursor = self._cursor_at(table, key)
        if cursor is not None and cursor.key() == key:
            self._loaded.add(key, cursor.value())

    def touch_index(self, table: str, start: bytes, count: int) -> TouchedPages:
        txn, tree = self._tree(table)
        if tree is None:
            return TouchedPages(b"", 0, 0)
        touched = self._pages.touch_leaves(tree, start, count)
        txn.abort()
        return touched

    def begin_read(self, table: str, key: bytes) -> int:
        txn, tree = self._tree(table)
        if tree is None:
            return 0
        number = self._pages.begin_read(tree, key)
        txn.abort()
        return number

    def has_read(self, number: int) -> bool:
        return self._pages.touch(number)

    def give_back(self, table: str, key: bytes) -> None:
        cursor = self._cursor_at(table, key)
        if cursor is not None and cursor.key() == key:
            give_back(cursor.value())

    def has_loaded(self, table: str, key: bytes, size: int) -> bool:
        return self._loaded.has(key, size)

    def pages(self, table: str) -> int:
        """Return how many pages the rows of a table take, without the pages of long values."""
        try:
            with self._env.begin() as txn:
                leaves: int = txn.stat(self._dbs[table])["leaf_pages"]
                return leaves
        except lmdb.Error as error:
            raise self._read_fault(error) from error

    def next_pages(self, table: str, start: bytes, count: int) -> PageRun:
        cursor = self._cursor_at(table, start)
        if cursor is None:
            return PageRun(b"", 1.0)
        pages, used, last, stop = 0, 0, 0, b""
        room = self._page_bytes - PAGE_HEAD
        # A longer row has only its key and a page number in the pages of its table.
        longest = room // 2 - 4
        try:
            for key, value in cursor.iternext():
                page = page_of(key)
                if page != last:
                    if pages == count:
                        stop = bytes(key)
                        break
                    pages, last = pages + 1, page
                size = ROW_HEAD + len(key) + len(value)
                used += size if size <= longest else ROW_HEAD + len(key) + 8
        except lmdb.Error as error:
            raise self._read_fault(error) from error
        return PageRun(stop, used / (pages * room))

    def commit(self, jobs: Sequence[Job]) -> list[Any]:
        if self._closed:
            raise StorageFault("The store is closed.")
        return commit_jobs(jobs, self._attempt)

    def number(self) -> int:
        """Return LMDB's number of the last transaction that changed something."""
        return self._number

    def bytes_used(self) -> int:
        return self._used

    def check(self) -> None:
        """Raise `StorageFault` if the next start would not find the store, or not all of it."""
        longest = self._longest
        self._longest = size = self._file.check().st_size
        if size < longest:
            self._longest = longest
            raise self._damage(f"it has shrunk from {longest} to {size} bytes")

    def maintain(self) -> None:
        """Open the store again after a fault, and hold the reserve. Call this between commits.

        Raises `StorageFull` if the store has used up its addresses.
        """
        if self._closed:
            return
        try:
            self._open_again()
            self._reserve.fill(self._file_bytes())
            with self._env.begin() as txn:
                if self._is_map_full() and self._room(txn) < 1 << 20:
                    raise self._full()
        except (lmdb.Error, OSError) as error:
            raise self._write_fault(error) from error

    def close(self) -> None:
        """Close the store and all its views, and unlock the directory."""
        if not self._closed:
            self._closed = True
            self._env.close()
            self._pages.close()
            self._lock.close()

    def _open(self) -> None:
        """Open LMDB and its tables. To make a table takes room, which may come from the reserve."""
        while True:
            env = None
            try:
                env = open_environment(self._path, self._map_bytes)
                with env.begin(write=True) as txn:
                    self._dbs = {table: env.open_db(table.encode(), txn) for table in TABLES}
                self._env = env
                return
            except (lmdb.Error, OSError) as error:
                if env is not None:
                    env.close()
                if not (is_full(_code(error)) and self._reserve.release()):
                    raise

    def _open_again(self) -> None:
        """Open LMDB again if it has shut itself, as it does if it cannot write a commit's head."""
        if not self._is_shut:
            return
        self._env.close()
        self._file.check()
        self._open()
        if self._env.info()["last_txnid"] != self.last_commit:
            self._env.close()
            # What the node has in memory is not what the store has.
            raise self._damage("a commit that has failed is in it all the same")
        self._is_shut = False

    def _cursor_at(self, table: str, key: bytes) -> Any:
        """Return a cursor at the first row from `key` on, or None. It shows LMDB's own memory."""
        try:
            cursor = self._env.begin(buffers=True).cursor(self._dbs[table])
            return cursor if cursor.set_range(key) and self._has_usual_pages else None
        except lmdb.Error as error:
            raise self._read_fault(error) from error

    def _tree(self, table: str) -> tuple[Any, bytes | None]:
        """Return an open transaction, and what `LmdbPages` needs to know of a table.

        The second part is None if the table is empty or the file has pages of an unusual size.
        """
        try:
            txn = self._env.begin()
            tree: bytes | None = txn.get(table.encode())
        except lmdb.Error as error:
            raise self._read_fault(error) from error
        is_usable = self._has_usual_pages and tree is not None and any(tree[8:32])
        return txn, tree if is_usable else None

    def _attempt(self, jobs: Sequence[Job]) -> list[Any]:
        """Commit the jobs. If all of them free space, they may use the reserve."""
        growing = not all(map(is_freeing, jobs))
        while True:
            try:
                return self._write(jobs, growing)
            except StorageFull:
                if growing or self._is_shut or self._is_map_full() or not self._reserve.release():
                    raise

    def _write(self, jobs: Sequence[Job], growing: bool) -> list[Any]:
        txn: Any = None
        try:
            self.check()
            self._open_again()
            txn = self._env.begin(write=True)
            room = self._room(txn) if growing else 0
            if room < 0:
                raise self._full()
            transaction = LmdbTransaction(txn, self._dbs, self._read_fault)
            outcomes = [transaction.run(job) for job in jobs]
            if transaction.changed:
                if growing and room < _growth(transaction, self._page_bytes):
                    raise self._full()
                # Set the number before a view can show the commit. If the commit fails, the number
                # is too high, which does no harm.
                self._number = txn.id()
                ending, txn = txn, None  # A commit that fails has ended the transaction too.
                self.syncs.measure(ending.commit)
                self._commits += 1
                self.last_commit, self._used = self._number, self._file_bytes()
            return outcomes
        except (lmdb.Error, OSError) as error:
            failure = error
        finally:
            if txn is not None:
                txn.abort()
        self._recover()
        raise self._write_fault(failure) from failure

    def _recover(self) -> None:
        """Make the store usable again after a failed commit, or leave that to the next one."""
        try:
            self._env.begin(write=True).abort()
        except lmdb.Error:
            self._is_shut = True
            with suppress(lmdb.Error, OSError, StorageFault):
                self._open_again()

    def _room(self, txn: Any) -> int:
        """Return how many bytes may be added so that the reserve stays free for deletes.

        The reserve may be outside the store's file, or in free pages inside it. Deletes only make
        room inside, because the file never shrinks. Counting free pages needs the statistics of
        every table, so this is done only if the disk is nearly full.
        """
        used = self._file_bytes()
        self._reserve.follow(used)
        free = min(bytes_free(self._path), self._map_bytes - used) - self._reserve_bytes
        if free >= AMPLE_BYTES:
            return free
        return max(free, self._spare_bytes(txn) - self._reserve_bytes)

    def _is_map_full(self) -> bool:
        """Return True if the addresses of the process limit the store, and the disk does not."""
        left = self._map_bytes - self._longest
        return left < self._reserve_bytes + (8 << 20) and left < bytes_free(self._path)

    def _full(self) -> StorageFull:
        if not self._is_map_full():
            return StorageFull()
        return AddressesUsedUp(
            f"The store has reached {self._map_bytes >> 20} MiB, the most that fits into the "
            "addresses of this process."
        )

    def _spare_bytes(self, txn: Any) -> int:
        """Return the size of the free pages inside the file."""
        stats = [txn.stat(db) for db in self._dbs.values()]
        held: int = sum(s["branch_pages"] + s["leaf_pages"] + s["overflow_pages"] for s in stats)
        return self._file_bytes() - held * self._page_bytes

    def _file_bytes(self) -> int:
        """Return how many bytes of the map the store has used so far."""
        reached: int = self._env.info()["last_pgno"] + 1
        return reached * self._page_bytes

    def _write_fault(self, error: Exception) -> StorageFault:
        """Return the fault that describes a failed commit.

        If a full disk cuts a write short, LMDB reports EIO. So this also looks at the free space.
        """
        code = _code(error)
        if isinstance(error, DAMAGE):
            return self._damage(str(error))
        with suppress(OSError):
            is_cut_short = isinstance(error, lmdb.Error) and code == errno.EIO
            is_cut_short = is_cut_short and bytes_free(self._path) < max(
                self._reserve_bytes, 1 << 20
            )
            if isinstance(error, lmdb.MapFullError) or is_full(code) or is_cut_short:
                return self._full()
        return StorageFault(f"The store cannot be written: {error}.")

    def _read_fault(self, error: lmdb.Error) -> StorageFault:
        """Return the fault that describes a failed read."""
        if isinstance(error, DAMAGE):
            return self._damage(str(error))
        return StorageFault(f"The store cannot be read: {error}.")

    def _damage(self, why: str) -> Corrupt:
        """Report that the file is damaged, and return the fault for the caller."""
        self._on_damage(why)
        return Corrupt(f"{self._file.path} is damaged: {why}")

    def _close_forgotten_views(self) -> None:
        """Close old views that this thread opened, and forget dropped ones."""
        kept = []
        for watched in self._views:
            view = watched()
            if view is None:
                continue
            if (
                self._commits - view.born > VIEW_COMMITS_MAX
                and view.thread == threading.get_ident()
            ):
                view.close()
            else:
                kept.append(watched)
        self._views = kept


def _growth(transaction: LmdbTransaction, page_bytes: int) -> int:
    """Return a high estimate of what a commit adds: the bytes put, and two pages for each put."""
    return transaction.put_bytes + 2 * page_bytes * (transaction.puts + 8)


def _open_fault(path: str, error: Exception) -> StorageFault:
    code = _code(error)
    if is_full(code):
        return StorageFull(f"There is no room to open the store in {path}. Make room on its disk.")
    if isinstance(error, DAMAGE):
        return Corrupt(f"The store in {path} is corrupt: {error}.")
    advice = remedy(code).capitalize()
    if isinstance(error, lmdb.VersionMismatchError):
        advice = "It was written by a later release or on another kind of machine, use that one"
    elif code == errno.ENOMEM:
        advice = "It does not fit into the addresses of this process. Raise `ulimit -v`"
    why = error.strerror if isinstance(error, OSError) else error
    return StorageFault(f"The store in {path} cannot be opened ({why}). {advice}.")


def _code(error: Exception) -> int | None:
    """Return the `errno` of an exception of LMDB or the system."""
    return error.errno if isinstance(error, OSError) else getattr(error, "code", None)
