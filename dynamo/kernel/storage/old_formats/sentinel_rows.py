"""Two rows that exist as long as the stored Merkle trees match the key index.

One is an index row for a dummy key, and the other logs its deletion as change 0. `key_index` skips
both. Releases before 0.5.0 do not maintain the stored trees, and apply the deletion in their first
transaction that changes `places`. So does every salvage. The trees are then rebuilt.
"""

from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.storage.records.key_index import (
    CHANGES,
    CHANGES_CODEC,
    PLACES,
    SENTINEL,
    SENTINEL_ROW,
)
from dynamo.kernel.storage.row_codec import FORMAT

_ROWS = (
    (CHANGES, bytes(8), CHANGES_CODEC.encode([SENTINEL])),
    # The value names another key, so that a salvage drops the row instead of reporting a lost file.
    (PLACES, SENTINEL_ROW, FORMAT + bytes(8 + row_keys.BASE_BYTES)),
)


def put_sentinel_rows(txn: Transaction) -> None:
    """Mark the stored trees as current."""
    for row in _ROWS:
        txn.put(*row)


def has_sentinel_rows(view: View) -> bool:
    """Return False if `places` may have been changed without updating the stored trees."""
    return all(view.get(table, row) == value for table, row, value in _ROWS)
