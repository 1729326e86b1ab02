"""In-memory tables with snapshots and transactions, for the simulated drive.

As in LMDB (`mdb_env_write_meta`), a commit becomes visible and durable atomically, so `MemoryStore`
is both what a node sees and what survives a power cut. `SimEngine.pending_commit` holds a commit in
flight.

Snapshots save only overwritten rows, so the cost of a commit does not depend on table size.
"""

import weakref
from bisect import bisect_left, insort
from collections.abc import Callable, Iterator

from dynamo.errors import StorageFault
from dynamo.kernel.storage.disk.engine import TABLES
from dynamo.kernel.storage.disk.transaction import JournaledTransaction

Changes = dict[str, dict[bytes, tuple[bytes | None, bytes | None]]]
"""The changes of a commit, by table and key: the old value and the new one. None means no value."""

Rows = dict[bytes, bytes | None]
"""Values by key. None means no value."""


class MemoryTable:
    """A sorted in-memory table."""

    def __init__(self, values: dict[bytes, bytes] | None = None) -> None:
        self.values = dict(values or {})
        self.keys = sorted(self.values)
        self.bytes_used = sum(len(k) + len(v) for k, v in self.values.items())

    def set(self, key: bytes, value: bytes | None) -> None:
        """Store `value`, or delete the key if `value` is None."""
        old_value = self.values.get(key)
        if old_value is not None:
            self.bytes_used -= len(key) + len(old_value)
        if value is not None:
            self.bytes_used += len(key) + len(value)
            self.values[key] = value
            if old_value is None:
                insort(self.keys, key)
        elif old_value is not None:
            del self.values[key]
            del self.keys[bisect_left(self.keys, key)]

    def copy(self) -> MemoryTable:
        return MemoryTable(self.values)

    def scan_with_overlay(
        self, rows: Rows, start: bytes, stop: bytes | None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows in [start, stop), overlaid with `rows`. Safe against concurrent writes."""
        while True:
            position = bisect_left(self.keys, start)
            key = min(
                [*self.keys[position : position + 1], *(k for k in rows if k >= start)],
                default=None,
            )
            if key is None or (stop is not None and key >= stop):
                return
            value = rows[key] if key in rows else self.values[key]
            if value is not None:
                yield key, value
            start = key + b"\0"


class MemoryTransaction(JournaledTransaction):
    """A transaction that buffers its changes until the commit."""

    def __init__(self, tables: dict[str, MemoryTable]) -> None:
        super().__init__()
        self._tables = tables
        self.changes: dict[str, dict[bytes, bytes | None]] = {table: {} for table in TABLES}

    def get(self, table: str, key: bytes) -> bytes | None:
        changes = self.changes[table]
        return changes[key] if key in changes else self._tables[table].values.get(key)

    def scan(
        self, table: str, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        return self._tables[table].scan_with_overlay(self.changes[table], start, stop)

    def growth(self) -> int:
        """Return by how many bytes the tables will grow."""
        total = 0
        for table, changes in self.changes.items():
            values = self._tables[table].values
            for key, value in changes.items():
                old_value = values.get(key)
                total += 0 if value is None else len(key) + len(value)
                total -= 0 if old_value is None else len(key) + len(old_value)
        return total

    def _replace(self, table: str, key: bytes, value: bytes | None) -> bytes | None:
        old_value = self.get(table, key)
        self.changes[table][key] = value
        return old_value


class MemoryStore:
    def __init__(self, tables: dict[str, MemoryTable] | None = None) -> None:
        self.tables = tables or {table: MemoryTable() for table in TABLES}
        self.commit_number = 0
        """The number of the last commit."""
        self.unused_bytes = 0
        """The size of the free pages, which take no space on the simulated drive."""
        self.compactions = 0
        self.on_commit: Callable[[Changes], None] | None = None
        """Receives the changes of each commit when it becomes visible."""
        self._views: list[weakref.ref[StoreView]] = []

    def view(self, reader: DriveReadHandle) -> StoreView:
        """Return a snapshot of the tables, which can be read until `reader` is closed."""
        while self._views and self._views[-1]() is None:
            self._views.pop()
        # Readers share a snapshot until the next commit.
        newest_view = self._views[-1]() if self._views else None
        if newest_view is None or not newest_view.is_current(self.tables, reader):
            newest_view = StoreView(self.tables, reader)
            self._views.append(weakref.ref(newest_view))
        return newest_view

    def publish(self, changes: dict[str, Rows]) -> None:
        """Apply the changes of a commit. From now on they are visible and durable."""
        self._views = [view_ref for view_ref in self._views if view_ref() is not None]
        views = [view for view_ref in self._views if (view := view_ref()) is not None]
        self.commit_number += 1
        diff = None if self.on_commit is None else _diff_rows(self.tables, changes)
        for name, rows in changes.items():
            if rows:
                table = self.tables[name]
                for view in views:
                    view.save_old_rows(name, table, rows)
                for key, value in rows.items():
                    table.set(key, value)
        if diff and self.on_commit is not None:
            self.on_commit(diff)

    def bytes_used(self) -> int:
        return sum(table.bytes_used for table in self.tables.values())

    def copy(self) -> dict[str, MemoryTable]:
        return {name: table.copy() for name, table in self.tables.items()}


class DriveReadHandle:
    """A read handle on a drive. Closing it invalidates the snapshots opened through it."""

    closed = False


class StoreView:
    __slots__ = ("__weakref__", "_tables", "old_rows", "reader")

    def __init__(self, tables: dict[str, MemoryTable], reader: DriveReadHandle) -> None:
        self._tables = tables
        self.reader = reader
        self.old_rows: dict[str, Rows] = {}
        """The old values of the rows that later commits have changed, by table."""

    def get(self, table: str, key: bytes) -> bytes | None:
        self._check_open()
        rows = self.old_rows.get(table)
        if rows is not None and key in rows:
            return rows[key]
        return self._tables[table].values.get(key)

    def scan(
        self, table: str, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        live_table = self._tables[table]
        position = bisect_left(live_table.keys, start)
        while table not in self.old_rows:
            self._check_open()
            if position >= len(live_table.keys) or (
                stop is not None and live_table.keys[position] >= stop
            ):
                return
            key = live_table.keys[position]
            yield key, live_table.values[key]
            position = position + 1
            start = key + b"\0"
        # A commit has changed the table, so `position` may point to another row now.
        for row in live_table.scan_with_overlay(self.old_rows[table], start, stop):
            self._check_open()
            yield row

    def keys(self, table: str, start: bytes) -> Iterator[bytes]:
        return (key for key, _ in self.scan(table, start))

    def is_current(self, tables: dict[str, MemoryTable], reader: DriveReadHandle) -> bool:
        """Return True if a new snapshot for `reader` would be the same as this one."""
        return not self.old_rows and self.reader is reader and self._tables is tables

    def save_old_rows(self, name: str, table: MemoryTable, rows: Rows) -> None:
        """Save the old values of the rows that a commit is about to replace."""
        if self._tables.get(name) is table:
            old_rows = self.old_rows.setdefault(name, {})
            for key in rows:
                old_rows.setdefault(key, table.values.get(key))

    def _check_open(self) -> None:
        if self.reader.closed:
            raise StorageFault("The store is closed.")


def _diff_rows(tables: dict[str, MemoryTable], changes: dict[str, Rows]) -> Changes:
    """Return the rows that really change, with their old and new values."""
    diff: Changes = {}
    for name, rows in changes.items():
        values = tables[name].values
        changed_rows = {
            key: (old_value, value)
            for key, value in rows.items()
            if (old_value := values.get(key)) != value
        }
        if changed_rows:
            diff[name] = changed_rows
    return diff
