"""Stores the bodies of small files in table `bodies`, so that metadata reads need not load them.

A body above `INLINE_BYTES_MAX` gets its own row, and the stored version has `stripped` set. LMDB
allocates whole pages for long values, so a short prefix may stay in the record to save a page.

Row keys begin with the version's timestamp, so new bodies are appended and share dirty pages. A
body is written and deleted in the same commit as its version. The scrub deletes the bodies that
corrupt records leave behind.
"""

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
"""The longest body prefix that is kept in the record to save a page."""

PAGE_BYTES = 4096
OVERHEAD_BYTES = 21
"""Bytes that LMDB and the checksum need in the first page of a body."""

_PAIR = struct.Struct(">QQ")
_ROW_PREFIX_BYTES = _PAIR.size + 1
"""Length of the part of a body's row key that precedes the row key of the record."""

_IS_STRIPPED = attrgetter("stripped")

_NUMBER_MAX = (1 << 64) - 1

_TABLE_TAGS = {"records": b"\x01", "held": b"\x02"}
"""The byte in a body's row key that identifies the table of its record."""

_TABLES_BY_TAG = {tag: table for table, tag in _TABLE_TAGS.items()}


def store_bodies_separately(
    txn: Transaction, table: str, row: bytes, old: Record, new: Record
) -> Record:
    """Write the long bodies of `new`, delete obsolete ones of `old`, and return the row's record.

    Raises `ValueError` if a version that is not stored yet lacks its content.
    """
    old_versions = (
        {(v.actor, v.counter): v for v in old.versions if v.stripped} if old.versions else {}
    )
    for version in new.versions:
        if version.stripped or len(version.body) > INLINE_BYTES_MAX:
            break
    else:
        if not old_versions:
            return new
    versions = []
    for version in new.versions:
        # The body of a deleted version stays in `old_versions` and is deleted below.
        old_version = (
            None if version.deleted else old_versions.pop((version.actor, version.counter), None)
        )
        if old_version is not None:
            # The body is unchanged, but the mutable metadata may differ.
            version = replace(version, body=old_version.body, stripped=True)
        elif version.stripped:
            raise ValueError(f"The content of version {version.id} is missing.")
        elif len(version.body) > INLINE_BYTES_MAX:
            body = version.body
            version = strip_long_body(version)
            body_row = _body_row_key(table, row, version)
            txn.put(BODIES, body_row, BODY.seal(body_row, body[len(version.body) :]))
        versions.append(version)
    for version in old_versions.values():
        txn.delete(BODIES, _body_row_key(table, row, version))
    return Record(new.context, tuple(versions), new.replaced)


def strip_long_body(version: Version) -> Version:
    """Return a version as its record's row stores it."""
    size = len(version.body)
    if size <= INLINE_BYTES_MAX:
        return version
    return replace(version, body=version.body[: _inline_body_bytes(size)], stripped=True)


def load_bodies(view: View, table: str, row: bytes, record: Record) -> Record:
    """Return a stored record with its bodies loaded. Raises `Corrupt` if one is bad or missing."""
    if not any(map(_IS_STRIPPED, record.versions)):
        return record
    versions = []
    for version in record.versions:
        if version.stripped and not version.chunk_size:
            body_row = _body_row_key(table, row, version)
            data = view.get(BODIES, body_row)
            if data is None:
                raise Corrupt(f"The body of version {version.id} is missing.")
            version = replace(
                version, body=version.body + BODY.unseal(body_row, data), stripped=False
            )
        versions.append(version)
    return Record(record.context, tuple(versions), record.replaced)


def list_body_rows(table: str, row: bytes, record: Record) -> Iterator[tuple[bytes, int]]:
    """Yield the row key and length of each of a stored record's rows in table `bodies`."""
    for version in record.versions:
        if version.stripped and not version.chunk_size:
            yield _body_row_key(table, row, version), version.size - len(version.body) + SEAL_BYTES


def count_pages(record: Record) -> int:
    """Estimate the LMDB pages that a record's loaded bodies occupy, excluding inline ones."""
    sizes = [len(version.body) for version in record.versions]
    return sum(-(-size // PAGE_BYTES) for size in sizes if size > INLINE_BYTES_MAX)


def has_body_rows(record: Record) -> bool:
    """Return True if a stored record has a body in table `bodies`."""
    return any(map(_IS_STRIPPED, record.versions))


def locate_record(body_row: bytes) -> tuple[str, bytes]:
    """Return the table, or "" for none, and the row of the record that a body belongs to."""
    return _TABLES_BY_TAG.get(body_row[_ROW_PREFIX_BYTES - 1 : _ROW_PREFIX_BYTES], ""), body_row[
        _ROW_PREFIX_BYTES:
    ]


def is_referenced(view: View, body_row: bytes) -> bool:
    """Return True if a body's record references it, or is corrupt and so might."""
    table, row = locate_record(body_row)
    try:
        record = RECORD_ROWS[table].read(view, row) if table else None
    except Corrupt:
        return True
    return record is not None and body_row in dict(list_body_rows(table, row, record))


def _body_row_key(table: str, row: bytes, version: Version) -> bytes:
    """Return the row key of the body of a version."""
    dot = (_hash_actor(version.actor) + version.counter) & _NUMBER_MAX
    return _PAIR.pack(version.stamp & _NUMBER_MAX, dot) + _TABLE_TAGS[table] + row


@lru_cache(maxsize=4096)
def _hash_actor(actor: str) -> int:
    """Return a 64-bit hash of an actor name."""
    return int.from_bytes(hashlib.blake2b(actor.encode(), digest_size=8).digest(), "big")


def _inline_body_bytes(size: int) -> int:
    """Return how many bytes of a body of `size` bytes stay in the record."""
    excess_bytes = (size + OVERHEAD_BYTES) % PAGE_BYTES
    return (
        excess_bytes if excess_bytes <= HEAD_BYTES_MAX and size > PAGE_BYTES - OVERHEAD_BYTES else 0
    )
