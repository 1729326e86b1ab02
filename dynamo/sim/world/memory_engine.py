"""The ordered store in memory, for tests and the simulator.

It keeps all rules of `Engine`, but its data is lost with the process. Commits are atomic, a failed
job is undone alone, and a view stays the same while commits go on. A simulated node can start again
on the `tables` of the last one. A test may change `bytes_max` at any time to fill the disk or to
make room.
"""

from __future__ import annotations

import threading
import weakref
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator, Sequence
from typing import Any

from dynamo.errors import StorageFault, StorageFull
from dynamo.kernel.storage.disk.engine import TABLES, Job, PageRun, TouchedPages
from dynamo.kernel.storage.disk.transaction import JournaledTransaction, commit_jobs, is_freeing


class Table:
    """The values of a table by key, and its keys in order."""

    def __init__(self, values: dict[bytes, bytes] | None = None) -> None:
        self.values = dict(values or {})
        self.keys = sorted(self.values)
        self.bytes_used = sum(len(k) + len(v) for k, v in self.values.items())

    def copy(self) -> Table:
        """Return an independent copy."""
        other = Table()
        other.values = dict(self.values)
        other.keys = list(self.keys)
        other.bytes_used = self.bytes_used
        return other

    def set(self, key: bytes, value: bytes | None) -> None:
        """Store `value`, or delete the key if `value` is None."""
        old = self.values.get(key)
        if old is not None:
            self.bytes_used -= len(key) + len(old)
        if value is not None:
            self.bytes_used += len(key) + len(value)
            self.values[key] = value
            if old is None:
                insort(self.keys, key)
        elif old is not None:
            del self.values[key]
            del self.keys[bisect_left(self.keys, key)]

    def key_from(self, key: bytes, *, after: bool) -> bytes | None:
        """Return the first key that is at least `key`, or greater if `after` is set."""
        at = bisect_right(self.keys, key) if after else bisect_left(self.keys, key)
        return self.keys[at] if at < len(self.keys) else None


class MemoryView:
    """A snapshot of the tables."""

    def __init__(self, tables: dict[str, Table]) -> None:
        self.tables = dict(tables)
        self.closed = False

    def get(self, table: str, key: bytes) -> bytes | None:
        """Return the value of `key`, or None."""
        self._check_open()
        return self.tables[table].values.get(key)

    def scan(
        self, table: str, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys in [start, stop) with their values, in byte order. None means no end."""
        held = self.tables[table]
        at = bisect_left(held.keys, start)
        while at < len(held.keys) and (stop is None or held.keys[at] < stop):
            self._check_open()
            yield held.keys[at], held.values[held.keys[at]]
            at += 1

    def keys(self, table: str, start: bytes) -> Iterator[bytes]:
        """Yield the keys from `start` on in byte order, without reading their values."""
        return (key for key, _ in self.scan(table, start))

    def _check_open(self) -> None:
        if self.closed:
            raise StorageFault("The store is closed.")


class MemoryTransaction(JournaledTransaction):
    """The changes of one commit, kept apart from the tables until it ends."""

    def __init__(self, tables: dict[str, Table]) -> None:
        super().__init__()
        self._tables = tables
        self.changes: dict[str, dict[bytes, bytes | None]] = {table: {} for table in TABLES}

    def get(self, table: str, key: bytes) -> bytes | None:
        changes = self.changes[table]
        return changes[key] if key in changes else self._tables[table].values.get(key)

    def scan(
        self, table: str, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys like `View.scan`. Writes meanwhile do not disturb it."""
        key = self._key_from(table, start, after=False)
        while key is not None and (stop is None or key < stop):
            value = self.get(table, key)
            if value is not None:
                yield key, value
            key = self._key_from(table, key, after=True)

    def growth(self) -> int:
        """Return by how many bytes the tables will grow."""
        total = 0
        for table, changes in self.changes.items():
            values = self._tables[table].values
            for key, value in changes.items():
                old = values.get(key)
                total += 0 if value is None else len(key) + len(value)
                total -= 0 if old is None else len(key) + len(old)
        return total

    def _key_from(self, table: str, key: bytes, *, after: bool) -> bytes | None:
        changed = [k for k in self.changes[table] if k > key or (k == key and not after)]
        stored = self._tables[table].key_from(key, after=after)
        return min(changed if stored is None else [*changed, stored], default=None)

    def _replace(self, table: str, key: bytes, value: bytes | None) -> bytes | None:
        old = self.get(table, key)
        self.changes[table][key] = value
        return old


class EverythingInMemory:
    """The methods of `Engine` that concern the memory, for engines that keep all rows there.

    Before a `load`, `has_loaded` and `begin_read` treat a value as missing, so that tests and the
    simulator load rows too.
    """

    def __init__(self) -> None:
        self._loaded: set[tuple[str, bytes]] = set()

    def load(self, table: str, key: bytes) -> None:
        """Remember that another thread has read a value."""
        self._loaded.add((table, key))

    def touch_index(self, table: str, start: bytes, count: int) -> TouchedPages:
        """Do nothing."""
        return TouchedPages(b"", 0, 0)

    def begin_read(self, table: str, key: bytes) -> int:
        """Return 0 if another thread has read the value, and otherwise 1."""
        return int((table, key) not in self._loaded)

    def has_read(self, number: int) -> bool:
        """Return True."""
        return True

    def give_back(self, table: str, key: bytes) -> None:
        """Do nothing."""

    def has_loaded(self, table: str, key: bytes, size: int) -> bool:
        """Return True if another thread has read the value."""
        return (table, key) in self._loaded

    def pages(self, table: str) -> int:
        """Return 0, because there are no pages."""
        return 0

    def next_pages(self, table: str, start: bytes, count: int) -> PageRun:
        """Return the rest of the table."""
        return PageRun(b"", 1.0)


class MemoryEngine(EverythingInMemory):
    """An `Engine` in memory. `bytes_max` is the size of its disk, and None means no limit."""

    def __init__(
        self, tables: dict[str, Table] | None = None, *, bytes_max: int | None = None
    ) -> None:
        super().__init__()
        self.tables = {table: Table() for table in TABLES} if tables is None else tables
        self.bytes_max = bytes_max
        self._number = 0
        self._views: list[weakref.ref[MemoryView]] = []
        self._publishing = threading.Lock()
        self._closed = False

    def view(self) -> MemoryView:
        """Return a snapshot of the last commit, valid until control returns to the reactor."""
        self._check_open()
        with self._publishing:
            while self._views and self._views[-1]() is None:
                self._views.pop()
            newest = self._views[-1]() if self._views else None
            if newest is None or newest.tables != self.tables:
                newest = MemoryView(self.tables)
                self._views.append(weakref.ref(newest))
            return newest

    def snapshot(self) -> MemoryView:
        """Return a view, since these stay valid anyway."""
        return self.view()

    def commit(self, jobs: Sequence[Job]) -> list[Any]:
        """Run the jobs in order in one transaction. Views show it when this returns."""
        self._check_open()
        return commit_jobs(jobs, self._attempt)

    def number(self) -> int:
        """Return the number of commits that have changed something since this object was made."""
        return self._number

    def bytes_used(self) -> int:
        """Return the bytes of all keys and values."""
        return sum(table.bytes_used for table in self.tables.values())

    def close(self) -> None:
        """Close the store and its views. `tables` can still be used."""
        for view in self._held():
            view.closed = True
        self._closed = True

    def _attempt(self, jobs: Sequence[Job]) -> list[Any]:
        transaction = MemoryTransaction(self.tables)
        outcomes = [transaction.run(job) for job in jobs]
        growing = not all(map(is_freeing, jobs)) and transaction.puts
        if growing and self.bytes_max is not None:
            growth = transaction.growth()
            if growth > 0 and self.bytes_used() + growth > self.bytes_max:
                raise StorageFull
        with self._publishing:
            if any(transaction.changes.values()):
                self._number += 1
            self._publish(transaction)
        return outcomes

    def _publish(self, transaction: MemoryTransaction) -> None:
        held = self._held()
        for name, changes in transaction.changes.items():
            if not changes:
                continue
            if any(view.tables[name] is self.tables[name] for view in held):
                # A view still shows this table, so change a copy.
                self.tables[name] = self.tables[name].copy()
            for key, value in changes.items():
                self.tables[name].set(key, value)

    def _held(self) -> list[MemoryView]:
        """Return the views that are still in use."""
        self._views = [watched for watched in self._views if watched() is not None]
        return [view for watched in self._views if (view := watched()) is not None]

    def _check_open(self) -> None:
        if self._closed:
            raise StorageFault("The store is closed.")
