"""In-memory `Engine` implementations for the simulator and for tests."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from dynamo.errors import StorageFault, StorageFull
from dynamo.kernel.storage.disk.changed_rows import ChangedKeys, RowBeforeImages
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES
from dynamo.kernel.storage.disk.engine import Job, LeafPageRun, StoreUsage, TouchedPages, Write
from dynamo.kernel.storage.disk.transaction import commit_jobs, is_freeing_job
from sim.world.memory_tables import (
    DriveReadHandle,
    MemoryStore,
    MemoryTable,
    MemoryTransaction,
    Rows,
    StoreView,
)

AMPLE_BYTES = 2**30
"""The free space that a drive without a limit reports."""


class SimEngine(DriveReadHandle):
    """An `Engine` on an in-memory `MemoryStore`.

    `free_space()` returns the free bytes, or None if unlimited. A negative value means a full disk:
    only jobs that free space run, and they may change rows only if `has_reserve()` is true.
    After `hold_commit()`, the next commit is neither visible nor durable until `publish_commit()`.
    """

    spare_file = ""
    has_spare_copies = False

    def __init__(
        self,
        store: MemoryStore,
        free_space: Callable[[], int | None],
        has_reserve: Callable[[], bool] = lambda: True,
    ) -> None:
        self.store = store
        self.check_mounted: Callable[[], None] = lambda: None
        self.has_reserve = has_reserve
        self.free_space = free_space
        self._is_holding = False
        self._changes: RowBeforeImages | None = None
        self.current_copy: MemoryCopy | None = None
        self._loaded: set[tuple[str, bytes]] = set()
        self.pending_commit: dict[str, Rows] | None = None
        """The changes of the prepared commit, or None."""

    @property
    def is_reserve_low(self) -> bool:
        return not self.has_reserve()

    def view(self) -> StoreView:
        if self.closed:
            raise StorageFault("The store is closed.")
        return self.store.view(self)

    def view_in_place(self) -> StoreView:
        return self.view()

    def view_device(self, decayed: list[tuple[str, bytes]]) -> StoreView:
        return self.view()

    def snapshot(self) -> StoreView:
        return self.view()

    def track_changes(self, changes: RowBeforeImages | None) -> None:
        self._changes = changes

    def commit(self, jobs: Sequence[Job]) -> list[Any]:
        if self.closed:
            raise StorageFault("The store is closed.")
        return commit_jobs(jobs, self._attempt_commit)

    def commit_number(self) -> int:
        return self.store.commit_number

    def bytes_used(self) -> int:
        return self.store.bytes_used() + self.store.unused_bytes

    def measure_usage(self) -> StoreUsage:
        used_bytes = self.store.bytes_used()
        return StoreUsage(self.bytes_used(), used_bytes, used_bytes, self.measure_free_bytes())

    def measure_free_bytes(self) -> int:
        free_bytes = self.free_space()
        return RESERVE_BYTES + (AMPLE_BYTES if free_bytes is None else max(free_bytes, 0))

    def remove_unfinished_copies(self) -> tuple[str, ...]:
        return ()

    def begin_copy(
        self, changes: ChangedKeys, size: int, *, uses_spare: bool, is_optional: bool
    ) -> MemoryCopy:
        spare_file = "/spare/data.mdb" if uses_spare else ""
        self.current_copy = MemoryCopy(
            self.store, changes, partial(setattr, self, "spare_file", spare_file)
        )
        return self.current_copy

    def close(self) -> None:
        self.closed = True

    def hold_commit(self) -> None:
        """Defer the publication of the next commit until `publish_commit`."""
        self._is_holding = True

    def publish_commit(self) -> None:
        """Publish the prepared commit, if there is one."""
        self._is_holding = False
        if self.pending_commit is not None:
            changes, self.pending_commit = self.pending_commit, None
            self.store.publish(changes)

    # Rows count as uncached until `load`, so that the preloading code is exercised.

    def load(self, table: str, key: bytes) -> None:
        self._loaded.add((table, key))

    def touch_index(self, table: str, start: bytes, count: int) -> TouchedPages:
        return TouchedPages(b"", 0, 0)

    def prefetch_value(self, table: str, key: bytes) -> int:
        return int((table, key) not in self._loaded)

    def poll_prefetch(self, number: int) -> bool:
        return True

    def evict_value(self, table: str, key: bytes) -> None:
        """Do nothing, because there is no page cache."""

    def has_loaded(self, table: str, key: bytes, size: int) -> bool:
        return (table, key) in self._loaded

    def count(self, table: str) -> int:
        return len(self.store.tables[table].values)

    def count_pages(self, table: str) -> int:
        return 0

    def measure_pages(self, table: str, start: bytes, count: int) -> LeafPageRun:
        return LeafPageRun(b"", 1.0)

    def _attempt_commit(self, jobs: Sequence[Job]) -> list[Any]:
        self.check_mounted()
        if self.pending_commit is not None:
            # An earlier commit in the same call has returned, so it must be durable.
            self.publish_commit()
            self.hold_commit()
        is_growing = not all(map(is_freeing_job, jobs))
        free_bytes = self.free_space() if is_growing or not self.has_reserve() else None
        if is_growing and free_bytes is not None and free_bytes < 0:
            raise StorageFull
        transaction = MemoryTransaction(self.store.tables)
        changed_keys = None if self.current_copy is None else self.current_copy.changes
        outcomes = [transaction.run(job, self._changes, changed_keys) for job in jobs]
        if transaction.has_changes:
            if free_bytes is not None and (free_bytes < 0 or transaction.growth() > free_bytes):
                raise StorageFull
            self.pending_commit = transaction.changes
            if not self._is_holding:
                self.publish_commit()
        return outcomes


class MemoryCopy:
    """A `StoreCopy`. Its tables replace those of the store, so a wrong copy shows as lost data."""

    def __init__(
        self, store: MemoryStore, changes: ChangedKeys, on_install: Callable[[], None]
    ) -> None:
        self._on_install = on_install
        self.changes: ChangedKeys | None = changes
        self.store = store
        self._tables = MemoryStore().tables

    def append(self, table: str, rows: Sequence[tuple[bytes, bytes]]) -> None:
        self.update([(table, key, value) for key, value in rows])

    def update(self, writes: Sequence[Write]) -> None:
        for table, key, value in writes:
            self._tables[table].set(key, value)

    def count(self, table: str) -> int:
        return len(self._tables[table].values)

    def inode(self) -> int:
        return self.store.compactions + 1

    def sync(self) -> None:
        """Do nothing, because a crash discards the copy."""

    def install(self) -> None:
        self.store.tables.update(self._tables)
        self.store.unused_bytes = 0
        self.store.compactions += 1
        self._on_install()

    def close(self) -> None:
        self.changes = None


class MemoryEngine(SimEngine):
    """An engine for tests. Pass the `tables` of an earlier one to simulate a restart.

    `bytes_max` is the capacity, or None if unlimited. It may change at any time.
    """

    def __init__(
        self, tables: dict[str, MemoryTable] | None = None, *, bytes_max: int | None = None
    ) -> None:
        super().__init__(MemoryStore(tables), self._free_bytes)
        self.tables = self.store.tables
        self.bytes_max = bytes_max

    def _free_bytes(self) -> int | None:
        return None if self.bytes_max is None else max(0, self.bytes_max - self.bytes_used())
