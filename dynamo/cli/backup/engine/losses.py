"""Finds the buckets that lost most of their files between two snapshots."""

from collections.abc import Iterator
from contextlib import suppress

from dynamo.cli.backup.engine import pages
from dynamo.cli.backup.engine.repository import BackupFileDamaged, BackupRepository
from dynamo.cli.backup.rules.snapshots import BucketState
from dynamo.features.record_transfer.rules.records import SavedRecord
from dynamo.text.phrases import format_count


def describe_loss(repo: BackupRepository, old: BucketState, new: BucketState | None) -> str:
    """Describe the loss if most of a bucket is gone, or return "". New files do not offset it."""
    name = old.bucket.name
    if new is None or new.bucket.created_ms != old.bucket.created_ms:
        return f"the bucket {name}" + (" (a new one has its name)" if new is not None else "")
    totals = pages.sum_totals(repo, [old])
    lost_files = lost_bytes = 0
    with suppress(BackupFileDamaged):
        for record in _find_deleted(repo, old, new):
            lost_files = lost_files + len(record.versions)
            lost_bytes = lost_bytes + record.size
    if 2 * lost_files > totals.versions or 2 * lost_bytes > totals.size:
        return f"{lost_files:,} of {format_count(totals.versions, 'file')} in {name}"
    return ""


def _find_deleted(
    repo: BackupRepository, old: BucketState, new: BucketState
) -> Iterator[SavedRecord]:
    new_names = (record.name for record in _read_unshared_records(repo, new, old))
    name: str | None = ""
    for record in _read_unshared_records(repo, old, new):
        while name is not None and name < record.name:
            name = next(new_names, None)
        if name != record.name:
            yield record


def _read_unshared_records(
    repo: BackupRepository, bucket: BucketState, other_bucket: BucketState
) -> Iterator[SavedRecord]:
    """Yield a bucket's records in key order, skipping pages shared with the other snapshot."""
    shared_pages = {page.piece for _, page in pages.list_pages(repo, other_bucket.indexes)}
    for after, page in pages.list_pages(repo, bucket.indexes):
        if page.piece not in shared_pages:
            yield from pages.read_page(repo, page, after)
