"""Tracks bytes shared by restored versions, so that they count once towards a bucket's size.

A restored version shares the content of its origin version. Among the live versions with one
origin, including the origin itself, all but one are duplicates ("repeated"). The `meta` table has a
count for each origin and a byte total for each bucket.
"""

from __future__ import annotations

import struct
from hashlib import blake2b

from dynamo.features.versioning.rules.history import RESTORED
from dynamo.features.versioning.version_counts import OwnedVersions
from dynamo.kernel.model.record import Record, Version
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.facts import read_optional_fact, write_fact

_OF_BUCKET = b"repeated:"
_OF_ORIGIN = b"origin:"
_NUMBERS = struct.Struct(">qq")


def repeated_bytes(view: View, bucket_id: bytes) -> int:
    """Return the bytes that restores have duplicated in this node's share of a bucket."""
    return _read(view, _OF_BUCKET + bucket_id)[1]


def update_counts(
    txn: Transaction, file: OwnedVersions, version_id: str, old: Record, new: Record
) -> None:
    """Update the duplicate byte count after a version record was stored."""
    old_version = _live(old)
    new_version = _live(new)
    for version, delta in ((old_version, -1), (new_version, 1)):
        if version is None or not version.size:
            continue
        origin = version.meta.get(RESTORED)
        if origin or _read(txn, _OF_BUCKET + file.bucket_id)[0]:
            _count(txn, file, origin or version_id, version.size, delta if origin else 0)


def _count(txn: Transaction, file: OwnedVersions, origin: str, size: int, delta: int) -> None:
    """Adjust the number of versions restored from one original, and their duplicate bytes."""
    origin_digest = blake2b(
        b"%b\0%b\0%d" % (file.name, origin.encode(), size), digest_size=16
    ).digest()
    row = _OF_ORIGIN + file.bucket_id + origin_digest
    total_row = _OF_BUCKET + file.bucket_id
    count, old_bytes = _read(txn, row)
    if not count and delta <= 0:
        return
    origin_version = _live(file.read(origin))
    has_origin = origin_version is not None and origin_version.size == size
    new_bytes = max(count + delta + has_origin - 1, 0) * size
    total_count, total_bytes = _read(txn, total_row)
    _write(txn, row, count + delta, new_bytes)
    _write(txn, total_row, total_count + delta, max(total_bytes + new_bytes - old_bytes, 0))


def _live(record: Record) -> Version | None:
    return next(iter(record.siblings()), None)


def _read(view: View, row: bytes) -> tuple[int, int]:
    """Return a row's (restored versions, duplicate bytes), or zeros if it is corrupt."""
    return _NUMBERS.unpack(read_optional_fact(view, row) or bytes(_NUMBERS.size))


def _write(txn: Transaction, row: bytes, count: int, duplicate_bytes: int) -> None:
    if count > 0:
        write_fact(txn, row, _NUMBERS.pack(count, duplicate_bytes))
    else:
        txn.delete("meta", row)
