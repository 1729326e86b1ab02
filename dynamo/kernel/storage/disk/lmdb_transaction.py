"""The `View` and `Transaction` implementations of `LmdbEngine`.

Values are copied out of the memory map, except by `ZeroCopyView`. LMDB's exceptions become
`StorageFault`, and a failed write invalidates the whole transaction.
"""

import threading
from collections.abc import Callable, Iterator
from typing import Any

import lmdb

from dynamo.errors import StorageFault
from dynamo.kernel.storage.disk.lmdb_opening import OpenFile
from dynamo.kernel.storage.disk.transaction import JournaledTransaction

DAMAGE_ERRORS = (
    lmdb.CorruptedError,
    lmdb.PageNotFoundError,
    lmdb.InvalidError,
    lmdb.CursorFullError,
    lmdb.PageFullError,
    lmdb.IncompatibleError,
)
"""The exceptions by which LMDB reports a corrupt file."""

COPIED_BYTES_MAX = 72 * 1024
"""`ZeroCopyView` still copies values up to this size, which includes all inline bodies."""

ReadFault = Callable[[lmdb.Error], StorageFault]
"""Reports a read error, and translates it to a `StorageFault`."""


class _LmdbLookupMixin:
    """Point lookups, shared by views and transactions."""

    def __init__(self, txn: Any, dbs: dict[str, Any], read_fault: ReadFault) -> None:
        super().__init__()
        self._txn = txn
        self._dbs = dbs
        self._read_fault = read_fault

    def get(self, table: str, key: bytes) -> bytes | None:
        try:
            value: bytes | None = self._txn.get(key, None, self._dbs[table])
            return value
        except lmdb.BadValsizeError:
            return None  # The key is empty or too long, so it cannot have been stored.
        except lmdb.Error as error:
            raise self._read_fault(error) from error


class LmdbView(_LmdbLookupMixin):
    """A snapshot of the last commit, closed when its last reference is dropped."""

    def __init__(self, txn: Any, data: OpenFile, opened_commit: int, read_fault: ReadFault) -> None:
        super().__init__(txn, data.dbs, read_fault)
        self._data: OpenFile | None = data
        """Keeps the file open after a compaction has replaced it."""
        self.opened_commit = opened_commit
        """The number of the last commit when the view was opened."""
        self.thread_id = threading.get_ident()

    def scan(
        self, table: str, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        try:
            cursor = self._txn.cursor(self._dbs[table])
            if not cursor.set_range(start):
                return
            for row in cursor.iternext():
                if stop is not None and row[0] >= stop:
                    return
                yield row
        except lmdb.Error as error:
            raise self._read_fault(error) from error

    def keys(self, table: str, start: bytes) -> Iterator[bytes]:
        """Yield the keys from `start`. LMDB still touches the first page of each large value."""
        try:
            cursor = self._txn.cursor(self._dbs[table])
            if cursor.set_range(start):
                yield from cursor.iternext(values=False)
        except lmdb.Error as error:
            raise self._read_fault(error) from error

    def neighbors(self, table: str, key: bytes) -> list[tuple[bytes, bytes]]:
        """Return the rows on both sides of an absent key."""
        try:
            cursor = self._txn.cursor(self._dbs[table])
            rows = [cursor.item()] if cursor.set_range(key) else []
            return [*rows, cursor.item()] if (cursor.prev() if rows else cursor.last()) else rows
        except lmdb.Error as error:
            raise self._read_fault(error) from error

    def close(self) -> None:
        self._txn.abort()
        self._data = None


class ZeroCopyView(LmdbView):
    """A view that returns large values as buffers into the memory map."""

    def get(self, table: str, key: bytes) -> bytes | None:
        value = super().get(table, key)
        return value if value is None or len(value) > COPIED_BYTES_MAX else bytes(value)

    def scan(
        self, table: str, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        try:
            cursor = self._txn.cursor(self._dbs[table])
            for key_buffer, value in cursor.iternext() if cursor.set_range(start) else ():
                key = key_buffer.tobytes()
                if stop is not None and key >= stop:
                    return
                yield key, value if len(value) > COPIED_BYTES_MAX else value.tobytes()
        except lmdb.Error as error:
            raise self._read_fault(error) from error

    def keys(self, table: str, start: bytes) -> Iterator[bytes]:
        return map(bytes, super().keys(table, start))


class LmdbTransaction(_LmdbLookupMixin, JournaledTransaction):
    """The write transaction of one commit."""

    def scan(
        self, table: str, start: bytes, stop: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Like `View.scan`, but safe against writes during the iteration."""
        try:
            cursor = self._txn.cursor(self._dbs[table])
            has_row = cursor.set_range(start)
            while has_row:
                key, value = cursor.item()
                if stop is not None and key >= stop:
                    return
                yield key, value
                # Search again, because a write may have moved or deleted the cursor's entry.
                has_row = cursor.set_range(key)
                if has_row and cursor.key() == key:
                    has_row = cursor.next()
        except lmdb.Error as error:
            raise self._read_fault(error) from error

    def _replace(self, table: str, key: bytes, value: bytes | None) -> bytes | None:
        try:
            old_value: bytes | None
            if value is None:
                old_value = self._txn.pop(key, db=self._dbs[table])
            else:
                old_value = self._txn.replace(key, value, db=self._dbs[table])
            return old_value
        except lmdb.Error as error:
            self.engine_error = error
            raise
