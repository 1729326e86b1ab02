"""The number of files in a bucket with versioning, as people count them.

`BucketSize.files` counts each version and each delete marker. Here a node counts how many of those
are *hidden*: all but the current versions of files that exist. All versions of a file lie on the
same nodes, so each change of a record can tell what it does to that number.

A store may have versions from before this count. So a *pass* through the bucket's files finds the
true number once, and again whenever the count may have missed something.
"""

from __future__ import annotations

from collections.abc import Iterator

import attrs
import msgspec

from dynamo.kernel.model.formats.versions import NULL, is_delete_marker, record_key, stamp_of
from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.storage.disk.engine import Transaction, View, after_prefix
from dynamo.kernel.storage.facts import read_sound_fact, write_fact
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.storage.records.record_rows import RECORDS, decode_owned

PASSED_MAX = 200
"""Records after which a step of the pass ends, at the end of a file."""

DELETED_MAX = 1000
"""Deleted versions of a file that a change looks past. Beyond that the pass begins anew."""

_ROW = b"versions:"


class VersionCount(msgspec.Struct, array_like=True):
    """The count of a bucket."""

    hidden: int = 0
    """Until the pass has ended, this lacks what was there before."""

    passed: bytes | None = b""
    """The last file that the pass has reached, None after its end."""

    passed_records: int = 0
    passed_hidden: int = 0
    """The live records of the files up to there, and the hidden ones among them."""


_decode = msgspec.msgpack.Decoder(VersionCount).decode


@attrs.frozen
class OwnedVersions:
    """The owned records of the versions of one file."""

    view: View
    bucket_id: bytes
    name: bytes

    def read(self, version_id: str) -> Record:
        """Return the record of a version."""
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
    """Return the count of a bucket, None if it has none."""
    held = read_sound_fact(view, _ROW + bucket_id)
    return _decode(held) if held else None


def list_counted(view: View) -> list[bytes]:
    """Return the ids of the buckets that have a count."""
    return [row.removeprefix(_ROW) for row, _ in view.scan("meta", _ROW, after_prefix(_ROW))]


def note_change(
    txn: Transaction,
    count: VersionCount | None,
    file: OwnedVersions,
    version_id: str,
    old: Record,
    new: Record,
) -> None:
    """Count the change of an owned record of a file, after it is stored."""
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
        advance(txn, file.bucket_id, count)  # A new bucket needs no further step.
    elif records or hidden or count.passed == b"":
        _store(txn, file.bucket_id, count)


def advance(txn: Transaction, bucket_id: bytes, count: VersionCount) -> None:
    """Do a step of the pass, and store the count."""
    looked = 0
    while count.passed is not None and looked < PASSED_MAX:
        key, _ = next(row_keys.walk(txn, RECORDS, bucket_id, count.passed + b"\1"), (None, None))
        if key is None:
            count.passed, count.hidden = None, count.passed_hidden
            break
        count.passed = key.partition(b"\0")[0]
        file = OwnedVersions(txn, bucket_id, count.passed)
        newest = [(NULL, file.read(NULL))]
        records = len(newest[0][1].siblings()[:1])
        for version_id, record in file.walk():
            looked += 1
            if record.siblings():
                records += 1
                newest[1:] = newest[1:] or [(version_id, record)]
        looked += 1
        count.passed_records += records
        count.passed_hidden += records - _exists(newest)
    _store(txn, bucket_id, count)


def _exists(versions: list[tuple[str, Record]]) -> bool:
    """Return True if the newest live one of some versions has content."""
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
