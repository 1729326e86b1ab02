"""Tracks bytes shared by restored versions, so that they count once towards a bucket's size.

A restored version shares the content of its origin version. Among the live versions with one
origin, including the origin itself, all but one are duplicates ("repeated"). The `meta` table has a
count for each origin and a byte total for each bucket.
"""

import struct
from hashlib import blake2b

from dynamo.features.versioning.rules.history import RESTORED
from dynamo.features.versioning.version_counts import LocalVersionReader
from dynamo.kernel.model.record import Record, Version
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.facts import read_optional_fact, write_fact

_BUCKET_ROW_PREFIX = b"repeated:"
_ORIGIN_ROW_PREFIX = b"origin:"
_ROW_FORMAT = struct.Struct(">qq")


def repeated_bytes(view: View, bucket_id: bytes) -> int:
    """Return the bytes that restores have duplicated in this node's share of a bucket."""
    return _read_counts(view, _BUCKET_ROW_PREFIX + bucket_id)[1]


def update_counts(
    txn: Transaction, file: LocalVersionReader, version_id: str, old: Record, new: Record
) -> None:
    """Update the duplicate byte count after a version record was stored."""
    old_version = _live_version(old)
    new_version = _live_version(new)
    for version, delta in ((old_version, -1), (new_version, 1)):
        if version is None or not version.size:
            continue
        origin = version.meta.get(RESTORED)
        if origin or _read_counts(txn, _BUCKET_ROW_PREFIX + file.bucket_id)[0]:
            _adjust_origin_counts(
                txn, file, origin or version_id, version.size, delta if origin else 0
            )


def _adjust_origin_counts(
    txn: Transaction, file: LocalVersionReader, origin: str, size: int, delta: int
) -> None:
    """Adjust the number of versions restored from one original, and their duplicate bytes."""
    origin_digest = blake2b(
        b"%b\0%b\0%d" % (file.name, origin.encode(), size), digest_size=16
    ).digest()
    row = _ORIGIN_ROW_PREFIX + file.bucket_id + origin_digest
    total_row = _BUCKET_ROW_PREFIX + file.bucket_id
    count, old_bytes = _read_counts(txn, row)
    if not count and delta <= 0:
        return
    origin_version = _live_version(file.read(origin))
    has_origin = origin_version is not None and origin_version.size == size
    new_bytes = max(count + delta + has_origin - 1, 0) * size
    total_count, total_bytes = _read_counts(txn, total_row)
    _write_counts(txn, row, count + delta, new_bytes)
    _write_counts(txn, total_row, total_count + delta, max(total_bytes + new_bytes - old_bytes, 0))


def _live_version(record: Record) -> Version | None:
    return next(iter(record.siblings()), None)


def _read_counts(view: View, row: bytes) -> tuple[int, int]:
    """Return a row's (restored versions, duplicate bytes), or zeros if it is corrupt."""
    return _ROW_FORMAT.unpack(read_optional_fact(view, row) or bytes(_ROW_FORMAT.size))


def _write_counts(txn: Transaction, row: bytes, count: int, duplicate_bytes: int) -> None:
    if count > 0:
        write_fact(txn, row, _ROW_FORMAT.pack(count, duplicate_bytes))
    else:
        txn.delete("meta", row)
