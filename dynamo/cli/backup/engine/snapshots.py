"""Searches the snapshots other than the one being restored."""

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from itertools import takewhile

import attrs
from msgspec.structs import replace

from dynamo.cli.backup.engine import pages, revocations
from dynamo.cli.backup.engine.progress import format_snapshot_time
from dynamo.cli.backup.engine.repository import BackupFileDamaged, BackupRepository
from dynamo.cli.backup.permissions.history import PermissionHistory, PermissionIndex
from dynamo.cli.backup.rules.snapshots import BackupState, BucketState, PageEntry, referenced_blobs
from dynamo.features.backup.rules.manifest import SavedBucket
from dynamo.features.record_transfer.rules.histories import (
    CurrentFile,
    current_versions,
    list_histories,
)
from dynamo.features.record_transfer.rules.records import SavedRecord, SavedVersion, StoredPiece
from dynamo.kernel.model.dates import date_ms_of

Indexes = tuple[StoredPiece, ...]

_CACHED_PAGES = 32
_COMPARED_MAX = 1_000_000


class SnapshotBrowser:
    """The snapshot being restored, with lookups in all other snapshots."""

    def __init__(self, repo: BackupRepository, selected: BackupState, now: float) -> None:
        self.repo = repo
        self.selected = selected
        self._now = now
        self.damaged_times: list[int] = []
        """The times of the damaged snapshots, from the chosen one on."""
        self._added_segments: Container[StoredPiece] = ()
        """The revocation segments of the snapshot that was last added to `history`."""
        self.history = PermissionHistory(self._index_permissions(selected))
        self._buckets = defaultdict[str, dict[int, tuple[int, Indexes]]](dict)
        """Creation time and indexes of each bucket, by bucket name and snapshot time."""
        self._read_page = lru_cache(_CACHED_PAGES)(partial(pages.read_page, repo))
        times = repo.list_snapshots()
        for time_ms in times:
            self._add_snapshot(time_ms)
        # An interrupted backup has read the permissions too, but its buckets may be outdated.
        snapshot = repo.read_checkpoint()
        if snapshot is not None and snapshot.time_ms > times[-1]:
            self._add_permissions(snapshot, self._index_permissions(snapshot))

    def _add_snapshot(self, time_ms: int) -> None:
        if time_ms == self.selected.time_ms:
            self._add_permissions(self.selected, self.history.selected)
            return
        try:
            snapshot = self.repo.read_snapshot(time_ms)
        except BackupFileDamaged:
            if time_ms > self.selected.time_ms:
                self.damaged_times.append(time_ms)
            return
        self._add_permissions(snapshot, self._index_permissions(snapshot))
        for state in snapshot.buckets:
            self._buckets[state.bucket.name][time_ms] = state.bucket.created_ms, state.indexes

    def _add_permissions(self, snapshot: BackupState, index: PermissionIndex) -> None:
        self.history.add(index, snapshot.time_ms)
        self._added_segments = set(revocations.list_revocation_blobs(snapshot.catalog))

    def _index_permissions(self, snapshot: BackupState) -> PermissionIndex:
        """Index a snapshot's permissions, without the segments of the previous one."""
        contents = []
        for piece in revocations.list_revocation_blobs(snapshot.catalog):
            try:
                if piece not in self._added_segments:
                    contents.append(self.repo.get_blob(piece))
            except BackupFileDamaged:
                if (
                    snapshot.time_ms >= self.selected.time_ms
                    and snapshot.time_ms not in self.damaged_times
                ):
                    self.damaged_times.append(snapshot.time_ms)
        catalog = replace(
            snapshot.catalog, buckets=tuple(state.bucket for state in snapshot.buckets)
        )
        return PermissionIndex(revocations.merge_revocation_segments(catalog, contents))

    def format_time(self, time_ms: int) -> str:
        """Format a snapshot time in a form that `--as-of` accepts."""
        return format_snapshot_time(time_ms, self._now)

    def _list_pages(
        self, indexes: Indexes, first_key: str, last_prefix: str
    ) -> Iterator[tuple[str, PageEntry]]:
        """Yield the pages that overlap the range from `first_key` through `last_prefix`."""
        intact_indexes = pages.separate_damaged_indexes(self.repo, indexes)[0]
        for after, page in pages.list_pages(self.repo, intact_indexes):
            if after[: len(last_prefix)] > last_prefix:
                return
            if page.last >= first_key:
                yield after, page

    def list_records(self, indexes: Indexes, prefix: str) -> Iterator[SavedRecord]:
        """Yield the records whose names have a prefix, except those in damaged pages."""
        for after, page in self._list_pages(indexes, prefix, prefix):
            with suppress(BackupFileDamaged):
                yield from (r for r in self._read_page(page, after) if r.name.startswith(prefix))

    def find_later_versions(
        self, bucket: SavedBucket, records: Sequence[SavedRecord]
    ) -> dict[str, list[SavedVersion]]:
        """For these sorted records, return the latest metadata of each ETag in later snapshots."""
        versions_by_name = {record.name: dict[str, SavedVersion]() for record in records}
        for time_ms, (created_ms, indexes) in self._buckets[bucket.name].items():
            if time_ms < self.selected.time_ms or created_ms != bucket.created_ms:
                continue
            for after, page in self._list_pages(indexes, records[0].name, records[-1].name):
                with suppress(BackupFileDamaged):
                    for record in self._read_page(page, after):
                        if record.name in versions_by_name:
                            versions_by_name[record.name] |= {v.etag: v for v in record.versions}
        return {name: list(versions.values()) for name, versions in versions_by_name.items()}

    def list_earlier_indexes(self, bucket: SavedBucket) -> dict[int, Indexes]:
        """Return the indexes of the same bucket in the earlier snapshots, by their time."""
        return {
            time_ms: indexes
            for time_ms, (created_ms, indexes) in self._buckets[bucket.name].items()
            if time_ms < self.selected.time_ms and created_ms == bucket.created_ms
        }

    def has_version(self, indexes: Indexes, file: CurrentFile) -> bool:
        return any(saved.rank == file.rank for saved in self.read_history(indexes, file.key))

    def read_history(self, indexes: Indexes, key: str) -> list[CurrentFile]:
        records = takewhile(lambda record: record.key == key, self.list_records(indexes, key))
        return next(list_histories(records), [])

    def _list_nearest_first(self, bucket: str) -> Iterable[tuple[int, Indexes]]:
        candidates = ((time_ms, indexes) for time_ms, (_, indexes) in self._buckets[bucket].items())
        return sorted(candidates, key=lambda candidate: abs(candidate[0] - self.selected.time_ms))

    def suggest_snapshot_for_record(self, bucket: str, name: str) -> str:
        """Return a sentence that says which other snapshot has a record."""
        for time_ms, indexes in self._list_nearest_first(bucket):
            record = next(self.list_records(indexes, name), None)
            if record is None or record.name != name or not record.versions:
                continue
            if all(map(self.repo.has_blob, referenced_blobs([record]))):
                return f"Another snapshot has a copy: use --as-of '{self.format_time(time_ms)}'."
        return "No other snapshot has a copy."

    def suggest_snapshot_for_range(
        self, bucket: str, first_key: str = "", last_prefix: str = ""
    ) -> str:
        """Return a sentence that says which other snapshot lists the files in a range."""
        for time_ms, indexes in self._list_nearest_first(bucket):
            if pages.separate_damaged_indexes(self.repo, indexes)[1]:
                continue
            page_presence = {
                self.repo.has_blob(page.piece)
                for _, page in self._list_pages(indexes, first_key, last_prefix)
            }
            if page_presence == {True}:
                as_of = self.format_time(time_ms)
                return f"Another snapshot lists these files: use --as-of '{as_of}'."
        return "No other snapshot lists them."

    def _list_files(self, indexes: Indexes, prefix: str) -> Iterator[str]:
        files = current_versions(self.list_records(indexes, prefix))
        return (file.key for file in files if not file.is_deleted)

    def has_files(self, indexes: Indexes, prefix: str) -> bool:
        """Return True if a file has this prefix, and is not behind a delete marker."""
        return any(self._list_files(indexes, prefix))

    def find_snapshot_with_files(self, bucket: str, prefix: str) -> int | None:
        """Return the time of the nearest other snapshot with current files under this prefix."""
        candidates = self._list_nearest_first(bucket)
        return next(
            (time_ms for time_ms, indexes in candidates if self.has_files(indexes, prefix)), None
        )

    def find_snapshot_before_loss(
        self, state: BucketState, prefix: str, min_share: float
    ) -> tuple[int, int] | None:
        """Find the latest earlier snapshot with files that the selected snapshot lacks.

        Their fraction must exceed `min_share`. Return the snapshot's time and the number of such
        files. The search stops after `_COMPARED_MAX` files.
        """
        key_count = 0
        seen_indexes = {state.indexes}
        for time_ms, (_, indexes) in reversed(self._buckets[state.bucket.name].items()):
            if (
                time_ms > self.selected.time_ms
                or indexes in seen_indexes
                or key_count > _COMPARED_MAX
            ):
                continue
            seen_indexes.add(indexes)
            current_keys = self._list_files(state.indexes, prefix)
            file_count = 0
            lost_count = 0
            current_key = next(current_keys, None)
            for key in self._list_files(indexes, prefix):
                while current_key is not None and current_key < key:
                    current_key = next(current_keys, None)
                file_count = file_count + 1
                lost_count = lost_count + (current_key != key)
            if lost_count > min_share * file_count:
                return time_ms, lost_count
            key_count += file_count
        return None

    def list_earlier_buckets(self) -> list[str]:
        """Return the names of the buckets in earlier snapshots."""
        selected_ms = self.selected.time_ms
        return [
            name for name, times in self._buckets.items() if any(t < selected_ms for t in times)
        ]


@attrs.frozen(repr=False)
class EarlierRestores:
    """The `CopyOrigin` of a bucket, as the snapshots show it."""

    snapshots: SnapshotBrowser
    earlier_indexes: dict[int, Indexes]
    restored_ms: int

    def was_restored(self, file: CurrentFile) -> bool:
        if (indexes := self.earlier_indexes.get(self.restored_ms)) is not None:
            return self.snapshots.has_version(indexes, file)
        is_repeated = self.restored_ms >= self.snapshots.selected.time_ms
        return is_repeated or date_ms_of(file.as_version()) <= self.restored_ms

    def read_restored(self, key: str) -> list[CurrentFile]:
        indexes = self.earlier_indexes.get(self.restored_ms)
        return [] if indexes is None else self.snapshots.read_history(indexes, key)

    def was_saved(self, file: CurrentFile) -> bool:
        all_indexes = reversed(self.earlier_indexes.values())
        return any(self.snapshots.has_version(indexes, file) for indexes in all_indexes)
