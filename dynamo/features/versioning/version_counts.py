"""Counts the visible files in a versioned bucket.

`BucketSize.files` includes noncurrent versions and delete markers. This module counts those hidden
records incrementally, which works because all versions of a file are on the same nodes. A full scan
initializes the count, and is repeated whenever an update may have been missed.
"""

from collections.abc import Iterator

import attrs
import msgspec

from dynamo.features.versioning.deleted_runs import TombstoneRangeIndex
from dynamo.kernel.model.formats.versions import NULL, is_delete_marker, record_key, stamp_of
from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.storage.disk.engine import Transaction, View, scan_prefix
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.storage.records.record_rows import RECORDS, decode_owned

SCANNED_MAX = 200
"""Records per scan step. A step always finishes its current file."""

DELETED_MAX = 1000
"""Maximum tombstones read in an incremental update. Beyond this, the full scan restarts."""

REMEMBERED_MIN = 16
"""A shorter run of tombstones is read again by the next update."""

_ROW_PREFIX = b"versions:"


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
class LocalVersionReader:
    """Reads one file's version records from local storage."""

    view: View
    bucket_id: bytes
    name: bytes

    def read(self, version_id: str) -> Record:
        row = row_keys.row_key(self.bucket_id, self.key_of(version_id))
        data = self.view.get(RECORDS, row)
        return EMPTY if data is None else decode_owned(row, data)

    def key_of(self, version_id: str) -> bytes:
        return record_key(self.name.decode(), version_id).encode()

    def walk(self, after: bytes = b"") -> Iterator[tuple[str, Record]]:
        """Yield the ids and the records of the versions other than `null`, the newest first."""
        prefix = self.key_of("")
        start_key = max(prefix, after + b"\0")
        for key, data in row_keys.walk_keys(self.view, RECORDS, self.bucket_id, start_key):
            if not key.startswith(prefix):
                return
            yield (
                key[len(prefix) :].decode(),
                decode_owned(row_keys.row_key(self.bucket_id, key), data),
            )


def read_count(view: View, bucket_id: bytes) -> VersionCount | None:
    encoded_count = read_optional_fact(view, _ROW_PREFIX + bucket_id)
    return _decode(encoded_count) if encoded_count else None


def list_counted_buckets(view: View) -> list[bytes]:
    return [row.removeprefix(_ROW_PREFIX) for row, _ in scan_prefix(view, "meta", _ROW_PREFIX)]


def update_counts(
    txn: Transaction,
    count: VersionCount | None,
    file: LocalVersionReader,
    version_id: str,
    old: Record,
    new: Record,
    runs: TombstoneRangeIndex,
) -> None:
    """Update the hidden record count after a version record was stored."""
    if not (old.siblings() or new.siblings()):
        return
    is_new = count is None
    count = count or VersionCount()
    other_versions, run_end, skipped_count = _find_newest_other(file, version_id, runs)
    run = (file.key_of(""), run_end) if skipped_count >= REMEMBERED_MIN else None
    runs.note_change(txn, (file.bucket_id, file.key_of(version_id), old, new), run)
    if skipped_count > DELETED_MAX:
        count = VersionCount(count.hidden)
    if version_id != NULL:
        other_versions.append((NULL, file.read(NULL)))
    record_delta = bool(new.siblings()) - bool(old.siblings())
    hidden_delta = (
        record_delta
        - _is_file_visible([*other_versions, (version_id, new)])
        + _is_file_visible([*other_versions, (version_id, old)])
    )
    count.hidden += hidden_delta
    if count.passed is None or file.name <= count.passed:
        count.passed_records += record_delta
        count.passed_hidden += hidden_delta
    if is_new:
        advance_scan(txn, file.bucket_id, count)  # One step covers a new bucket.
    elif record_delta or hidden_delta or count.passed == b"":
        _store_count(txn, file.bucket_id, count)


def _find_newest_other(
    file: LocalVersionReader, version_id: str, runs: TombstoneRangeIndex
) -> tuple[list[tuple[str, Record]], bytes, int]:
    """Search for the newest live version other than `version_id` and `null`.

    Return a list with it or nothing, the last position before it, and the number of records passed.
    """
    position = runs.skip(file.bucket_id, file.key_of(""))
    versions = file.walk(position)
    skipped_count = 0
    while skipped_count <= DELETED_MAX and (version := next(versions, None)):
        if version[0] != version_id and version[1].siblings():
            return [version], position, skipped_count
        skipped_count += 1
        key = file.key_of(version[0])
        position = runs.skip(file.bucket_id, key)
        if position != key:
            versions = file.walk(position)
    return [], position, skipped_count


def advance_scan(txn: Transaction, bucket_id: bytes, count: VersionCount) -> None:
    """Run one step of the full scan, and store the count."""
    scanned_count = 0
    while count.passed is not None and scanned_count < SCANNED_MAX:
        key, _ = next(
            row_keys.walk_keys(txn, RECORDS, bucket_id, count.passed + b"\1"), (None, None)
        )
        if key is None:
            count.passed = None
            count.hidden = count.passed_hidden
            break
        count.passed = key.partition(b"\0")[0]
        file = LocalVersionReader(txn, bucket_id, count.passed)
        newest_versions = [(NULL, file.read(NULL))]
        record_count = len(newest_versions[0][1].siblings()[:1])
        for version_id, record in file.walk():
            scanned_count += 1
            if record.siblings():
                record_count += 1
                newest_versions[1:] = newest_versions[1:] or [(version_id, record)]
        scanned_count += 1
        count.passed_records += record_count
        count.passed_hidden += record_count - _is_file_visible(newest_versions)
    _store_count(txn, bucket_id, count)


def _is_file_visible(versions: list[tuple[str, Record]]) -> bool:
    """Return True if there is a newest live version and it is not a delete marker."""
    live_versions = {
        version_id: record.siblings()[0] for version_id, record in versions if record.siblings()
    }
    null_version = live_versions.pop(NULL, None)
    current_id = min(live_versions, default="")
    current_version = live_versions.get(current_id, null_version)
    if null_version is not None and current_id and null_version.stamp > stamp_of(current_id):
        current_version = null_version
    return current_version is not None and not is_delete_marker(current_version)


def _store_count(txn: Transaction, bucket_id: bytes, count: VersionCount) -> None:
    if count.passed is None and count.passed_records <= 0:
        txn.delete("meta", _ROW_PREFIX + bucket_id)
    else:
        write_fact(txn, _ROW_PREFIX + bucket_id, msgspec.msgpack.encode(count))
