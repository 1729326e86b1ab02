"""Counts the visible files in a versioned bucket.

`BucketSize.files` includes noncurrent versions and delete markers. This module counts those hidden
records incrementally, which works because all versions of a file are on the same nodes. A full scan
initializes the count, and is repeated whenever an update may have been missed.
"""

from __future__ import annotations

from collections.abc import Iterator

import attrs
import msgspec

from dynamo.kernel.model.formats.versions import NULL, is_delete_marker, record_key, stamp_of
from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.storage.disk.engine import Transaction, View, after_prefix
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.storage.records.record_rows import RECORDS, decode_owned

SCANNED_MAX = 200
"""Records per scan step. A step always finishes its current file."""

DELETED_MAX = 1000
"""Maximum tombstones skipped in an incremental update. Beyond this, the full scan restarts."""

_ROW = b"versions:"


class VersionCount(msgspec.Struct, array_like=True):
    hidden: int = 0
    """Noncurrent versions and delete markers. Incomplete until the full scan finishes."""

    passed: bytes | None = b""
    """The last file scanned, or None once the scan is complete."""

    passed_records: int = 0
    passed_hidden: int = 0
    """Number of noncurrent versions and delete markers among the files scanned so far."""


_decode = msgspec.msgpack.Decoder(VersionCount).decode


@attrs.frozen
class OwnedVersions:
    """Reads one file's version records from local storage."""

    view: View
    bucket_id: bytes
    name: bytes

    def read(self, version_id: str) -> Record:
        row = row_keys.row(self.bucket_id, record_key(self.name.decode(), version_id).encode())
        data = self.view.get(RECORDS, row)
        return EMPTY if data is None else decode_owned(row, data)

    def walk(self) -> Iterator[tuple[str, Record]]:
        """Yield the ids and the records of the versions other than `null`, the newest first."""
        start = record_key(self.name.decode(), "").encode()
        for key, data in row_keys.walk(self.view, RECORDS, self.bucket_id, start):
            if not key.startswith(start):
                return
            yield key[len(start) :].decode(), decode_owned(row_keys.row(self.bucket_id, key), data)


def read_count(view: View, bucket_id: bytes) -> VersionCount | None:
    held = read_optional_fact(view, _ROW + bucket_id)
    return _decode(held) if held else None


def list_counted(view: View) -> list[bytes]:
    return [row.removeprefix(_ROW) for row, _ in view.scan("meta", _ROW, after_prefix(_ROW))]


def update_counts(
    txn: Transaction,
    count: VersionCount | None,
    file: OwnedVersions,
    version_id: str,
    old: Record,
    new: Record,
) -> None:
    """Update the hidden record count after a version record was stored."""
    is_new, count = count is None, count or VersionCount()
    others: list[tuple[str, Record]] = []
    for number, (other_id, record) in enumerate(file.walk()):
        if number > DELETED_MAX:
            count = VersionCount(count.hidden)
            break
        if other_id != version_id and record.siblings():
            others.append((other_id, record))
            break
    if version_id != NULL:
        others.append((NULL, file.read(NULL)))
    records = bool(new.siblings()) - bool(old.siblings())
    hidden = records - _exists([*others, (version_id, new)]) + _exists([*others, (version_id, old)])
    count.hidden += hidden
    if count.passed is None or file.name <= count.passed:
        count.passed_records += records
        count.passed_hidden += hidden
    if is_new:
        advance(txn, file.bucket_id, count)  # One step covers a new bucket.
    elif records or hidden or count.passed == b"":
        _store(txn, file.bucket_id, count)


def advance(txn: Transaction, bucket_id: bytes, count: VersionCount) -> None:
    """Run one step of the full scan, and store the count."""
    scanned = 0
    while count.passed is not None and scanned < SCANNED_MAX:
        key, _ = next(row_keys.walk(txn, RECORDS, bucket_id, count.passed + b"\1"), (None, None))
        if key is None:
            count.passed, count.hidden = None, count.passed_hidden
            break
        count.passed = key.partition(b"\0")[0]
        file = OwnedVersions(txn, bucket_id, count.passed)
        newest = [(NULL, file.read(NULL))]
        records = len(newest[0][1].siblings()[:1])
        for version_id, record in file.walk():
            scanned += 1
            if record.siblings():
                records += 1
                newest[1:] = newest[1:] or [(version_id, record)]
        scanned += 1
        count.passed_records += records
        count.passed_hidden += records - _exists(newest)
    _store(txn, bucket_id, count)


def _exists(versions: list[tuple[str, Record]]) -> bool:
    """Return True if there is a newest live version and it is not a delete marker."""
    live = [(name, record.siblings()[0]) for name, record in versions if record.siblings()]
    null = next((version for name, version in live if name == NULL), None)
    name, current = min(((n, v) for n, v in live if n != NULL), default=("", null))
    if null is not None and name and null.stamp > stamp_of(name):
        current = null
    return current is not None and not is_delete_marker(current)


def _store(txn: Transaction, bucket_id: bytes, count: VersionCount) -> None:
    if count.passed is None and count.passed_records <= 0:
        txn.delete("meta", _ROW + bucket_id)
    else:
        write_fact(txn, _ROW + bucket_id, msgspec.msgpack.encode(count))
