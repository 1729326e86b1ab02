"""Backs up the files of one bucket, page by page.

A page of the previous snapshot is reused if the change feed reports nothing in its key range and
all its blobs exist. Other ranges are listed, and only new content is downloaded.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import chain, groupby, pairwise
from threading import Lock
from typing import NamedTuple

import attrs
from msgspec.structs import replace

from dynamo.cli.backup.engine import pages
from dynamo.cli.backup.engine.cluster_client import ATTEMPTS, THREADS, BackupClient
from dynamo.cli.backup.engine.progress import BackupProgress, format_record
from dynamo.cli.backup.engine.repository import BackupFileDamaged, BackupRepository
from dynamo.cli.backup.rules import snapshots
from dynamo.cli.backup.rules.snapshots import (
    PageEntry,
    has_key_in_range,
    referenced_blobs,
    split_into_pages,
)
from dynamo.cli.support.threads import run_in_threads
from dynamo.client.failure import Failure
from dynamo.features.backup.rules.manifest import SavedBucket
from dynamo.features.record_transfer.rules.protocol import RECORDS_MAX, ContentWanted
from dynamo.features.record_transfer.rules.records import SavedRecord, SavedVersion, StoredPiece
from dynamo.kernel.model.formats.versions import NULL

Records = Mapping[str, SavedRecord]


class _PageListing(NamedTuple):
    """The listing for a new page, starting after the key `after`."""

    after: str
    records: list[SavedRecord]
    previous_records: Records
    """The previous snapshot's records in this range whose blobs are all present."""


@attrs.define(eq=False)
class BucketSaver:
    """Backs up one bucket incrementally."""

    client: BackupClient
    repo: BackupRepository
    progress: BackupProgress
    bucket: SavedBucket
    previous_indexes: tuple[StoredPiece, ...]
    """The index blobs that list this bucket's files in the previous snapshot."""

    changed_keys: list[str] | None
    """Sorted keys changed since the previous snapshot, or None to compare all files."""

    _indexes: list[StoredPiece] = attrs.field(factory=list)
    _pages: list[PageEntry] = attrs.field(factory=list)
    """Finished pages that are not yet in an index."""

    _early_pages: dict[int, PageEntry | None] = attrs.field(factory=dict)
    """Pages that finished out of order, by page number."""

    _next_number: int = 0
    _lock: Lock = attrs.field(factory=Lock)

    def save(self, after_page: Callable[[], None]) -> None:
        """Save all pages, and call `after_page` after each. Raises `Failure`."""

        def process_page(task: tuple[int, PageEntry | _PageListing]) -> None:
            page_number, page = task
            if isinstance(page, PageEntry):
                self.progress.advance(page.size)
            self._add_page(
                page_number, page if isinstance(page, PageEntry) else self._save_page(page)
            )
            after_page()

        run_in_threads(enumerate(self._plan_pages()), lambda: process_page, THREADS)

    def write_indexes(self) -> tuple[StoredPiece, ...]:
        """Write and return the indexes for the contiguous run of finished pages."""
        with self._lock:
            last_index = [pages.write_index(self.repo, self._pages)] if self._pages else []
            return (*self._indexes, *last_index)

    def _add_page(self, page_number: int, page: PageEntry | None) -> None:
        with self._lock:
            self._early_pages[page_number] = page
            while self._next_number in self._early_pages:
                self._pages += filter(None, [self._early_pages.pop(self._next_number)])
                self._next_number += 1
                if len(self._pages) >= snapshots.INDEX_PAGES:
                    self._indexes.append(pages.write_index(self.repo, self._pages))
                    self._pages = []

    def _plan_pages(self) -> Iterator[PageEntry | _PageListing]:
        """Yield the previous snapshot's unchanged pages, and new listings for other key ranges."""
        if not self.previous_indexes:
            yield from self._list_range("", None, {})
        previous_pages = chain(pages.list_pages(self.repo, self.previous_indexes), [None])
        for bounded_page, next_page in pairwise(previous_pages):
            assert bounded_page is not None
            after, page = bounded_page
            until = None if next_page is None else page.last
            if self._is_reusable(page, after, until):
                yield page
            else:
                yield from self._list_range(after, until, self._read_previous_records(page))

    def _is_reusable(self, page: PageEntry, after: str, until: str | None) -> bool:
        if (
            self.changed_keys is None
            or page.gaps
            or has_key_in_range(self.changed_keys, after, until)
        ):
            return False
        try:
            return all(map(self.repo.has_blob, pages.read_blob_references(self.repo, page)))
        except BackupFileDamaged:
            return False

    def _read_previous_records(self, page: PageEntry) -> Records:
        try:
            records = pages.read_page(self.repo, page, "")
        except BackupFileDamaged:
            return {}
        missing_blobs = {
            piece for piece in referenced_blobs(records) if not self.repo.has_blob(piece)
        }
        return {
            r.name: r
            for r in records
            if not missing_blobs or missing_blobs.isdisjoint(referenced_blobs([r]))
        }

    def _list_range(
        self, after: str, until: str | None, previous_records: Records
    ) -> Iterator[_PageListing]:
        for records in split_into_pages(
            self.client.list_records(self.bucket.reference, after, until)
        ):
            yield _PageListing(after, records, previous_records)
            after = records[-1].name

    def _save_page(self, listing: _PageListing) -> PageEntry | None:
        """Store a page with its contents. Return None if all its files were deleted meanwhile."""
        records = listing.records
        last_key = listing.records[-1].name
        reusable = [
            r
            for record in records
            if (r := _reuse_content(record, listing.previous_records)) is not None
        ]
        thin_bundles = snapshots.find_sparse_bundles(reusable)
        saved_records = {
            r.name: r
            for r in reusable
            if not thin_bundles or thin_bundles.isdisjoint(referenced_blobs([r]))
        }
        self.progress.advance(sum(record.size for record in saved_records.values()))
        for attempt in range(1, ATTEMPTS + 1):
            fetched_records = self._fetch_records(
                [record for record in records if record.name not in saved_records]
            )
            saved_records |= {record.name: record for record in fetched_records if record.versions}
            problems = {record.name: record.problem for record in fetched_records if record.problem}
            # If a version was deleted, a newer one may have been written since the listing.
            is_stale = any(not r.versions and r.version_id != NULL for r in fetched_records)
            if attempt == ATTEMPTS or not (problems or is_stale):
                break
            if problems:
                self.client.pause(attempt)
            records = list(self.client.list_records(self.bucket.reference, listing.after, last_key))
        for record in records:
            if problem := problems.get(record.name):
                # The last snapshot may have the only copy.
                previous_record = listing.previous_records.get(
                    record.name, replace(record, versions=())
                )
                saved_records[record.name] = replace(previous_record, problem=problem)
                self.progress.count(
                    "gaps", line=f"{format_record(self.bucket.name, record)}: {problem}"
                )
        page_records = [
            saved_records[record.name] for record in records if record.name in saved_records
        ]
        return pages.write_page(self.repo, page_records) if page_records else None

    def _fetch_records(self, records: list[SavedRecord]) -> list[SavedRecord]:
        """Read these records from the cluster, and save their chunks."""
        saved_records: list[SavedRecord] = []
        for start in range(0, len(records), RECORDS_MAX):
            batch = self.client.read_records(
                self.bucket.reference, records[start : start + RECORDS_MAX]
            )
            self.progress.advance(sum(v.size for r in batch for v in r.versions if not v.chunks))
            saved_records += map(self._download_record, batch)
        return saved_records

    def _download_record(self, record: SavedRecord) -> SavedRecord:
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
        seen_chunks = set[StoredPiece]()

        def claim_download(chunk: StoredPiece) -> bool:
            is_repeated = chunk in seen_chunks
            seen_chunks.add(chunk)
            return not is_repeated and not self.repo.has_blob(chunk)

        for is_missing, run in groupby(version.chunks, claim_download):
            chunks = list(run)
            stop = start + sum(chunk.size for chunk in chunks)
            if is_missing:
                self._download_chunk_run(record, version, chunks, start, stop)
            else:
                self.progress.advance(stop - start)
            start = stop

    def _download_chunk_run(
        self,
        record: SavedRecord,
        version: SavedVersion,
        chunks: list[StoredPiece],
        offset: int,
        stop: int,
    ) -> None:
        """Download consecutive chunks from byte offset `offset`, resuming truncated responses."""
        stored_count = 0

        def store_chunk(chunk: StoredPiece, data: bytes) -> None:
            nonlocal stored_count, offset
            if self.repo.put_blob(data) != chunk:
                raise Failure("The downloaded content failed its checksum.")
            stored_count = stored_count + 1
            offset = offset + chunk.size
            self.progress.advance(chunk.size)

        record_ref = self.bucket.name, self.bucket.id, record.key, record.version_id
        while (previous_offset := offset) < stop:
            request = ContentWanted(*record_ref, version.stamp, version.etag, offset, stop)
            self.client.read_content(request, chunks[stored_count:], store_chunk)
            if offset == previous_offset:
                raise Failure("The node's response was truncated.")


def _reuse_content(record: SavedRecord, previous_records: Records) -> SavedRecord | None:
    """Attach already saved content to a listed record. Return None if any is missing."""
    previous_record = previous_records.get(record.name)
    if previous_record is None or record.problem:
        return None
    saved_versions = {version.content_id: version for version in previous_record.versions}
    with suppress(KeyError):
        versions = tuple([v.with_content_of(saved_versions[v.content_id]) for v in record.versions])
        return replace(record, versions=versions)
    return None
