"""Builds one page of a bucket listing, with files and common prefixes, from a record scan."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, Protocol

from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.requests import ListEntry, Page
from dynamo.kernel.coordinator.scans import MergedScan
from dynamo.kernel.coordinator.skipping_scan import (
    DELETED_FILES,
    TOMBSTONES,
    UNLISTED_MIN,
    SkippingScan,
)
from dynamo.kernel.model.folders import AFTER_ALL, group_of
from dynamo.kernel.model.hybrid_clock import wall_ms_of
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
        if start_after and group_of(start_after, prefix, delimiter) == start_after:
            after = start_after.encode() + AFTER_ALL  # The previous page listed this prefix.
        needed = limit + 1  # The extra entry shows whether the listing is truncated.
        page = 0 if "\0" in prefix else needed
        return Scan(
            bucket_id,
            after,
            prefix.encode(),
            needed,
            quorum.strict,
            page=page,
            delimiter=delimiter.encode(),
            unlisted_max=4 * UNLISTED_MIN,  # A node sends up to three records of a deleted file.
        )


class RecordScan(Protocol):
    """The records of a bucket in the order of their keys."""

    async def next(self) -> tuple[bytes, Record] | None:
        """Return the next key and its record, None at the end."""

    def skip(self, group: bytes) -> None:
        """Skip all keys that begin with `group`."""


async def collect_page(
    scan: MergedScan, query: PageQuery, files_of: Callable[[RecordScan], RecordScan] | None = None
) -> Page:
    """Build a page from a scan. `files_of` reduces a versioned bucket's scan to current versions.

    Internal records, which have a NUL in their key, are omitted unless the prefix has one too.
    """
    skipping = SkippingScan(scan, TOMBSTONES if files_of is None else DELETED_FILES, query.bounded)
    records = skipping if files_of is None else files_of(skipping)
    prefix, delimiter, _, limit, _ = query
    hidden = "\0" in prefix
    objects: list[ListEntry] = []
    prefixes: list[str] = []
    last = ""
    while (found := await records.next()) is not None:
        key = found[0].decode()
        record = found[1]
        if "\0" in key and not hidden:
            records.skip(found[0].partition(b"\0")[0] + b"\0")
            continue
        live = record.siblings()
        if not live:
            continue
        group = delimiter and group_of(key, prefix, delimiter)
        if len(objects) + len(prefixes) >= limit:
            return Page(objects=tuple(objects), prefixes=tuple(prefixes), next=last)
        skipping.note_listed()
        if group:
            prefixes.append(group)
            records.skip(group.encode())
            last = group
        else:
            newest = live[0]
            modified = wall_ms_of(newest.stamp)
            objects.append(
                ListEntry(
                    key=key,
                    size=newest.size,
                    etag=newest.etag,
                    modified_ms=modified,
                    content_type=newest.content_type,
                    meta=newest.meta,
                    versions=len(live),
                    notes=newest.notes,
                    is_readable=newest.is_readable,
                )
            )
            last = key
    return Page(objects=tuple(objects), prefixes=tuple(prefixes), next=None)
