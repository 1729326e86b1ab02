"""Backs up the files of one bucket, page by page.

A page of the previous snapshot is reused if the change feed reports nothing in its key range and
all its blobs exist. Other ranges are listed, and only new content is downloaded.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import chain, groupby, pairwise
from threading import Lock
from typing import NamedTuple

import attrs
from msgspec.structs import replace

from dynamo.client.failure import Failure
from dynamo.client.threads import work_on
from dynamo.features.backup.engine import pages
from dynamo.features.backup.engine.cluster_client import ATTEMPTS, THREADS, BackupClient
from dynamo.features.backup.engine.progress import BackupProgress, name_record
from dynamo.features.backup.engine.repository import BackupFileDamaged, BackupRepository
from dynamo.features.backup.rules import snapshots
from dynamo.features.backup.rules.manifest import (
    SavedBucket,
    SavedRecord,
    SavedVersion,
    StoredPiece,
)
from dynamo.features.backup.rules.protocol import RECORDS_MAX, ContentWanted, RecordsWanted
from dynamo.features.backup.rules.snapshots import PageEntry, blobs_of, cut_pages, has_file_in
from dynamo.kernel.model.formats.versions import NULL

Records = Mapping[str, SavedRecord]


class _Listed(NamedTuple):
    """The listed records for a new page, starting after the key `after`."""

    after: str
    records: list[SavedRecord]
    earlier: Records
    """The previous snapshot's records in this range whose blobs are all present."""


@attrs.define(eq=False)
class BucketSaver:
    """Backs up one bucket incrementally."""

    link: BackupClient
    folder: BackupRepository
    progress: BackupProgress
    bucket: SavedBucket
    earlier: tuple[StoredPiece, ...]
    """The index blobs that list this bucket's files in the previous snapshot."""

    changed: list[str] | None
    """Sorted keys changed since the previous snapshot, or None to compare all files."""

    _indexes: list[StoredPiece] = attrs.field(factory=list)
    _pages: list[PageEntry] = attrs.field(factory=list)
    """Finished pages that are not yet in an index."""

    _waiting: dict[int, PageEntry | None] = attrs.field(factory=dict)
    """Pages that finished out of order, by page number."""

    _next: int = 0
    _lock: Lock = attrs.field(factory=Lock)

    def save(self, after_page: Callable[[], None]) -> None:
        """Save all pages, and call `after_page` after each. Raises `Failure`."""

        def work(item: tuple[int, PageEntry | _Listed]) -> None:
            number, wanted = item
            if isinstance(wanted, PageEntry):
                self.progress.advance(wanted.size)
            self._add(number, wanted if isinstance(wanted, PageEntry) else self._save_page(wanted))
            after_page()

        work_on(enumerate(self._plan()), lambda: work, THREADS)

    def write_indexes(self) -> tuple[StoredPiece, ...]:
        """Write and return the indexes for the contiguous run of finished pages."""
        with self._lock:
            last = [pages.write_index(self.folder, self._pages)] if self._pages else []
            return (*self._indexes, *last)

    def _add(self, number: int, page: PageEntry | None) -> None:
        with self._lock:
            self._waiting[number] = page
            while self._next in self._waiting:
                self._pages += filter(None, [self._waiting.pop(self._next)])
                self._next += 1
                if len(self._pages) >= snapshots.INDEX_PAGES:
                    self._indexes.append(pages.write_index(self.folder, self._pages))
                    self._pages = []

    def _plan(self) -> Iterator[PageEntry | _Listed]:
        """Yield the previous snapshot's unchanged pages, and new listings for other key ranges."""
        if not self.earlier:
            yield from self._list("", None, {})
        earlier = chain(pages.list_pages(self.folder, self.earlier), [None])
        for found, following in pairwise(earlier):
            assert found is not None
            after, page = found
            until = None if following is None else page.last
            if self._is_reusable(page, after, until):
                yield page
            else:
                yield from self._list(after, until, self._read_earlier(page))

    def _is_reusable(self, page: PageEntry, after: str, until: str | None) -> bool:
        if self.changed is None or page.gaps or has_file_in(self.changed, after, until):
            return False
        try:
            return all(map(self.folder.has, pages.read_references(self.folder, page)))
        except BackupFileDamaged:
            return False

    def _read_earlier(self, page: PageEntry) -> Records:
        try:
            records = pages.read_page(self.folder, page, "")
        except BackupFileDamaged:
            return {}
        lacking = {piece for piece in blobs_of(records) if not self.folder.has(piece)}
        return {r.name: r for r in records if not lacking or lacking.isdisjoint(blobs_of([r]))}

    def _list(self, after: str, until: str | None, earlier: Records) -> Iterator[_Listed]:
        for records in cut_pages(self.link.list_records(self.bucket, after, until)):
            yield _Listed(after, records, earlier)
            after = records[-1].name

    def _save_page(self, listed: _Listed) -> PageEntry | None:
        """Store a page with its contents. Return None if all its files were deleted meanwhile."""
        records = listed.records
        last = listed.records[-1].name
        kept = [r for each in records if (r := _reuse(each, listed.earlier)) is not None]
        thin = snapshots.thin_bundles(kept)
        done = {r.name: r for r in kept if not thin or thin.isdisjoint(blobs_of([r]))}
        self.progress.advance(sum(record.size for record in done.values()))
        for attempt in range(1, ATTEMPTS + 1):
            read = self._read([record for record in records if record.name not in done])
            done |= {record.name: record for record in read if record.versions}
            problems = {record.name: record.problem for record in read if record.problem}
            # If a version was deleted, a newer one may have been written since the listing.
            is_stale = any(not r.versions and r.version_id != NULL for r in read)
            if attempt == ATTEMPTS or not (problems or is_stale):
                break
            if problems:
                self.link.pause(attempt)
            records = list(self.link.list_records(self.bucket, listed.after, last))
        for record in records:
            if why := problems.get(record.name):
                # The last snapshot may have the only copy.
                before = listed.earlier.get(record.name, replace(record, versions=()))
                done[record.name] = replace(before, problem=why)
                self.progress.count("gaps", line=f"{name_record(self.bucket.name, record)}: {why}")
        saved = [done[record.name] for record in records if record.name in done]
        return pages.write_page(self.folder, saved) if saved else None

    def _read(self, records: list[SavedRecord]) -> list[SavedRecord]:
        """Read these records from the cluster, and save their chunks."""
        found: list[SavedRecord] = []
        for at in range(0, len(records), RECORDS_MAX):
            names = [(record.key, record.version_id) for record in records[at : at + RECORDS_MAX]]
            wanted = RecordsWanted(self.bucket.name, self.bucket.id, names)
            read = self.link.ask("records", wanted, list[SavedRecord])
            self.progress.advance(sum(v.size for r in read for v in r.versions if not v.chunks))
            found += map(self._with_chunks, read)
        return found

    def _with_chunks(self, record: SavedRecord) -> SavedRecord:
        try:
            for version in record.versions:
                if version.size not in (len(version.body), sum(c.size for c in version.chunks)):
                    raise Failure("The node sent incomplete content.")
                if version.chunks:
                    self._save_chunks(record, version)
        except Failure as failure:
            if failure.ends_all:
                raise
            return replace(record, versions=(), problem=failure.message)
        return record

    def _save_chunks(self, record: SavedRecord, version: SavedVersion) -> None:
        """Download the chunks that the backup lacks, with one request per contiguous run."""
        start = 0
        coming = set[StoredPiece]()

        def is_new(chunk: StoredPiece) -> bool:
            is_repeated = chunk in coming
            coming.add(chunk)
            return not is_repeated and not self.folder.has(chunk)

        for is_wanted, row in groupby(version.chunks, is_new):
            chunks = list(row)
            stop = start + sum(chunk.size for chunk in chunks)
            if is_wanted:
                self._download_run(record, version, chunks, start, stop)
            else:
                self.progress.advance(stop - start)
            start = stop

    def _download_run(
        self, record: SavedRecord, version: SavedVersion, row: list[StoredPiece], at: int, stop: int
    ) -> None:
        """Download consecutive chunks from byte offset `at`, resuming truncated responses."""
        taken = 0

        def take(chunk: StoredPiece, data: bytes) -> None:
            nonlocal taken, at
            if self.folder.put(data) != chunk:
                raise Failure("The downloaded content failed its checksum.")
            taken = taken + 1
            at = at + chunk.size
            self.progress.advance(chunk.size)

        names = self.bucket.name, self.bucket.id, record.key, record.version_id
        while (before := at) < stop:
            wanted = ContentWanted(*names, version.stamp, version.etag, at, stop)
            self.link.read_content(wanted, row[taken:], take)
            if at == before:
                raise Failure("The node's response was truncated.")


def _reuse(listed: SavedRecord, earlier: Records) -> SavedRecord | None:
    """Attach already saved content to a listed record. Return None if any is missing."""
    before = earlier.get(listed.name)
    if before is None or listed.problem:
        return None
    known = {version.content_id: version for version in before.versions}
    with suppress(KeyError):
        versions = tuple([v.with_content_of(known[v.content_id]) for v in listed.versions])
        return replace(listed, versions=versions)
    return None
