"""Reads local replicas for the change feed. Hints are neither logged nor returned."""

from collections.abc import Iterator
from itertools import islice

from dynamo.features.feed.rules.replica_states import VERSIONS, FileRecords, up_to_first_live
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.records import record_rows, row_keys
from dynamo.kernel.storage.records.record_rows import RECORDS

VERSIONS_MAX = 100
"""Maximum records read to find a file's current version."""


def read_file(view: View, bucket_id: bytes, file: bytes) -> FileRecords:
    """Return the local records that determine a file's current version. Raises `Corrupt`."""
    main_record = record_rows.load_owned(view, bucket_id, file).strip()
    return FileRecords(main_record, newest_versions(view, bucket_id, file))


def newest_versions(view: View, bucket_id: bytes, file: bytes) -> tuple[tuple[str, Record], ...]:
    """Return the newest versions of a file, up to the current one or `VERSIONS_MAX`."""
    start = file + VERSIONS
    if not row_keys.has_prefix(view, RECORDS, bucket_id, start):
        return ()

    def iter_versions() -> Iterator[tuple[str, Record]]:
        for key, _ in islice(row_keys.walk_keys(view, RECORDS, bucket_id, start), VERSIONS_MAX):
            if not key.startswith(start):
                return
            yield key[len(start) :].decode(), record_rows.load_owned(view, bucket_id, key).strip()

    return up_to_first_live(iter_versions())


def next_files(
    view: View, bucket_id: bytes, after: bytes, prefix: bytes, limit: int
) -> list[bytes]:
    """Return up to `limit` sorted keys of locally owned files after `after`."""
    files: list[bytes] = []
    start = max(after + b"\1", prefix)
    while len(files) < limit:
        key, _ = next(row_keys.walk_keys(view, RECORDS, bucket_id, start), (None, None))
        if key is None or not key.startswith(prefix):
            break
        files.append(key.partition(b"\0")[0])
        start = files[-1] + b"\1"
    return files
