"""Maps object keys of up to 1,024 bytes to LMDB keys of at most 511, preserving their order.

- A key of up to `SEGMENT_BYTES` bytes is stored at `base + key`, where `base` is the bucket id.
- For a longer key, a hash of the first segment is the base of a nested range with the remainder.
- A marker row at `base + segment + NUL` points to that range.

Object keys contain no NUL, so a marker sorts directly after the key that equals its segment. A scan
that descends at each marker therefore visits all keys in byte order.
"""

import hashlib
from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import groupby, repeat

from dynamo.kernel.storage.disk.engine import Transaction, View, prefix_upper_bound

BASE_BYTES = 8
SEGMENT_BYTES = 470
MARKER_BYTE = b"\x00"
"""The last byte of a marker's row key."""


def row_key(base: bytes, key: bytes) -> bytes:
    """Return the row key of `key` under `base`."""
    while len(key) > SEGMENT_BYTES:
        base = _nested_base(base, key[:SEGMENT_BYTES])
        key = key[SEGMENT_BYTES:]
    return base + key


def put_long_key_markers(txn: Transaction, table: str, base: bytes, key: bytes) -> bytes:
    """Write the marker rows that `walk_keys` needs to find a long key. Return its row key."""
    while len(key) > SEGMENT_BYTES:
        marker = base + key[:SEGMENT_BYTES] + MARKER_BYTE
        if txn.get(table, marker) is None:
            txn.put(table, marker, b"")
        base = _nested_base(base, key[:SEGMENT_BYTES])
        key = key[SEGMENT_BYTES:]
    return base + key


def has_prefix(view: View, table: str, base: bytes, prefix: bytes) -> bool:
    """Return True if a key under `base` begins with `prefix`. This is quicker than `walk_keys`."""
    start = row_key(base, prefix)
    return next(view.keys(table, start), b"").startswith(start)


def walk_keys(
    view: View, table: str, base: bytes, start: bytes = b""
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys under `base` from `start` on, in byte order, with the values of their rows."""
    if len(start) > SEGMENT_BYTES:
        segment = start[:SEGMENT_BYTES]
        for suffix, value in walk_keys(
            view, table, _nested_base(base, segment), start[SEGMENT_BYTES:]
        ):
            yield segment + suffix, value
        first_row = base + segment + MARKER_BYTE + MARKER_BYTE
    else:
        first_row = base + start
    for stored_key, value in view.scan(table, first_row, prefix_upper_bound(base)):
        key = stored_key[len(base) :]
        if key.endswith(MARKER_BYTE):
            segment = key[:-1]
            for suffix, nested_value in walk_keys(view, table, _nested_base(base, segment)):
                yield segment + suffix, nested_value
        else:
            yield key, value


class LongKeyRangeResolver:
    """Maps the nested ranges of long keys back to their buckets during a full table scan."""

    def __init__(self) -> None:
        self._parents: dict[bytes, tuple[bytes, bytes]] = {}
        """The parent base and key segment of each nested range."""

    def add(self, marker: bytes) -> None:
        """Register the nested range that a marker row points to."""
        base = marker[:BASE_BYTES]
        segment = marker[BASE_BYTES : -len(MARKER_BYTE)]
        self._parents[_nested_base(base, segment)] = base, segment

    def resolve_base(self, base: bytes) -> tuple[bytes, bytes]:
        """Return a range's bucket id and the common prefix of its keys."""
        key_prefix = b""
        while base in self._parents:
            base, segment = self._parents[base]
            key_prefix = segment + key_prefix
        return base, key_prefix


def walk_tables(
    view: View, tables: Sequence[str], base: bytes, start: bytes
) -> Iterator[tuple[bytes, dict[str, bytes]]]:
    """Like `walk_keys`, but yield each key of several tables once, with its values in order."""
    walks = [zip(walk_keys(view, table, base, start), repeat(table)) for table in tables]
    for key, group in groupby(merge(*walks, key=lambda item: item[0][0]), lambda item: item[0][0]):
        yield key, {table: value for (_, value), table in group}


def _nested_base(base: bytes, segment: bytes) -> bytes:
    return hashlib.blake2b(base + segment, digest_size=len(base)).digest()


def scan_bases(view: View, table: str) -> Iterator[bytes]:
    """Yield the bucket ids that have rows in a table, and the bases of nested ranges, in order."""
    start: bytes | None = b""
    while start is not None and (stored_key := next(view.keys(table, start), None)) is not None:
        yield stored_key[:BASE_BYTES]
        start = prefix_upper_bound(stored_key[:BASE_BYTES])
