"""A Merkle tree in a table of the store, which is updated in the transaction of each change.

An item has a position and a 64-bit digest. A *range* consists of the items whose positions begin
with some hexadecimal digits, its *prefix*. Each range down to `depth` digits has a row with its
item count and the sum of their digests, so a change rewrites one row on each level.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

import attrs

from dynamo.kernel.merkle import MASK
from dynamo.kernel.storage.disk.engine import Transaction, View, prefix_upper_bound, scan_prefix
from dynamo.kernel.storage.row_codec import RowCodec

TABLE = "bucket_index"

_SUM_CODEC = RowCodec(tuple[int, int], TABLE)


class RangeDigestSum(NamedTuple):
    """The number of items in a range and the sum of their digests, or a change of both."""

    items: int = 0
    digest: int = 0

    def plus(self, other: RangeDigestSum) -> RangeDigestSum:
        return RangeDigestSum(self.items + other.items, (self.digest + other.digest) & MASK)


@attrs.frozen
class HashTree:
    """The rows of one tree. Methods that read sums raise `Corrupt`."""

    item_tag: bytes
    """The first byte of the item rows. The tree's user defines their values."""

    sum_tag: bytes
    depth: int

    def leaf_of(self, position: bytes) -> str:
        """Return the prefix of the smallest range with this position."""
        return position.hex()[: self.depth]

    def read_sum(self, view: View, prefix: str = "") -> RangeDigestSum:
        return RangeDigestSum(*_SUM_CODEC.read(view, self._sum_row(prefix)) or ())

    def split_range(self, view: View, prefix: str) -> dict[str, RangeDigestSum]:
        """Return the non-empty ranges on the next level, by prefix. A leaf has none."""
        start = self.sum_tag + bytes([len(prefix) + 1]) + prefix.encode()
        rows = scan_prefix(view, TABLE, start)
        return {
            row[2:].decode(): RangeDigestSum(*_SUM_CODEC.decode(row, data)) for row, data in rows
        }

    def cover_range(
        self, view: View, items_max: int, prefix: str = ""
    ) -> Iterator[tuple[str, RangeDigestSum]]:
        """Divide a range into the largest ranges that are leaves or have at most `items_max`."""
        for child, range_sum in self.split_range(view, prefix).items():
            if range_sum.items <= items_max or len(child) == self.depth:
                yield child, range_sum
            else:
                yield from self.cover_range(view, items_max, child)

    def scan(self, view: View, prefix: str, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yield the item rows of a range, from the position `start` on."""
        width = len(prefix) + len(prefix) % 2
        first_position = bytes.fromhex(prefix.ljust(width, "0"))
        last_position = bytes.fromhex(prefix.ljust(width, "f"))
        stop = prefix_upper_bound(self.item_tag + last_position)
        return view.scan(TABLE, self.item_tag + max(first_position, start), stop)

    def add_sums(self, txn: Transaction, changes: Mapping[str, RangeDigestSum]) -> None:
        """Apply changes of leaves, given by prefix, to them and to all ranges above."""
        while changes:
            parents: dict[str, RangeDigestSum] = {}
            for prefix, change in changes.items():
                row = self._sum_row(prefix)
                range_sum = self.read_sum(txn, prefix).plus(change)
                if range_sum.items:
                    _SUM_CODEC.write(txn, row, (range_sum.items, range_sum.digest))
                else:
                    txn.delete(TABLE, row)
                if prefix:
                    parents[prefix[:-1]] = change.plus(parents.get(prefix[:-1], RangeDigestSum()))
            changes = parents

    def _sum_row(self, prefix: str) -> bytes:
        return self.sum_tag + bytes([len(prefix)]) + prefix.encode()
