"""Finds the buckets that lost most of their files between two snapshots."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from dynamo.features.backup.engine import pages
from dynamo.features.backup.engine.repository import BackupFileDamaged, BackupRepository
from dynamo.features.backup.rules.manifest import SavedRecord
from dynamo.features.backup.rules.snapshots import BackupState, BucketState
from dynamo.text.phrases import format_count


def describe_losses(folder: BackupRepository, old: BackupState, new: BackupState) -> Iterator[str]:
    """Describe each bucket that lost most of its data. New files do not offset deleted ones."""
    present = {each.bucket.name: each for each in new.buckets}
    for before in old.buckets:
        name = before.bucket.name
        totals = pages.add_up(folder, [before])
        after = present.get(name)
        if after is None or after.bucket.created_ms != before.bucket.created_ms:
            yield f"the bucket {name}" + " (a new one has its name)" * (after is not None)
            continue
        files = size = 0
        with suppress(BackupFileDamaged):
            for record in _find_deleted(folder, before, after):
                files = files + len(record.versions)
                size = size + record.size
        if 2 * files > totals.versions or 2 * size > totals.size:
            yield f"{files:,} of {format_count(totals.versions, 'file')} in {name}"


def _find_deleted(
    folder: BackupRepository, old: BucketState, new: BucketState
) -> Iterator[SavedRecord]:
    present = (record.name for record in _read_unshared(folder, new, old))
    name: str | None = ""
    for record in _read_unshared(folder, old, new):
        while name is not None and name < record.name:
            name = next(present, None)
        if name != record.name:
            yield record


def _read_unshared(
    folder: BackupRepository, bucket: BucketState, other: BucketState
) -> Iterator[SavedRecord]:
    """Yield a bucket's records in key order, skipping pages shared with the other snapshot."""
    shared = {page.piece for _, page in pages.list_pages(folder, other.indexes)}
    for after, page in pages.list_pages(folder, bucket.indexes):
        if page.piece not in shared:
            yield from pages.read_page(folder, page, after)
