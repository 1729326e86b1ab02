"""The rows that commits have changed since a snapshot, for `moving_scan`."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

CHANGED_BYTES_MAX = 64 << 20
"""The memory for the rows that change between two steps. Beyond it, the scan must start over."""

ROW_OVERHEAD_BYTES = 200


class RowBeforeImages:
    """The values that the changed rows of `tables` had when `Engine.track_changes` was called.

    It may also list unchanged rows, for example those of a failed commit.
    """

    def __init__(self, tables: Sequence[str]) -> None:
        self._tables = tables
        self._size = 0
        self.old_values: dict[tuple[str, bytes], bytes | None] = {}
        self.has_overflowed = False

    def add(self, writes: Iterable[tuple[str, bytes, bytes | None]]) -> None:
        """Note the table, key and previous value of each write."""
        if self.has_overflowed:
            return
        for table, key, old_value in writes:
            if table in self._tables and (table, key) not in self.old_values:
                self.old_values[table, key] = old_value
                self._size += ROW_OVERHEAD_BYTES + len(key) + len(old_value or b"")
        if self._size > CHANGED_BYTES_MAX:
            self.has_overflowed = True
            self.old_values.clear()
