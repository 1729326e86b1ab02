"""A long scan with the result of a snapshot, which does not keep one open.

LMDB reuses no page that was freed after its oldest snapshot began, so each commit would enlarge the
file for good. This scan takes a new snapshot for each step instead. It then corrects the rows that
it has passed and that have changed since, so its result is that of its last snapshot.
"""

from collections.abc import Iterator, Sequence

from dynamo.kernel.storage.disk.changed_rows import RowBeforeImages
from dynamo.kernel.storage.disk.engine import View

SignedRow = tuple[str, bytes, bytes, int]
"""A table, key and value, then 1 to count that row or -1 to take it back."""


class CrossSnapshotScan:
    """The position of a scan of `tables`. Each step calls `correct_passed_rows`, and then
    `next_rows`."""

    def __init__(self, tables: Sequence[str]) -> None:
        self._tables = tables
        self._position = 0, b""
        """The table index and the key of the last row that was passed."""

    def correct_passed_rows(self, view: View, changes: RowBeforeImages) -> Iterator[SignedRow]:
        """Yield what turns the passed rows of the previous snapshot into those of `view`."""
        for (table, key), old_value in changes.old_values.items():
            if (self._tables.index(table), key) <= self._position:
                if old_value is not None:
                    yield table, key, old_value, -1
                if (new_value := view.get(table, key)) is not None:
                    yield table, key, new_value, 1

    def next_rows(self, view: View) -> Iterator[SignedRow]:
        """Yield the remaining rows. The caller may stop after any of them."""
        position = self._position
        for index, table in list(enumerate(self._tables))[position[0] :]:
            for key, value in view.scan(table, position[1] if index == position[0] else b""):
                if (index, key) > position:
                    self._position = index, key
                    yield table, key, value, 1
