"""Maps object keys of up to 1,024 bytes to LMDB keys of at most 511, preserving their order.

- A key of up to `SEGMENT` bytes is stored at `base + key`, where `base` is the bucket id.
- For a longer key, a hash of the first segment is the base of a nested range with the remainder.
- A marker row at `base + segment + NUL` points to that range.

Object keys contain no NUL, so a marker sorts directly after the key that equals its segment. A scan
that descends at each marker therefore visits all keys in byte order.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import groupby, repeat

from dynamo.kernel.storage.disk.engine import Transaction, View, after_prefix

BASE_BYTES = 8
SEGMENT = 470
MARK = b"\x00"
"""The last byte of a marker's row key."""


def row(base: bytes, key: bytes) -> bytes:
    """Return the row key of `key` under `base`."""
    while len(key) > SEGMENT:
        base = _range_of(base, key[:SEGMENT])
        key = key[SEGMENT:]
    return base + key


def mark(txn: Transaction, table: str, base: bytes, key: bytes) -> bytes:
    """Write the marker rows that `walk` needs to find a long key. Return the row key of `key`."""
    while len(key) > SEGMENT:
        marker = base + key[:SEGMENT] + MARK
        if txn.get(table, marker) is None:
            txn.put(table, marker, b"")
        base = _range_of(base, key[:SEGMENT])
        key = key[SEGMENT:]
    return base + key


def has_prefix(view: View, table: str, base: bytes, prefix: bytes) -> bool:
    """Return True if a key under `base` begins with `prefix`. This is quicker than `walk`."""
    start = row(base, prefix)
    return next(view.keys(table, start), b"").startswith(start)


def walk(view: View, table: str, base: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys under `base` from `start` on, in byte order, with the values of their rows."""
    if len(start) > SEGMENT:
        segment = start[:SEGMENT]
        for suffix, value in walk(view, table, _range_of(base, segment), start[SEGMENT:]):
            yield segment + suffix, value
        first_row = base + segment + MARK + MARK
    else:
        first_row = base + start
    for stored_key, value in view.scan(table, first_row, after_prefix(base)):
        key = stored_key[len(base) :]
        if key.endswith(MARK):
            segment = key[:-1]
            for suffix, nested_value in walk(view, table, _range_of(base, segment)):
                yield segment + suffix, nested_value
        else:
            yield key, value


def list_bases(view: View, table: str) -> Iterator[bytes]:
    """Yield the bucket ids that have rows in a table, and the bases of nested ranges."""
    start: bytes | None = b""
    while start is not None and (row := next(view.keys(table, start), None)):
        yield row[:BASE_BYTES]
        start = after_prefix(row[:BASE_BYTES])


class Ranges:
    """Maps the nested ranges of long keys back to their buckets during a full table scan."""

    def __init__(self) -> None:
        self._heads: dict[bytes, tuple[bytes, bytes]] = {}
        """The parent base and key segment of each nested range."""

    def add(self, marker: bytes) -> None:
        """Register the nested range that a marker row points to."""
        base = marker[:BASE_BYTES]
        segment = marker[BASE_BYTES : -len(MARK)]
        self._heads[_range_of(base, segment)] = base, segment

    def origin(self, base: bytes) -> tuple[bytes, bytes]:
        """Return a range's bucket id and the common prefix of its keys."""
        key_prefix = b""
        while base in self._heads:
            base, segment = self._heads[base]
            key_prefix = segment + key_prefix
        return base, key_prefix


def walk_tables(
    view: View, tables: Sequence[str], base: bytes, start: bytes
) -> Iterator[tuple[bytes, dict[str, bytes]]]:
    """Like `walk`, but yield each key of several tables once, with its values in their order."""
    walks = [zip(walk(view, table, base, start), repeat(table)) for table in tables]
    for key, group in groupby(merge(*walks, key=lambda item: item[0][0]), lambda item: item[0][0]):
        yield key, {table: value for (_, value), table in group}


def _range_of(base: bytes, segment: bytes) -> bytes:
    return hashlib.blake2b(base + segment, digest_size=len(base)).digest()


def bases_in(view: View, table: str) -> Iterator[bytes]:
    """Yield the distinct 8-byte row key prefixes of a table, in order."""
    start: bytes | None = b""
    while start is not None and (stored_key := next(view.keys(table, start), None)) is not None:
        yield stored_key[:BASE_BYTES]
        start = after_prefix(stored_key[:BASE_BYTES])
