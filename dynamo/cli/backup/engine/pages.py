"""Reads and writes a snapshot's file lists: indexes and pages (see `rules.snapshots`)."""

import sqlite3
import zlib
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from dynamo.cli.backup.engine.repository import BackupFileDamaged, BackupRepository
from dynamo.cli.backup.rules.snapshots import (
    BackupState,
    BucketState,
    PageEntry,
    StoredPage,
    referenced_blobs,
)
from dynamo.client.failure import Failure
from dynamo.features.record_transfer.rules.records import BundlePart, SavedRecord, StoredPiece

_INDEX_DECODER = msgspec.msgpack.Decoder(list[PageEntry])
_PAGE_DECODER = msgspec.msgpack.Decoder(StoredPage)
_RECORDS_DECODER = msgspec.msgpack.Decoder(list[SavedRecord])


class SavedTotals(NamedTuple):
    versions: int = 0
    size: int = 0


def read_index(repo: BackupRepository, index: StoredPiece) -> list[PageEntry]:
    """Return the pages in an index. Raises `BackupFileDamaged`, like all readers in this module."""
    return _INDEX_DECODER.decode(repo.get_blob(index))


def write_index(repo: BackupRepository, pages: list[PageEntry]) -> StoredPiece:
    return repo.put_blob(msgspec.msgpack.encode(pages))


def list_pages(
    repo: BackupRepository, indexes: Iterable[StoredPiece]
) -> Iterator[tuple[str, PageEntry]]:
    """Yield a bucket's pages, each with the exclusive lower bound of its key range."""
    after = ""
    for index in indexes:
        for page in read_index(repo, index):
            if page.last > after:
                yield after, page
                after = page.last


def separate_damaged_indexes(
    repo: BackupRepository, indexes: Iterable[StoredPiece]
) -> tuple[tuple[StoredPiece, ...], list[str]]:
    """Return the intact indexes, and the paths of the damaged ones."""
    intact_indexes = []
    damaged_files = []
    for index in indexes:
        try:
            repo.get_blob(index)
            intact_indexes.append(index)
        except BackupFileDamaged as error:
            damaged_files.append(str(error))
    return tuple(intact_indexes), damaged_files


def sum_totals(repo: BackupRepository, buckets: Iterable[BucketState]) -> SavedTotals:
    """Total the versions and bytes of these buckets. Skip damaged indexes."""
    versions = size = 0
    for bucket in buckets:
        for _, page in list_pages(repo, separate_damaged_indexes(repo, bucket.indexes)[0]):
            versions = versions + page.versions
            size = size + page.size
    return SavedTotals(versions, size)


def is_complete(repo: BackupRepository, snapshot: BackupState) -> bool:
    """Return True if every bucket and file was backed up. Raises `BackupFileDamaged`."""
    return not any(
        bucket.problem or any(page.gaps for _, page in list_pages(repo, bucket.indexes))
        for bucket in snapshot.buckets
    )


def read_blob_references(repo: BackupRepository, page: PageEntry) -> list[StoredPiece]:
    """Return the content blobs that a page references."""
    return _PAGE_DECODER.decode(repo.get_blob(page.piece)).needs


def read_page(repo: BackupRepository, page: PageEntry, after: str) -> list[SavedRecord]:
    """Return the records of a page whose keys sort after the given key."""
    records = _RECORDS_DECODER.decode(
        zlib.decompress(_PAGE_DECODER.decode(repo.get_blob(page.piece)).records)
    )
    return records if records[0].name > after else [r for r in records if r.name > after]


def write_page(repo: BackupRepository, records: list[SavedRecord]) -> PageEntry:
    """Write a page of records, packing their inline content into one new blob."""
    if bodies := [
        version.body for record in records for version in record.versions if version.body
    ]:
        records = list(_point_into_bundle(records, repo.put_blob(b"".join(bodies))))
    page = StoredPage(referenced_blobs(records), zlib.compress(msgspec.msgpack.encode(records), 1))
    return PageEntry(
        last=records[-1].name,
        piece=repo.put_blob(msgspec.msgpack.encode(page)),
        versions=sum(len(record.versions) for record in records),
        size=sum(record.size for record in records),
        gaps=sum(bool(record.problem) for record in records),
    )


def _point_into_bundle(records: list[SavedRecord], bundle: StoredPiece) -> Iterator[SavedRecord]:
    stop = 0
    for record in records:
        versions = []
        for version in record.versions:
            start, stop = stop, stop + len(version.body)
            part = BundlePart(bundle, start, stop) if version.body else version.bundled
            versions.append(replace(version, body=b"", bundled=part))
        yield replace(record, versions=tuple(versions))


class DiskBackedNameSet:
    """A set of blob names in a temporary database, since it may not fit in memory."""

    def __init__(self) -> None:
        self._db = sqlite3.connect("")
        self._db.execute("CREATE TABLE names (name BLOB PRIMARY KEY) WITHOUT ROWID")

    def add(self, name: str) -> bool:
        """Add a name. Return True if it is new."""
        return self._execute("INSERT OR IGNORE INTO names VALUES (?)", name).rowcount == 1

    def __contains__(self, name: str) -> bool:
        return self._execute("SELECT 1 FROM names WHERE name = ?", name).fetchone() is not None

    def _execute(self, statement: str, name: str) -> sqlite3.Cursor:
        try:
            return self._db.execute(statement, (bytes.fromhex(name),))
        except sqlite3.Error as error:
            message = f"A temporary file cannot be written: {error}. Set TMPDIR to another disk."
            raise Failure(message) from None

    def close(self) -> None:
        self._db.close()
