"""Pages of a listing: the files and common prefixes that a scan of records shows."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.requests import ListEntry, Page
from dynamo.kernel.model.folders import AFTER_ALL, group_of
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.record import Record
from dynamo.kernel.wire.peer_messages import Scan

AFTER_COMPANIONS = b"\0\xff"
"""A file's key followed by these bytes sorts after all companions of the file."""


class PageQuery(NamedTuple):
    """The page that a client asks for, as described at `Coordinator.list`."""

    prefix: str
    delimiter: str
    start_after: str
    limit: int

    def first_scan(self, bucket_id: bytes, after: bytes, quorum: QuorumOptions) -> Scan:
        """Return the request for the records of this page, which lie behind the key `after`."""
        prefix, delimiter, start_after, limit = self
        if start_after and group_of(start_after, prefix, delimiter) == start_after:
            after = start_after.encode() + AFTER_ALL  # This folder was on the last page.
        needed = limit + 1  # One more tells if this is the last page.
        page = 0 if "\0" in prefix else needed
        return Scan(
            bucket_id,
            after,
            prefix.encode(),
            needed,
            quorum.strict,
            page=page,
            delimiter=delimiter.encode(),
        )


class RecordScan(Protocol):
    """The records of a bucket in the order of their keys."""

    async def next(self) -> tuple[bytes, Record] | None:
        """Return the next key and its record, None at the end."""

    def skip(self, group: bytes) -> None:
        """Skip all keys that begin with `group`."""


async def collect_page(records: RecordScan, query: PageQuery) -> Page:
    """Build a page from the records of files.

    Companions of files, which have a NUL in their key, are left out unless the prefix has one.
    """
    prefix, delimiter, _, limit = query
    hidden = "\0" in prefix
    objects: list[ListEntry] = []
    prefixes: list[str] = []
    last = ""
    while (found := await records.next()) is not None:
        key, record = found[0].decode(), found[1]
        if "\0" in key and not hidden:
            records.skip(found[0].partition(b"\0")[0] + b"\0")
            continue
        live = record.siblings()
        if not live:
            continue
        group = delimiter and group_of(key, prefix, delimiter)
        if len(objects) + len(prefixes) >= limit:
            return Page(objects=tuple(objects), prefixes=tuple(prefixes), next=last)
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
