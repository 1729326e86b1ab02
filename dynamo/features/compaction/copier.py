"""Copies the rows of a store that keeps changing, without holding a snapshot between steps.

Each step first rereads the rows that have changed behind its position, and then copies the next
ones. The last step runs between two commits, so the copy then equals the store.

LMDB's own compacting copy needs one snapshot throughout, cannot be throttled or interrupted, and
leaves half-empty pages as they are.
"""

from collections.abc import Callable, Iterable, Iterator

from dynamo.errors import Corrupt
from dynamo.kernel.storage.disk.changed_rows import ChangedKeys
from dynamo.kernel.storage.disk.engine import TABLES, Engine, View, Write
from dynamo.kernel.storage.facts import INODE_KEY
from dynamo.kernel.storage.records.set_aside import ASIDE, are_file_rows_intact
from dynamo.kernel.storage.row_codec import (
    APART_FORMAT,
    BROKEN_FORMAT,
    META,
    PACKED_FORMAT,
    ROW_FORMAT,
    RowSeal,
)

BATCH_BYTES = 2 << 20
ROW_COST_BYTES = 512
"""The time for handling one row, expressed as the bytes that can be copied in it."""

SYNC_BATCHES = 16
"""The copy is synced after this many batches, so that commits never wait for a long sync."""

_RECORD_FORMATS = (ROW_FORMAT, APART_FORMAT, PACKED_FORMAT, BROKEN_FORMAT)
_CHECKS: dict[str, Callable[[Iterable[tuple[bytes, bytes]]], bool]] = {
    **{
        table: RowSeal(table, _RECORD_FORMATS).are_intact for table in ("records", "held", "bodies")
    },
    ASIDE: are_file_rows_intact,
}
"""The tables whose rows are verified. A row may only be misread, and the copy would make that
permanent. The rows of other tables can be derived again, or are kept by the other members."""


class RowCopier:
    """One compaction. All methods block, and raise `StorageFault` or `Overloaded`.

    Create it between commits. Then alternate `collect_changes` between commits with `step` in any
    thread, until `has_scanned`. Call `finish` between commits, and in any case `close`.
    """

    def __init__(
        self, engine: Engine, size: int, *, uses_spare: bool, is_optional: bool = False
    ) -> None:
        self._engine = engine
        self._changes = ChangedKeys()
        self._changed_rows: set[tuple[str, bytes]] = set()
        self._position = 0, b""
        """The table index and the key of the first row that has not been passed."""
        self._batch_count = 0
        self.total_rows = sum(map(engine.count, TABLES))
        self.copied_rows = 0
        self._copy = engine.begin_copy(
            self._changes, size, uses_spare=uses_spare, is_optional=is_optional
        )

    @property
    def has_scanned(self) -> bool:
        return self._position[0] == len(TABLES)

    def collect_changes(self) -> int:
        """Note the rows that the commits so far have changed, and return their number."""
        self._changed_rows |= self._changes.take()
        return len(self._changed_rows)

    def step(self) -> None:
        view = self._engine.snapshot()
        self._copy_changed_rows(view)
        if not self.has_scanned:
            self._copy_next_rows(view)
        self._batch_count += 1
        if self.has_scanned or self._batch_count % SYNC_BATCHES == 0:
            self._copy.sync()

    def finish(self) -> None:
        """Copy the last changes, and replace the store's file."""
        self.collect_changes()
        view = self._engine.snapshot()
        self._copy_changed_rows(view)
        for table in TABLES:
            if (count := self._copy.count(table)) != (expected := self._engine.count(table)):
                raise Corrupt(f"Table {table} has {count} readable rows instead of {expected}.")
        if view.get("meta", INODE_KEY) is not None:
            # With the old inode, the next start would take the directory for a copy.
            inode = META.seal(INODE_KEY, b"%d" % self._copy.inode())
            self._copy.update([("meta", INODE_KEY, inode)])
        self._copy.install()

    def close(self) -> None:
        self._copy.close()

    def _copy_changed_rows(self, view: View) -> None:
        writes = (
            (table, key, view.get(table, key))
            for table, key in sorted(self._changed_rows)
            if (TABLES.index(table), key) < self._position
        )
        while batch := _take_batch(writes):
            for table, key, value in batch:
                _verify_rows(table, [(key, value or b"")])
            self._copy.update(batch)
        self._changed_rows.clear()

    def _copy_next_rows(self, view: View) -> None:
        index, start = self._position
        table = TABLES[index]
        remaining_rows = view.scan(table, start)
        if rows := _take_batch(remaining_rows):
            _verify_rows(table, rows)
            self._copy.append(table, rows)
            self.copied_rows += len(rows)
        next_row = next(remaining_rows, None)
        self._position = (index + 1, b"") if next_row is None else (index, next_row[0])


def _take_batch[Row: (tuple[bytes, bytes], Write)](rows: Iterator[Row]) -> list[Row]:
    batch = []
    size = 0
    for row in rows:
        batch.append(row)
        size += ROW_COST_BYTES + len(row[-1] or b"")
        if size >= BATCH_BYTES:
            break
    return batch


def _verify_rows(table: str, rows: Iterable[tuple[bytes, bytes]]) -> None:
    # An empty value marks a range of long keys, and has no checksum.
    if table in _CHECKS and not _CHECKS[table](row for row in rows if row[1]):
        raise Corrupt(f"A row of table {table} is corrupt.")
