"""The routes of `dynamo backup`. Their bodies are MessagePack, and internal to that command."""

from dynamo.api.route import route
from dynamo.features.backup.rules import protocol
from dynamo.features.backup.rules.manifest import Catalog, SavedBucket
from dynamo.features.record_transfer.rules.protocol import (
    ContentWanted,
    ListedRecords,
    ListingWanted,
    Outcome,
    RecordOutcome,
    RecordsToRestore,
    RecordsWanted,
    SegmentToStore,
    SegmentUpload,
    UploadWanted,
)
from dynamo.features.record_transfer.rules.records import SavedRecord


@route("GET", "/v1/backup/catalog")
def read_catalog() -> Catalog:
    """Export all buckets, settings, access keys and permissions, including secrets."""


@route("POST", "/v1/backup/catalog")
def read_catalog_changes(body: protocol.CatalogWanted) -> Catalog:
    """Export the same, but of the revocations only some that a backup lacks."""


@route("POST", "/v1/backup/changes")
def list_changed_files(body: protocol.ChangesWanted) -> protocol.ChangedFiles:
    """List the files whose content or metadata has changed."""


@route("POST", "/v1/backup/listing")
def list_records(body: ListingWanted) -> ListedRecords:
    """List files with all their versions and siblings."""


@route("POST", "/v1/backup/records")
def read_records(body: RecordsWanted) -> list[SavedRecord]:
    """Read the content of small files, and the chunk digests of large ones."""


@route("POST", "/v1/backup/content")
def read_content(body: ContentWanted) -> bytes:
    """Read a byte range of a large file as stored, without decrypting it."""


@route("POST", "/v1/backup/verify")
def verify_content(body: ContentWanted) -> bool:
    """Check that a byte range of a large file is readable, without sending it."""


@route("POST", "/v1/backup/entries")
def restore_entries(body: protocol.EntriesToRestore) -> list[Outcome]:
    """Restore access keys, permissions, revocations and remotes."""


@route("POST", "/v1/backup/buckets")
def begin_bucket(body: protocol.BucketToRestore) -> SavedBucket:
    """Create a bucket from a backup."""


@route("POST", "/v1/backup/files")
def restore_records(body: RecordsToRestore) -> list[RecordOutcome]:
    """Restore files with their original timestamps and version ids."""


@route("POST", "/v1/backup/uploads")
def find_upload(body: UploadWanted) -> SegmentUpload:
    """Start or resume the segmented restore of a very large file."""


@route("POST", "/v1/backup/segments", status=200)
def store_segment(body: SegmentToStore) -> None:
    """Store a segment of a very large file."""


@route("POST", "/v1/backup/finish", status=200)
def finish_bucket(body: protocol.BucketToFinish) -> None:
    """Enable a restored bucket's lifecycle rules, webhooks and mirrors."""
