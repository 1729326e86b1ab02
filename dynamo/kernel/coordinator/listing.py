"""Builds one page of a bucket listing, with files and common prefixes, from a record scan."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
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
from dynamo.kernel.model.record import Record
from dynamo.kernel.wire.peer_messages import Scan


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
        """Skip all keys that begin with `prefix`."""


async def collect_page(
    scan: MergedScan, query: PageQuery, files_of: Callable[[RecordScan], RecordScan] | None = None
) -> Page:
    """Build a page from a scan. `files_of` reduces a versioned bucket's scan to current versions.

    Internal records, which have a NUL in their key, are omitted unless the prefix has one too.
    """
    skipping_scan = DeadKeySkippingScan(
        scan, TOMBSTONES if files_of is None else DELETED_FILES, query.bounded
    )
    records = skipping_scan if files_of is None else files_of(skipping_scan)
    prefix, delimiter, _, limit, _ = query
    shows_internal = "\0" in prefix
    objects: list[ListEntry] = []
    prefixes: list[str] = []
    last_key = ""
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
            return Page(objects=tuple(objects), prefixes=tuple(prefixes), next=last_key)
        skipping_scan.note_listed()
        if common_prefix:
            prefixes.append(common_prefix)
            records.skip(common_prefix.encode())
            last_key = common_prefix
        else:
            newest = siblings[0]
            modified_ms = date_ms_of(newest)
            objects.append(
                ListEntry(
                    key=key,
                    size=newest.size,
                    etag=newest.etag,
                    modified_ms=modified_ms,
                    content_type=newest.content_type,
                    meta=newest.meta,
                    versions=len(siblings),
                    notes=newest.notes,
                    is_readable=newest.is_readable,
                )
            )
            last_key = key
    return Page(objects=tuple(objects), prefixes=tuple(prefixes), next=None)
