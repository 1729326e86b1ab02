"""Searches the snapshots other than the one being restored."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache, partial

from msgspec.structs import replace

from dynamo.features.backup.engine import pages, revocations
from dynamo.features.backup.engine.progress import name_time
from dynamo.features.backup.engine.repository import BackupFileDamaged, BackupRepository
from dynamo.features.backup.permissions.history import PermissionHistory, PermissionIndex
from dynamo.features.backup.rules.manifest import (
    SavedBucket,
    SavedRecord,
    SavedVersion,
    StoredPiece,
)
from dynamo.features.backup.rules.restoring import current_versions
from dynamo.features.backup.rules.snapshots import BackupState, BucketState, PageEntry, blobs_of

Indexes = tuple[StoredPiece, ...]

_CACHED_PAGES = 32
_COMPARED_MAX = 1_000_000


class Snapshots:
    """The snapshot being restored, with lookups in all other snapshots."""

    def __init__(self, folder: BackupRepository, chosen: BackupState, now: float) -> None:
        self.folder = folder
        self.chosen = chosen
        self._now = now
        self.unreadable: list[int] = []
        """The times of the damaged snapshots, from the chosen one on."""
        self._added: Container[StoredPiece] = ()
        """The revocation segments of the snapshot that was last added to `history`."""
        self.history = PermissionHistory(self._index(chosen))
        self._buckets = defaultdict[str, dict[int, tuple[int, Indexes]]](dict)
        """Creation time and indexes of each bucket, by bucket name and snapshot time."""
        self._read_page = lru_cache(_CACHED_PAGES)(partial(pages.read_page, folder))
        times = folder.list_snapshots()
        for time_ms in times:
            self._add(time_ms)
        # An interrupted backup has read the permissions too, but its buckets may be outdated.
        state = folder.read_unfinished()
        if state is not None and state.time_ms > times[-1]:
            self._add_permissions(state, self._index(state))

    def _add(self, time_ms: int) -> None:
        if time_ms == self.chosen.time_ms:
            self._add_permissions(self.chosen, self.history.chosen)
            return
        try:
            state = self.folder.read_snapshot(time_ms)
        except BackupFileDamaged:
            if time_ms > self.chosen.time_ms:
                self.unreadable.append(time_ms)
            return
        self._add_permissions(state, self._index(state))
        for each in state.buckets:
            self._buckets[each.bucket.name][time_ms] = each.bucket.created_ms, each.indexes

    def _add_permissions(self, state: BackupState, index: PermissionIndex) -> None:
        self.history.add(index, state.time_ms)
        self._added = set(revocations.list_pieces(state.catalog))

    def _index(self, state: BackupState) -> PermissionIndex:
        """Index a snapshot's permissions, without the segments of the previous one."""
        contents = []
        for piece in revocations.list_pieces(state.catalog):
            try:
                if piece not in self._added:
                    contents.append(self.folder.get(piece))
            except BackupFileDamaged:
                if state.time_ms >= self.chosen.time_ms and state.time_ms not in self.unreadable:
                    self.unreadable.append(state.time_ms)
        catalog = replace(state.catalog, buckets=tuple(each.bucket for each in state.buckets))
        return PermissionIndex(revocations.join_segments(catalog, contents))

    def name(self, time_ms: int) -> str:
        """Format a snapshot time in a form that `--as-of` accepts."""
        return name_time(time_ms, self._now)

    def _list_pages(
        self, indexes: Indexes, first: str, last: str
    ) -> Iterator[tuple[str, PageEntry]]:
        """Yield the pages that overlap the range from the key `first` through the prefix `last`."""
        intact = pages.split_indexes(self.folder, indexes)[0]
        for after, page in pages.list_pages(self.folder, intact):
            if after[: len(last)] > last:
                return
            if page.last >= first:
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
        found = {record.name: dict[str, SavedVersion]() for record in records}
        for time_ms, (created_ms, indexes) in self._buckets[bucket.name].items():
            if time_ms < self.chosen.time_ms or created_ms != bucket.created_ms:
                continue
            for after, page in self._list_pages(indexes, records[0].name, records[-1].name):
                with suppress(BackupFileDamaged):
                    for record in self._read_page(page, after):
                        if record.name in found:
                            found[record.name] |= {each.etag: each for each in record.versions}
        return {name: list(versions.values()) for name, versions in found.items()}

    def _nearest_first(self, bucket: str) -> Iterable[tuple[int, Indexes]]:
        found = ((time_ms, indexes) for time_ms, (_, indexes) in self._buckets[bucket].items())
        return sorted(found, key=lambda each: abs(each[0] - self.chosen.time_ms))

    def advise_on(self, bucket: str, name: str) -> str:
        """Return a sentence that says which other snapshot has a record."""
        for time_ms, indexes in self._nearest_first(bucket):
            record = next(self.list_records(indexes, name), None)
            if record is None or record.name != name or not record.versions:
                continue
            if all(map(self.folder.has, blobs_of([record]))):
                return f"Another snapshot has a copy: use --as-of '{self.name(time_ms)}'."
        return "No other snapshot has a copy."

    def advise_on_list(self, bucket: str, first: str = "", last: str = "") -> str:
        """Return a sentence that says which other snapshot lists the files in a range."""
        for time_ms, indexes in self._nearest_first(bucket):
            if pages.split_indexes(self.folder, indexes)[1]:
                continue
            found = {self.folder.has(p.piece) for _, p in self._list_pages(indexes, first, last)}
            if found == {True}:
                return f"Another snapshot lists these files: use --as-of '{self.name(time_ms)}'."
        return "No other snapshot lists them."

    def _list_files(self, indexes: Indexes, prefix: str) -> Iterator[str]:
        files = current_versions(self.list_records(indexes, prefix))
        return (file.key for file in files if not file.is_deleted)

    def has_files(self, indexes: Indexes, prefix: str) -> bool:
        """Return True if a file has this prefix, and is not behind a delete marker."""
        return any(self._list_files(indexes, prefix))

    def find_files(self, bucket: str, prefix: str) -> int | None:
        """Return the time of the nearest other snapshot with current files under this prefix."""
        others = self._nearest_first(bucket)
        return next((at for at, indexes in others if self.has_files(indexes, prefix)), None)

    def find_lost(self, saved: BucketState, prefix: str, share: float) -> tuple[int, int] | None:
        """Find the latest earlier snapshot with files that the selected snapshot lacks.

        Their fraction must exceed `share`. Return the snapshot's time and the number of such files.
        The search stops after `_COMPARED_MAX` files.
        """
        compared = 0
        seen = {saved.indexes}
        for time_ms, (_, indexes) in reversed(self._buckets[saved.bucket.name].items()):
            if time_ms > self.chosen.time_ms or indexes in seen or compared > _COMPARED_MAX:
                continue
            seen.add(indexes)
            present = self._list_files(saved.indexes, prefix)
            total = 0
            lost = 0
            other = next(present, None)
            for key in self._list_files(indexes, prefix):
                while other is not None and other < key:
                    other = next(present, None)
                total = total + 1
                lost = lost + (other != key)
            if lost > share * total:
                return time_ms, lost
            compared += total
        return None

    def list_earlier_buckets(self) -> list[str]:
        """Return the names of the buckets in earlier snapshots."""
        now_ms = self.chosen.time_ms
        return [name for name, times in self._buckets.items() if any(t < now_ms for t in times)]
