"""Stores this member's change log for each bucket that has consumers.

Each commit that changes files also writes a row to the `feeds` table, keyed by bucket id and last
entry number. A final *head* row points to the latest row. Buckets without a head are not logged.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice

from msgspec.structs import replace

from dynamo.errors import Corrupt
from dynamo.features.feed.rules.entries import (
    OFFSETS_PER_MS,
    LogEntry,
    LogExcerpt,
    LogRow,
    classify_change,
    file_key_of,
    is_noop_delete,
)
from dynamo.features.feed.rules.position import Scope
from dynamo.features.feed.rules.replica_states import VERSIONS
from dynamo.features.feed.storage.files import newest_versions
from dynamo.kernel.model.formats.versions import stamp_of
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.engine import Transaction, View, scan_prefix
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.storage.records.hooks import RecordChange
from dynamo.kernel.storage.row_codec import RowCodec

FEEDS = "feeds"
FEED_ROW = RowCodec(LogRow, FEEDS)

SCANNED_MAX = 5000
"""Maximum entries scanned per read, however few match the filter."""

DROPPED_MAX = 1000
"""Maximum rows deleted per transaction."""

_HEAD = b"\xff" * 8


# Writing, inside a transaction.


def append_changes(
    txn: Transaction, changes: Iterable[tuple[RecordChange, bool]], now_ms: int
) -> None:
    """Log a commit's changes. Each is paired with True if it came from a partition transfer."""
    by_bucket: dict[bytes, list[tuple[RecordChange, bool]]] = defaultdict(list)
    for change in changes:
        by_bucket[change[0][0]].append(change)
    for bucket_id, bucket_changes in by_bucket.items():
        if txn.get(FEEDS, bucket_id + _HEAD) is None:
            continue
        files: list[bytes] = []
        minor_indexes: list[int] = []
        pulled_indexes: list[int] = []
        void_indexes: list[int] = []
        for (_, key, old, new), is_pulled in bucket_changes:
            file = file_key_of(key)
            significance = classify_change(old, new)
            if file and significance != "none":
                if significance == "minor" or _is_old_version_deleted(
                    txn, bucket_id, key, old, new
                ):
                    minor_indexes.append(len(files))
                if is_pulled:
                    pulled_indexes.append(len(files))
                if is_noop_delete(old, new):
                    void_indexes.append(len(files))
                files.append(file)
        if files:
            entries = LogRow(
                0, tuple(files), tuple(minor_indexes), tuple(pulled_indexes), tuple(void_indexes)
            )
            _append_row(txn, bucket_id, now_ms, entries)


def _is_old_version_deleted(
    view: View, bucket_id: bytes, key: bytes, old: Record | None, new: Record
) -> bool:
    """Return True if a change deleted a noncurrent version."""
    if old is None or new.siblings():
        return False
    file, is_companion, version_id = key.partition(VERSIONS)
    with suppress(Corrupt):
        for newest_id, record in newest_versions(view, bucket_id, file)[-1:]:
            if record.siblings() and is_companion:
                return newest_id < version_id.decode()
            if record.siblings() and old.siblings():
                return stamp_of(newest_id) > old.siblings()[0].stamp
    return False


def begin_log(txn: Transaction, bucket_id: bytes, now_ms: int) -> int:
    """Create a bucket's log, or continue after a corrupt tail. Return the last row's number."""
    return last_intact_row_number(txn, bucket_id) or _append_row(txn, bucket_id, now_ms, LogRow(0))


def _append_row(txn: Transaction, bucket_id: bytes, now_ms: int, entries: LogRow) -> int:
    previous = _last_offset(txn, bucket_id)
    number = max(previous, now_ms * OFFSETS_PER_MS) + max(len(entries.files), 1)
    row = _row_key(bucket_id, number)
    head = bucket_id + _HEAD
    txn.put(FEEDS, row, FEED_ROW.encode(row, replace(entries, previous=previous)))
    txn.put(FEEDS, head, FEED_ROW.encode(head, LogRow(number)))
    return number


def drop_rows(txn: Transaction, rows: Iterable[bytes]) -> None:
    for row in rows:
        txn.delete(FEEDS, row)


# Reading.


def logged_buckets(view: View) -> Iterator[bytes]:
    return row_keys.scan_bases(view, FEEDS)


def old_rows(view: View, bucket_id: bytes, before_ms: int) -> list[bytes]:
    """Return a batch of log rows older than `before_ms`, always sparing the last row."""
    stop = min(max(before_ms, 0) * OFFSETS_PER_MS, _last_offset(view, bucket_id))
    rows = view.scan(FEEDS, bucket_id, _row_key(bucket_id, stop))
    return [row for row, _ in islice(rows, DROPPED_MAX)]


def next_rows_to_drop(view: View, bucket_id: bytes) -> list[bytes]:
    """Return the next rows to delete when dropping a log. The head is first, to stop logging."""
    rows = scan_prefix(view, FEEDS, bucket_id)
    return [bucket_id + _HEAD, *(row for row, _ in islice(rows, DROPPED_MAX))]


def last_intact_row_number(view: View, bucket_id: bytes) -> int:
    """Return the number of a log's last row. 0 if there is no log, or if its end is damaged."""
    last_offset = _last_offset(view, bucket_id)
    with suppress(Corrupt):
        row = _row_key(bucket_id, last_offset)
        FEED_ROW.decode(row, view.get(FEEDS, row) or b"")
        return last_offset
    return 0


def read_log(
    view: View, bucket_id: bytes, after: int, scope: Scope, limit: int
) -> LogExcerpt | None:
    """Return up to `limit` entries after the offset `after`.

    Return None if there may be a gap, because entries expired, are corrupt or were lost with a
    disk.
    """
    end_offset = _last_offset(view, bucket_id)
    last_offset = after
    if not after or after > end_offset:
        return None
    entries: list[LogEntry] = []
    pulled_offsets: list[int] = []
    void_offsets: list[int] = []
    scanned_count = 0

    def make_excerpt(last_offset: int) -> LogExcerpt:
        return LogExcerpt(
            True,
            last_offset,
            last_offset == end_offset,
            tuple(entries),
            tuple(pulled_offsets),
            tuple(void_offsets),
        )

    for row_key, data in view.scan(
        FEEDS, _row_key(bucket_id, after + 1), _row_key(bucket_id, end_offset + 1)
    ):
        try:
            row = FEED_ROW.decode(row_key, data)
            row_offset = int.from_bytes(row_key[-8:])
        except Corrupt:
            return None
        first_offset = row_offset - len(row.files) + 1
        if last_offset != row.previous and not first_offset <= last_offset < row_offset:
            return None
        pulled_indexes = set(row.pulled)
        void_indexes = set(row.void)
        for index in range(max(last_offset + 1 - first_offset, 0), len(row.files)):
            file = row.files[index]
            is_minor = index in row.minor
            if file.startswith(scope.prefix) and (scope.with_minor or not is_minor):
                entries.append((first_offset + index, file, is_minor))
                if index in pulled_indexes:
                    pulled_offsets.append(first_offset + index)
                if index in void_indexes:
                    void_offsets.append(first_offset + index)
            scanned_count += 1
            if len(entries) >= limit or scanned_count >= SCANNED_MAX:
                return make_excerpt(first_offset + index)
        last_offset = row_offset
    return make_excerpt(last_offset) if last_offset == end_offset else None


def _last_offset(view: View, bucket_id: bytes) -> int:
    """Return the offset of a log's last entry, or 0 if its head row is missing or corrupt."""
    head = bucket_id + _HEAD
    try:
        return FEED_ROW.decode(head, view.get(FEEDS, head) or b"").previous
    except Corrupt:
        return 0


def _row_key(bucket_id: bytes, number: int) -> bytes:
    return bucket_id + number.to_bytes(8)
