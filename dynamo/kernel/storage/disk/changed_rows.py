"""The rows that commits have changed since a snapshot, for `moving_scan` and for compaction."""

from collections.abc import Iterable, Sequence

from dynamo.errors import Overloaded

CHANGED_BYTES_MAX = 64 << 20
"""The memory for the rows that change between two steps. Beyond it, the scan must start over."""

ROW_OVERHEAD_BYTES = 200

CHANGED_KEYS_MAX = CHANGED_BYTES_MAX // ROW_OVERHEAD_BYTES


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


class ChangedKeys:
    """The table and key of each changed row. Like `RowBeforeImages`, but without the values."""

    def __init__(self) -> None:
        self._keys: set[tuple[str, bytes]] = set()

    def add(self, writes: Iterable[tuple[str, bytes, bytes | None]]) -> None:
        if len(self._keys) <= CHANGED_KEYS_MAX:
            self._keys.update([(table, key) for table, key, _ in writes])

    def take(self) -> set[tuple[str, bytes]]:
        """Return the rows since the last call. Call this between commits.

        Raises `Overloaded` if there were too many to remember.
        """
        if len(self._keys) > CHANGED_KEYS_MAX:
            raise Overloaded("list of changed rows")
        keys, self._keys = self._keys, set()
        return keys
