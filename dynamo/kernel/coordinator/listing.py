"""Builds one page of a bucket listing, with files and common prefixes, from a record scan.

Most rows are ordinary files on which the nodes agree. These are listed in *runs*, without a merge.
A run ends before the first row of any other kind, and consumes only the files that it has listed.
"""

from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from typing import NamedTuple, Protocol

from dynamo.kernel.coordinator.merged_scan import MergedScan
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.requests import ListEntry, Page
from dynamo.kernel.coordinator.skipping_scan import (
    DELETED_FILES,
    TOMBSTONES,
    UNLISTED_MIN,
    DeadKeySkippingScan,
)
from dynamo.kernel.model.dates import date_ms_of
from dynamo.kernel.model.folders import AFTER_ALL, common_prefix_of
from dynamo.kernel.model.formats.versions import DELETE_MARKER
from dynamo.kernel.model.record import Record, Version
from dynamo.kernel.storage.row_codec import ScannedRow, decode_listed
from dynamo.kernel.wire.peer_messages import Scan

RUN_PAUSE_FILES = 16
"""The files that are listed one by one after an empty run, which has only cost time."""

Rows = Iterable[tuple[bytes, ScannedRow]]


class PageQuery(NamedTuple):
    """The parameters of `Coordinator.list`."""

    prefix: str
    delimiter: str
    start_after: str
    limit: int
    bounded: bool = False

    def first_scan(self, bucket_id: bytes, after: bytes, quorum: QuorumOptions) -> Scan:
        """Return the first `Scan` request for this page, starting after the record key `after`."""
        prefix, delimiter, start_after, limit, _ = self
        if start_after and common_prefix_of(start_after, prefix, delimiter) == start_after:
            after = start_after.encode() + AFTER_ALL  # The previous page listed this prefix.
        entry_count = limit + 1  # The extra entry shows whether the listing is truncated.
        page_size = 0 if "\0" in prefix else entry_count
        return Scan(
            bucket_id,
            after,
            prefix.encode(),
            entry_count,
            quorum.strict,
            page=page_size,
            delimiter=delimiter.encode(),
            unlisted_max=4 * UNLISTED_MIN,  # A node sends up to three records of a deleted file.
        )


class RecordScan(Protocol):
    """The records of a bucket in the order of their keys."""

    def next(self) -> Awaitable[tuple[bytes, Record] | None]:
        """Return the next key and its record, None at the end."""

    def skip(self, prefix: bytes) -> None:
        """Skip all keys that begin with `prefix`, and all before them."""


class CurrentVersions(RecordScan, Protocol):
    """The current versions in a versioned bucket, under the keys of their files."""

    def select_newest(self, rows: Rows) -> Rows:
        """Reduce the scan's next rows to the newest of each file. End early, but omit no file."""


async def collect_page(
    scan: MergedScan,
    query: PageQuery,
    files_of: Callable[[RecordScan], CurrentVersions] | None = None,
) -> Page:
    """Build a page from a scan. `files_of` reduces a versioned bucket's scan to current versions.

    Internal records, which have a NUL in their key, are omitted unless the prefix has one too.
    """
    skipping_scan = DeadKeySkippingScan(
        scan, TOMBSTONES if files_of is None else DELETED_FILES, query.bounded
    )
    current_versions = None if files_of is None else files_of(skipping_scan)
    records = current_versions or skipping_scan
    prefix, delimiter, _, limit, _ = query
    shows_internal = "\0" in prefix
    objects: list[ListEntry] = []
    prefixes: list[str] = []
    last_key = ""
    next_run_at = 0
    while (entry := await records.next()) is not None:
        key = entry[0].decode()
        record = entry[1]
        if "\0" in key and not shows_internal:
            records.skip(entry[0].partition(b"\0")[0] + b"\0")
            continue
        siblings = record.siblings()
        if not siblings:
            continue
        common_prefix = delimiter and common_prefix_of(key, prefix, delimiter)
        if len(objects) + len(prefixes) >= limit:
            return _make_page(scan, objects, prefixes, last_key)
        skipping_scan.note_listed()
        if common_prefix:
            prefixes.append(common_prefix)
            records.skip(common_prefix.encode())
            last_key = common_prefix
            continue
        newest = siblings[0]
        objects.append(_make_entry(key, newest, newest.etag, len(siblings), newest.is_readable))
        if len(objects) >= next_run_at:
            rows = scan.peek_agreed()
            if current_versions is not None:
                rows = current_versions.select_newest(rows)
            if run := _list_run(islice(rows, limit - len(objects) - len(prefixes)), query):
                objects += run
                scan.count_merged(len(run))
                records.skip(run[-1].key.encode() + b"\0")
            else:
                next_run_at = len(objects) + RUN_PAUSE_FILES
        last_key = objects[-1].key
    return _make_page(scan, objects, prefixes, None)


def _make_page(
    scan: MergedScan, objects: list[ListEntry], prefixes: list[str], next_key: str | None
) -> Page:
    lost_keys = {key for node_scan in scan.scans for key in node_scan.lost_keys}
    suspects = [e.key for e in objects if e.key.encode() in lost_keys] if lost_keys else ()
    return Page(
        objects=tuple(objects), prefixes=tuple(prefixes), next=next_key, suspects=tuple(suspects)
    )


def _list_run(rows: Rows, query: PageQuery) -> list[ListEntry]:
    """List rows up to the first that is not a live file without siblings or a common prefix."""
    entries = []
    delimiter = query.delimiter
    prefix_length = len(query.prefix)
    for raw_key, row in rows:
        key = raw_key.decode()
        if "\0" in key or (delimiter and delimiter in key[prefix_length:]):
            break
        if (listed := decode_listed(row)) is None:
            break
        version, etag = listed
        if version.deleted or DELETE_MARKER in version.meta:
            break
        entries.append(_make_entry(key, version, etag))
    return entries


def _make_entry(
    key: str, newest: Version, etag: str, sibling_count: int = 1, is_readable: bool = True
) -> ListEntry:
    return ListEntry(
        key,
        newest.size,
        etag,
        date_ms_of(newest),
        newest.content_type,
        newest.meta,
        sibling_count,
        newest.notes,
        is_readable,
    )
