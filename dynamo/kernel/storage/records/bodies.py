"""The bodies of small files, which are stored apart from their records.

Most reads of a record do not need the bytes of its versions. A replica only has to tell which
versions it has, and a listing only shows their sizes. If the bytes lay in the same row, all these
reads would load them from the disk. So a body above `INLINE_BYTES_MAX` has a row of its own in
table `bodies`. In the stored record, `Version.stripped` is then True.

LMDB stores a long value in whole pages. The first bytes of a body may stay in the record, so that
the rest fills its pages. `separate` divides a body, and `join` puts it together again.

The row key of a body begins with the stamp of its version. New bodies therefore lie side by side at
the end of the table, and many of them share the pages that a commit has to write. The rest of the
key names the version and the row of its record.

A body is stored and deleted in the same commit as the version in the record. Only a corrupt record
cannot tell which bodies it had. The scrub finds and deletes these.

Chunks of large files are files of their own (`dynamo.kernel.storage.disk.chunks`).
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterator
from functools import lru_cache
from operator import attrgetter

from msgspec.structs import replace

from dynamo.errors import Corrupt
from dynamo.kernel.model.record import Record, Version
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.row_codec import BODY, RECORD_ROWS, SEAL_BYTES

BODIES = "bodies"

INLINE_BYTES_MAX = 256
"""A body of at most this length stays in the record."""

HEAD_BYTES_MAX = 512
"""The most bytes of a longer body that stay in the record to fill the pages of the rest."""

PAGE_BYTES = 4096
OVERHEAD_BYTES = 21
"""Bytes that LMDB and the checksum need in the first page of a body."""

_PAIR = struct.Struct(">QQ")
_HEAD = _PAIR.size + 1
"""Length of the part of a body's row key that precedes the row key of the record."""

_IS_APART = attrgetter("stripped")

_NUMBER_MAX = (1 << 64) - 1

_TABLES = {"records": b"\x01", "held": b"\x02"}
"""The byte in a body's row key that stands for the table of its record."""

_TABLE_OF = {mark: table for table, mark in _TABLES.items()}


def separate(txn: Transaction, table: str, row: bytes, old: Record, new: Record) -> Record:
    """Store the long bodies of `new`, inside a job, and delete those that it no longer needs.

    Return the record to store in `row` of `table`. `old` is the record that is stored there now.
    Raises `ValueError` if a version comes without its content and is not stored yet.
    """
    before = {(v.actor, v.counter): v for v in old.versions if v.stripped} if old.versions else {}
    for version in new.versions:
        if version.stripped or len(version.body) > INLINE_BYTES_MAX:
            break
    else:
        if not before:
            return new
    versions = []
    for version in new.versions:
        # A deleted version has no body, so the row of its body goes.
        there = None if version.deleted else before.pop((version.actor, version.counter), None)
        if there is not None:
            # The body is the same, but the notes may have changed.
            version = replace(version, body=there.body, stripped=True)
        elif version.stripped:
            raise ValueError(f"The content of version {version.id} is missing.")
        elif len(version.body) > INLINE_BYTES_MAX:
            at = _head_bytes(len(version.body))
            body_row = _row(table, row, version)
            txn.put(BODIES, body_row, BODY.seal(body_row, version.body[at:]))
            version = replace(version, body=version.body[:at], stripped=True)
        versions.append(version)
    for version in before.values():
        txn.delete(BODIES, _row(table, row, version))
    return Record(new.context, tuple(versions), new.replaced)


def join(view: View, table: str, row: bytes, record: Record) -> Record:
    """Return a record with the bodies of all its versions.

    `record` is stored in `row` of `table`, or is its outline. Raises `Corrupt` if a body is damaged
    or missing.
    """
    if not any(map(_IS_APART, record.versions)):
        return record
    versions = []
    for version in record.versions:
        if version.stripped and not version.chunk_size:
            body_row = _row(table, row, version)
            data = view.get(BODIES, body_row)
            if data is None:
                raise Corrupt(f"The body of version {version.id} is missing.")
            version = replace(
                version, body=version.body + BODY.unseal(body_row, data), stripped=False
            )
        versions.append(version)
    return Record(record.context, tuple(versions), record.replaced)


def stored_apart(table: str, row: bytes, record: Record) -> Iterator[tuple[bytes, int]]:
    """Yield the row key and the length of each body of `record` in table `bodies`.

    `record` is stored in `row` of `table`.
    """
    for version in record.versions:
        if version.stripped and not version.chunk_size:
            yield _row(table, row, version), version.size - len(version.body) + SEAL_BYTES


def pages(record: Record) -> int:
    """Return about how many pages the bodies take that `record` has in memory.

    A short body is in the record, and so in a page of the index.
    """
    found = 0
    for version in record.versions:
        if len(version.body) > INLINE_BYTES_MAX:
            found += -(-len(version.body) // PAGE_BYTES)
    return found


def is_separated(record: Record) -> bool:
    """Return True if a stored record has a body in table `bodies`."""
    return any(map(_IS_APART, record.versions))


def delete_bodies(txn: Transaction, table: str, row: bytes, record: Record) -> None:
    """Delete the bodies of `record`, inside a job, because `row` of `table` is deleted."""
    for version in record.versions:
        if version.stripped:
            txn.delete(BODIES, _row(table, row, version))


def record_of(body_row: bytes) -> tuple[str, bytes]:
    """Return the table, or "" for none, and the row of the record that a body belongs to."""
    return _TABLE_OF.get(body_row[_HEAD - 1 : _HEAD], ""), body_row[_HEAD:]


def is_named(view: View, body_row: bytes) -> bool:
    """Return False if no record needs the body with the row key `body_row`.

    While the row of the record is corrupt, the answer is True.
    """
    table, row = record_of(body_row)
    data = view.get(table, row) if table else None
    if data is None:
        return False
    try:
        record = RECORD_ROWS[table].decode(row, data)
    except Corrupt:
        return True
    return any(v.stripped and _row(table, row, v) == body_row for v in record.versions)


def _row(table: str, row: bytes, version: Version) -> bytes:
    """Return the row key of the body of a version."""
    dot = (_number_of(version.actor) + version.counter) & _NUMBER_MAX
    return _PAIR.pack(version.stamp & _NUMBER_MAX, dot) + _TABLES[table] + row


@lru_cache(maxsize=4096)
def _number_of(actor: str) -> int:
    """Return a number of 64 bits that stands for an actor."""
    return int.from_bytes(hashlib.blake2b(actor.encode(), digest_size=8).digest(), "big")


def _head_bytes(size: int) -> int:
    """Return how many bytes of a body of `size` bytes stay in the record."""
    beyond = (size + OVERHEAD_BYTES) % PAGE_BYTES
    return beyond if beyond <= HEAD_BYTES_MAX and size > PAGE_BYTES - OVERHEAD_BYTES else 0
