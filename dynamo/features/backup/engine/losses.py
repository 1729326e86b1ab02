"""Finds the buckets that lost most of their files between two snapshots."""

from collections.abc import Iterator
from contextlib import suppress

from dynamo.features.backup.engine import pages
from dynamo.features.backup.engine.repository import BackupFileDamaged, BackupRepository
from dynamo.features.backup.rules.snapshots import BackupState, BucketState
from dynamo.features.record_transfer.rules.records import SavedRecord
from dynamo.text.phrases import format_count


def describe_losses(repo: BackupRepository, old: BackupState, new: BackupState) -> Iterator[str]:
    """Describe each bucket that lost most of its data. New files do not offset deleted ones."""
    new_buckets = {state.bucket.name: state for state in new.buckets}
    for old_state in old.buckets:
        name = old_state.bucket.name
        totals = pages.sum_totals(repo, [old_state])
        new_state = new_buckets.get(name)
        if new_state is None or new_state.bucket.created_ms != old_state.bucket.created_ms:
            yield f"the bucket {name}" + " (a new one has its name)" * (new_state is not None)
            continue
        lost_files = lost_bytes = 0
        with suppress(BackupFileDamaged):
            for record in _find_deleted(repo, old_state, new_state):
                lost_files = lost_files + len(record.versions)
                lost_bytes = lost_bytes + record.size
        if 2 * lost_files > totals.versions or 2 * lost_bytes > totals.size:
            yield f"{lost_files:,} of {format_count(totals.versions, 'file')} in {name}"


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
