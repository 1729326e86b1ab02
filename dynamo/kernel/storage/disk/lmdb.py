"""The LMDB implementation of `Engine`, with one named database per table.

Guarantees:

- Commits are atomic and durable: LMDB syncs the data pages, and then the meta page.
- On a full disk, a commit fails with `StorageFull` and changes nothing. Reads continue.
- An I/O error fails only the current commit.
- Only one process can open the directory.

The caller must:

- Check the file first (`dynamo.kernel.storage.salvage.inspection`), because LMDB trusts it.
- Open the store after the last fork, and never overlap commits.
- Drop views before returning to the reactor, because they prevent the reuse of freed pages.

See Chu, "MDB: a memory-mapped database and backend for OpenLDAP" (2011).
"""

import errno
import mmap
import os
import threading
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import lmdb

from dynamo.common.atomic_file import sync_directory
from dynamo.errors import Corrupt, StorageFault, StorageFull
from dynamo.kernel.storage.disk.changed_rows import ChangedKeys, RowBeforeImages
from dynamo.kernel.storage.disk.engine import Job, LeafPageRun, StoreUsage, TouchedPages, View
from dynamo.kernel.storage.disk.files import (
    DirectoryLock,
    MetadataDiskFull,
    WriteFault,
    bytes_free,
    is_disk_full,
    read_file_size_limit,
    suggest_remedy,
)
from dynamo.kernel.storage.disk.lmdb_copy import LmdbCopy
from dynamo.kernel.storage.disk.lmdb_device import UncachedDeviceView
from dynamo.kernel.storage.disk.lmdb_locations import FileLocations
from dynamo.kernel.storage.disk.lmdb_opening import DATA_FILE, OpenFile, choose_map_bytes, open_file
from dynamo.kernel.storage.disk.lmdb_pages import PAGE_HEADER_BYTES
from dynamo.kernel.storage.disk.lmdb_transaction import (
    DAMAGE_ERRORS,
    LmdbTransaction,
    LmdbView,
    ZeroCopyView,
)
from dynamo.kernel.storage.disk.lmdb_usage import PackedSizeEstimator, measure_used_bytes
from dynamo.kernel.storage.disk.loaded_values import evict_value, page_of
from dynamo.kernel.storage.disk.path_checks import PathReplacementDetector
from dynamo.kernel.storage.disk.reserve import SpaceReserve
from dynamo.kernel.storage.disk.sync_latency import SyncLatencyTracker
from dynamo.kernel.storage.disk.transaction import commit_jobs, is_freeing_job

VIEW_COMMITS_MAX = 4096
"""A view that stays open for this many commits is considered leaked, and is closed."""

AMPLE_BYTES = 1 << 30
"""Above this much free disk space, commits skip counting the file's free pages."""

ROW_HEADER_BYTES = 10
"""LMDB's overhead per row, in bytes."""

TRACKED_VIEWS_MAX = 1024
"""The number of tracked views that triggers a search for leaked ones."""


class ProcessLimitReached(StorageFull):
    """A limit of the process, rather than the disk, keeps the store from growing."""


class AddressSpaceExhausted(ProcessLimitReached):
    """The store cannot grow because the process has run out of virtual address space."""


class LmdbEngine:
    """An `Engine` on LMDB.

    `map_bytes` is the map size, which is chosen automatically by default. Growing commits leave
    `reserve_bytes` free for deletes, and `preallocated_bytes` are preallocated in case another
    program fills the disk. `on_damage(reason)` is called from any thread if the file is corrupt.
    """

    has_own_disk = False
    """True if the chunks are on another file system."""

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        map_bytes: int = 0,
        reserve_bytes: int = 64 << 20,
        preallocated_bytes: int = 0,
        on_damage: Callable[[str], object] = lambda reason: None,
    ) -> None:
        self._path = os.fspath(path)
        self.reserve_bytes = reserve_bytes
        self.preallocated_bytes = preallocated_bytes
        self._on_damage = on_damage
        self.sync_times = SyncLatencyTracker()
        os.makedirs(self._path, exist_ok=True)
        self._lock = DirectoryLock(self._path)
        data_file = os.path.join(self._path, DATA_FILE)
        self._reserve = SpaceReserve(data_file, preallocated_bytes, reserve_bytes)
        self._locations = FileLocations(self._path)
        self.copy_dir = self._locations.copy_dir
        try:
            self._locations.remove_unfinished_copy()
            self._map_bytes = map_bytes or choose_map_bytes(self._path)
            self._data = self._open()
            sync_directory(self._path)
            sync_directory(os.path.dirname(os.path.abspath(self._path)))
            self._file = PathReplacementDetector(data_file)
        except (lmdb.Error, OSError) as error:
            self._lock.close()
            raise _translate_open_error(self._path, error) from error
        # A file from another architecture may have a different page size.
        self._page_bytes: int = self._data.env.stat()["psize"]
        self._has_native_pages = self._page_bytes == mmap.PAGESIZE
        self._commit_number: int = self._data.env.info()["last_txnid"]
        self.last_commit = self._commit_number
        """The number of the last commit that is known to be durable."""
        self._max_file_bytes = 0
        """The largest file size observed, used to detect truncation."""
        self._views: list[weakref.ref[LmdbView]] = []
        self._changes: RowBeforeImages | None = None
        self._copy: LmdbCopy | None = None
        self._home_stat = self._data.pages.stat()
        """The file before the last compaction, whose permissions a round trip must keep."""
        self._rename_lock = threading.Lock()
        self._estimator = PackedSizeEstimator()
        self._closed = self._needs_reopen = self._needs_rename_sync = False
        self.is_reserve_low = False
        self._used_bytes = self._file_bytes()
        self._reserve.replenish(self._used_bytes)

    @property
    def spare_file(self) -> str:
        return self._locations.spare_file

    @property
    def has_spare_copies(self) -> bool:
        return bool(self._locations.spare_copies.folders)

    def view(self) -> LmdbView:
        return self._track_view(self._open_view(self._data, LmdbView))

    def view_in_place(self) -> LmdbView:
        return self._track_view(self._open_view(self._data, ZeroCopyView, buffers=True))

    def view_device(self, decayed_rows: list[tuple[str, bytes]]) -> View:
        data = self._data
        if not data.mapping:
            return self.view()
        with self._rename_lock:
            self._file.check()
        cached_view = self._track_view(self._open_view(data, LmdbView, buffers=True))
        return UncachedDeviceView(cached_view, data.mapping, data.pages, decayed_rows)

    def _track_view(self, view: LmdbView) -> LmdbView:
        self._views.append(weakref.ref(view))
        if len(self._views) > TRACKED_VIEWS_MAX:
            self._close_leaked_views()
        return view

    def snapshot(self) -> LmdbView:
        return self._open_view(self._data, LmdbView)

    def track_changes(self, changes: RowBeforeImages | None) -> None:
        self._changes = changes

    def _open_view(
        self, data: OpenFile, view_class: type[LmdbView], buffers: bool = False
    ) -> LmdbView:
        try:
            return view_class(
                data.env.begin(buffers=buffers),
                data,
                self.last_commit,
                self._translate_read_error,
            )
        except lmdb.Error as error:
            raise self._translate_read_error(error) from error

    def load(self, table: str, key: bytes) -> None:
        with self.read_transaction() as (data, txn):
            if (value := txn.get(key, db=data.dbs[table])) and self._has_native_pages:
                data.loaded_values.add(key, value)

    def touch_index(self, table: str, start: bytes, count: int) -> TouchedPages:
        with self.read_transaction() as (data, txn):
            return data.pages.touch_leaves(self.read_tree_header(txn, table), start, count)

    def prefetch_value(self, table: str, key: bytes) -> int:
        with self.read_transaction() as (data, txn):
            return data.pages.prefetch_value(self.read_tree_header(txn, table), key)

    def poll_prefetch(self, token: int) -> bool:
        return self._data.pages.touch(token)

    def evict_value(self, table: str, key: bytes) -> None:
        with self.read_transaction() as (data, txn):
            if (value := txn.get(key, db=data.dbs[table])) and self._has_native_pages:
                evict_value(value)

    def has_loaded(self, table: str, key: bytes, size: int) -> bool:
        return self._data.loaded_values.has(key, size)

    def count(self, table: str) -> int:
        with self.read_transaction() as (data, txn):
            return int(txn.stat(data.dbs[table])["entries"])

    def count_pages(self, table: str) -> int:
        with self.read_transaction() as (data, txn):
            return int(txn.stat(data.dbs[table])["leaf_pages"])

    def measure_pages(self, table: str, start: bytes, count: int) -> LeafPageRun:
        pages = 0
        used_bytes = 0
        last_page = 0
        stop = b""
        usable_bytes = self._page_bytes - PAGE_HEADER_BYTES
        # A longer row has only its key and a page number in the pages of its table.
        row_bytes_max = usable_bytes // 2 - 4
        with self.read_transaction() as (data, txn):
            cursor = txn.cursor(data.dbs[table])
            if not (self._has_native_pages and cursor.set_range(start)):
                return LeafPageRun(b"", 1.0)
            for key, value in cursor.iternext():
                page = page_of(key)
                if page != last_page:
                    if pages == count:
                        stop = bytes(key)
                        break
                    pages = pages + 1
                    last_page = page
                size = ROW_HEADER_BYTES + len(key) + len(value)
                used_bytes += size if size <= row_bytes_max else ROW_HEADER_BYTES + len(key) + 8
        return LeafPageRun(stop, used_bytes / (pages * usable_bytes))

    def commit(self, jobs: Sequence[Job]) -> list[Any]:
        if self._closed:
            raise StorageFault("The store is closed.")
        return commit_jobs(jobs, self._attempt_commit)

    def commit_number(self) -> int:
        return self._commit_number

    def bytes_used(self) -> int:
        return self._used_bytes

    def measure_usage(self) -> StoreUsage:
        try:
            with self.read_transaction() as (data, txn):
                used_bytes = measure_used_bytes(data, txn)
                packed_bytes = self._estimator.estimate(data, txn)
            free_bytes = self.measure_free_bytes()
            spare = self._locations.measure_spare()
            return StoreUsage(self._used_bytes, used_bytes, packed_bytes, free_bytes, *spare)
        except OSError as error:
            raise StorageFault(f"The store cannot be read: {error}.") from error

    def measure_free_bytes(self) -> int:
        try:
            return self._locations.measure_free_bytes()
        except OSError as error:
            raise StorageFault(f"The store's disk cannot be measured: {error}.") from error

    def remove_unfinished_copies(self) -> tuple[str, ...]:
        return self._locations.spare_copies.remove_unfinished()

    def begin_copy(
        self, changes: ChangedKeys, size: int, *, uses_spare: bool, is_optional: bool
    ) -> LmdbCopy:
        self._check_replaceable()
        with self.read_transaction() as (_, txn):
            catalog = {bytes(name): bytes(tree) for name, tree in txn.cursor()}
        if not self.spare_file:
            self._home_stat = self._data.pages.stat()
        copy = LmdbCopy(self, self._locations, changes, self._map_bytes, self._home_stat)
        self._copy = copy
        try:
            copy.create(catalog, size, uses_spare=uses_spare, is_optional=is_optional)
        except StorageFault:
            copy.close()
            raise
        return copy

    def switch_file(self, data: OpenFile, rename: Callable[[], None]) -> OpenFile:
        """Continue with a copy, which `rename` puts at the store's path. Return the old file."""
        self._check_replaceable()
        if self._needs_reopen:  # The old file may hold a commit that was reported as failed.
            raise StorageFault("The store cannot be written.")
        file_stat = data.pages.stat()
        new_file = PathReplacementDetector(self._file.path, file_stat)
        with self._rename_lock:
            rename()
            old_data, self._data, self._file = self._data, data, new_file
        self._needs_rename_sync = True
        self.last_commit = self._commit_number = data.env.info()["last_txnid"]
        self._max_file_bytes = 0
        self._used_bytes = self._file_bytes()
        self._reserve.adopt_file(self._used_bytes, file_stat.st_blocks * 512)
        return old_data

    def sync_rename(self) -> None:
        """Make the name of a new file durable. No commit succeeds before this has."""
        if self._needs_rename_sync:
            sync_directory(self._locations.home_file.parent)
            self._needs_rename_sync = False

    def check(self) -> None:
        """Raise `StorageFault` if the data file was moved, replaced or truncated."""
        self._check_size(self._file.check().st_size)

    def _check_replaceable(self) -> None:
        """Raise `StorageFault` unless a copy of the open file may take the data file's name."""
        try:
            if self.spare_file:
                self._locations.check_way_back()
                self._check_size(self._data.pages.stat().st_size)
            else:
                self.check()
        except OSError as error:
            raise StorageFault(f"The store cannot be read: {error}.") from error

    def _check_size(self, size: int) -> None:
        max_size = self._max_file_bytes
        self._max_file_bytes = size
        if size < max_size:
            self._max_file_bytes = max_size
            raise self._report_damage(f"it has shrunk from {max_size} to {size} bytes")

    def maintain(self) -> None:
        """Reopen the store after an error, and replenish the reserve. Call between commits.

        Raises `StorageFull` if the memory map is exhausted.
        """
        if self._closed:
            return
        try:
            self._reopen()
            self._reserve.replenish(self._used_bytes)
            with self._data.env.begin() as txn:
                available_bytes = self._available_bytes(txn)
                self.is_reserve_low = available_bytes < -self.reserve_bytes // 2
                if self._is_map_full() and available_bytes < 1 << 20:
                    raise self._full_error()
        except (lmdb.Error, OSError) as error:
            raise self._translate_write_error(error) from error

    def close(self) -> None:
        """Close the store and all its views, and unlock the directory."""
        if not self._closed:
            self._closed = True
            if self._copy is not None:
                self._copy.close()
            self._data.env.close()
            self._data.pages.close()
            self._lock.close()

    def _open(self) -> OpenFile:
        """Open LMDB and create missing tables, using the reserve if the disk is full."""
        while True:
            try:
                return open_file(self._path, self._map_bytes)
            except (lmdb.Error, OSError) as error:
                if not (is_disk_full(_errno_of(error)) and self._reserve.release()):
                    raise

    def _reopen(self) -> None:
        """Reopen LMDB after a fatal error, such as a failed meta page write."""
        if not self._needs_reopen:
            return
        self._data.env.close()
        self._file.check()
        self._data = self._open()
        if self._data.env.info()["last_txnid"] != self.last_commit:
            self._data.env.close()
            # The node's in-memory state no longer matches the store.
            raise self._report_damage("it contains a commit that was reported as failed")
        self._needs_reopen = False

    @contextmanager
    def read_transaction(self) -> Iterator[tuple[OpenFile, Any]]:
        """Open a zero-copy read transaction, and translate its errors."""
        data = self._data
        try:
            with data.env.begin(buffers=True) as txn:
                yield data, txn
        except lmdb.Error as error:
            raise self._translate_read_error(error) from error

    def read_tree_header(self, txn: Any, table: str) -> bytes:
        """Return a table's B-tree header for `LmdbPageAccessor`, or b"" if it is empty or
        unsupported."""
        tree = bytes(txn.get(table.encode(), b""))
        return tree if self._has_native_pages and any(tree[8:32]) else b""

    def _attempt_commit(self, jobs: Sequence[Job]) -> list[Any]:
        """Commit the jobs. If all of them free space, they may use the reserve."""
        is_growing = not all(map(is_freeing_job, jobs))
        while True:
            try:
                return self._run_and_commit(jobs, is_growing)
            except StorageFull:
                may_use_reserve = not (is_growing or self._needs_reopen or self._is_map_full())
                if not (may_use_reserve and self._reserve.release()):
                    raise

    def _run_and_commit(self, jobs: Sequence[Job], is_growing: bool) -> list[Any]:
        txn: Any = None
        try:
            self.check()
            self._reopen()
            self.sync_rename()
            txn = self._data.env.begin(write=True)
            available_bytes = self._available_bytes(txn) if is_growing else 0
            if available_bytes < 0:
                raise self._full_error()
            transaction = LmdbTransaction(txn, self._data.dbs, self._translate_read_error)
            changed_keys = None if self._copy is None else self._copy.changes
            outcomes = [transaction.run(job, self._changes, changed_keys) for job in jobs]
            if transaction.has_changes:
                if is_growing and available_bytes < _estimate_growth(transaction, self._page_bytes):
                    raise self._full_error()
                # Set the number before a view can show the commit. If the commit fails, the number
                # is too high, which does no harm.
                self._commit_number = txn.id()
                ending_txn, txn = txn, None  # A failed commit also ends the transaction.
                self.sync_times.measure(ending_txn.commit)
                used_bytes = self._file_bytes()
                self.last_commit = self._commit_number
                self._used_bytes = used_bytes
            return outcomes
        except (lmdb.Error, OSError) as error:
            failure = error
        finally:
            if txn is not None:
                txn.abort()
        self._recover()
        raise self._translate_write_error(failure) from failure

    def _recover(self) -> None:
        """Try to reopen LMDB if a failed commit has left it unusable."""
        try:
            self._data.env.begin(write=True).abort()
        except lmdb.Error:
            self._needs_reopen = True
            with suppress(lmdb.Error, OSError, StorageFault):
                self._reopen()

    def _available_bytes(self, txn: Any) -> int:
        """Return how many bytes a commit may add without using the reserve for deletes.

        Free pages inside the file count too, since LMDB uses them first. Counting them reads every
        table's statistics, so it only happens on a nearly full disk.
        """
        self._reserve.extend_allocation(self._used_bytes)
        free_bytes = (
            min(bytes_free(self._path), self._map_bytes - self._used_bytes) - self.reserve_bytes
        )
        if free_bytes >= AMPLE_BYTES:
            return free_bytes
        return free_bytes + self._used_bytes - measure_used_bytes(self._data, txn)

    def _is_map_full(self) -> bool:
        """Return True if the map size, rather than the disk, limits the store."""
        map_free_bytes = self._map_bytes - self._max_file_bytes
        return map_free_bytes < self.reserve_bytes + (8 << 20) and map_free_bytes < bytes_free(
            self._path
        )

    def _full_error(self) -> StorageFull:
        if not self._is_map_full():
            return MetadataDiskFull() if self.has_own_disk else StorageFull()
        return AddressSpaceExhausted(
            f"The store has reached {self._map_bytes >> 20} MiB, the most that fits into the "
            "address space of this process."
        )

    def _file_bytes(self) -> int:
        """Return the high-water mark of the memory map, in bytes."""
        page_count: int = self._data.env.info()["last_pgno"] + 1
        return page_count * self._page_bytes

    def _translate_write_error(self, error: Exception) -> StorageFault:
        """Translate a commit error. LMDB reports a short write on a full disk as EIO."""
        code = _errno_of(error)
        if isinstance(error, DAMAGE_ERRORS):
            return self._report_damage(str(error))
        with suppress(OSError):
            is_eio = isinstance(error, lmdb.Error) and code == errno.EIO
            is_cut_short = is_eio and (
                bytes_free(self._path) < max(self.reserve_bytes, 1 << 20)
                or self._data.pages.stat().st_size >= read_file_size_limit()
            )
            if isinstance(error, lmdb.MapFullError) or is_disk_full(code) or is_cut_short:
                return self._full_error()
        return WriteFault(f"The store cannot be written: {error}.")

    def _translate_read_error(self, error: lmdb.Error) -> StorageFault:
        if isinstance(error, DAMAGE_ERRORS):
            return self._report_damage(str(error))
        return StorageFault(f"The store cannot be read: {error}.")

    def _report_damage(self, reason: str) -> Corrupt:
        """Notify `on_damage` of corruption, and return the exception to raise."""
        self._on_damage(reason)
        return Corrupt(f"{self._file.path} is damaged: {reason}")

    def _close_leaked_views(self) -> None:
        """Close this thread's leaked views, and stop tracking garbage-collected ones."""
        open_views = []
        for view in filter(None, [view_ref() for view_ref in self._views]):
            age_commits = self.last_commit - view.opened_commit
            if age_commits > VIEW_COMMITS_MAX and view.thread_id == threading.get_ident():
                view.close()
            else:
                open_views.append(weakref.ref(view))
        self._views = open_views


def _estimate_growth(transaction: LmdbTransaction, page_bytes: int) -> int:
    """Return an upper estimate of a commit's growth: its bytes, plus two pages per put."""
    return transaction.put_bytes + 2 * page_bytes * (transaction.puts + 8)


def _translate_open_error(path: str, error: Exception) -> StorageFault:
    code = _errno_of(error)
    if is_disk_full(code):
        return StorageFull(
            f"The store in {path} cannot be opened: its disk is full. Free up space."
        )
    if isinstance(error, DAMAGE_ERRORS):
        return Corrupt(f"The store in {path} is corrupt: {error}.")
    advice = suggest_remedy(code).capitalize()
    if isinstance(error, lmdb.VersionMismatchError):
        advice = "Open it with the release and on the architecture that wrote it"
    elif code == errno.ENOMEM:
        advice = "It does not fit into the address space of this process. Raise `ulimit -v`"
    reason = error.strerror if isinstance(error, OSError) else error
    return StorageFault(f"The store in {path} cannot be opened ({reason}). {advice}.")


def _errno_of(error: Exception) -> int | None:
    return error.errno if isinstance(error, OSError) else getattr(error, "code", None)
