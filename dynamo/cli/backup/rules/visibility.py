"""Compares a snapshot with a bucket, to tell which version a GET without a version id returns.

Without `--overwrite`, a saved version may hide the bucket's current one only if the snapshot shows
that it had replaced it. That is how an interrupted restore continues, and a lost version returns.
"""

from collections.abc import Iterable, Iterator
from math import inf
from typing import Literal, Protocol

import attrs

from dynamo.features.lifecycle.rules import decode_rules, expiry_of
from dynamo.features.record_transfer.rules.histories import (
    CurrentFile,
    current_versions,
    list_histories,
)
from dynamo.features.record_transfer.rules.records import SavedRecord
from dynamo.features.versioning.rules.history import read_history_summary
from dynamo.features.versioning.rules.import_order import Rank, is_later_conditional_write
from dynamo.kernel.model.dates import date_ms_of

Obstacle = Literal["marker", "version", "lifecycle"]


class CopyOrigin(Protocol):
    """What earlier restores have brought to a copy of the saved bucket, such as a standby."""

    @property
    def restored_ms(self) -> int:
        """The time of the last snapshot that the copy has received."""

    def was_restored(self, file: CurrentFile) -> bool:
        """Return True if that snapshot has this version or delete marker."""

    def read_restored(self, key: str) -> list[CurrentFile]:
        """Return a file's history in that snapshot, unless it has been pruned."""

    def was_saved(self, file: CurrentFile) -> bool:
        """Return True if any snapshot before the selected one has this version."""


BucketUse = Literal["unfinished", "original"] | CopyOrigin


@attrs.frozen
class OrderConflicts:
    """The files, by key, whose versions are not ordered as they were written."""

    protected_ranks: dict[str, Rank] = attrs.field(factory=dict)
    """The rank of the bucket's current version, if the snapshot must not hide it."""

    replaced_ranks: dict[str, Rank] = attrs.field(factory=dict)
    """The rank of the bucket's current version, if the snapshot has its successors."""

    latest_stamps: dict[str, int] = attrs.field(factory=dict)
    """See `RecordsToRestore.latest_stamps`."""

    def hides_current(self, record: SavedRecord) -> bool:
        return _outranks(record, self.protected_ranks)

    def replaces_current(self, record: SavedRecord) -> bool:
        return _outranks(record, self.replaced_ranks)


def _outranks(record: SavedRecord, ranks: dict[str, Rank]) -> bool:
    rank = ranks.get(record.key)
    return rank is not None and any(file.rank > rank for file in current_versions([record]))


def has_later_version(records: Iterable[SavedRecord], time_ms: int) -> bool:
    return any(date_ms_of(file.as_version()) > time_ms for file in current_versions(records))


def find_newest_shared_ms(saved: Iterable[SavedRecord], existing: Iterable[SavedRecord]) -> int:
    """Return the date of the newest current version that the snapshot has too, or 0."""
    shared_files = (
        current
        for history, current in _pair_files(saved, existing)
        if current is not None and _is_in_history(current, history)
    )
    return max((date_ms_of(file.as_version()) for file in shared_files), default=0)


def find_order_conflicts(
    saved: Iterable[SavedRecord], existing: Iterable[SavedRecord], use: BucketUse
) -> OrderConflicts:
    """Compare the sorted listings of a versioned bucket before its restore, file by file."""
    conflicts = OrderConflicts()
    for history, current in _pair_files(saved, existing):
        newest = history[-1]
        if current is not None and current.rank < newest.rank:
            if _is_protected(current, history, use):
                conflicts.protected_ranks[newest.key] = current.rank
            elif use != "unfinished" and not current.is_deleted:
                conflicts.replaced_ranks[newest.key] = current.rank
        stamps = [file.version.stamp for file in history]
        if stamps != sorted(stamps):
            conflicts.latest_stamps[newest.key] = max(stamps)
    return conflicts


def _is_protected(current: CurrentFile, history: list[CurrentFile], use: BucketUse) -> bool:
    """Return True if the newer part of a saved history must not hide the current version.

    A saved delete marker that the bucket once had was erased to undelete the file. The original
    has had them all, and a copy those of its last restore.
    """
    markers = [file for file in history if file.is_deleted and file.rank > current.rank]
    would_delete = bool(markers) and not current.is_deleted
    if isinstance(use, str):
        return (use == "original" and would_delete) or not _is_replaced(current, history)
    if would_delete and any(map(use.was_restored, markers)):
        return True
    is_later = date_ms_of(current.as_version()) > use.restored_ms
    may_be_own = would_delete and is_later and not _is_in_history(current, history)
    if (_is_replaced(current, history) and not may_be_own) or use.was_saved(current):
        return False
    return not _repeats_saved_version(current, [*use.read_restored(current.key), *history])


def _repeats_saved_version(current: CurrentFile, history: list[CurrentFile]) -> bool:
    """Return True if `current` has the content that the source had then, as after `restore`."""
    earlier_files = (file for file in history if file.rank < current.rank)
    previous = max(earlier_files, key=lambda file: file.rank, default=None)
    if previous is None or previous.is_deleted or current.is_deleted:
        return False
    return previous.content == current.content


def _is_in_history(current: CurrentFile, history: list[CurrentFile]) -> bool:
    return (current.version_id, current.content) in ((f.version_id, f.content) for f in history)


def _is_replaced(current: CurrentFile, history: list[CurrentFile]) -> bool:
    """Return True if a saved history has the bucket's current version, or continues from it."""
    if _is_in_history(current, history):
        return True
    version = current.as_version()
    newest = history[-1].as_version()
    if current.is_deleted:
        return not is_later_conditional_write(current.version_id, version, newest.stamp)
    if version.stamp > newest.stamp:
        return False
    # The version may stem from an earlier snapshot, and have expired before this one.
    summary = read_history_summary(newest)
    return summary is None or summary.first_ms <= date_ms_of(version) <= summary.previous_ms


def find_obstacles(
    saved: Iterable[SavedRecord], existing: Iterable[SavedRecord], lifecycle: str, now_ms: int
) -> Iterator[tuple[CurrentFile, Obstacle, float]]:
    """Yield each saved file that is hidden or has expired, and since when it has a newer version.

    Both listings are sorted by key. In a dry run, the cluster's listing lacks the restored files.
    """
    for history, cluster_history in _pair_histories(saved, existing):
        file = current = history[-1]
        if file.is_deleted:
            continue
        if cluster_history and cluster_history[-1].rank >= file.rank:
            current = cluster_history[-1]
        # Different content under the same version id is reported when the record is uploaded.
        if current.version_id != file.version_id and current.content != file.content:
            dates = (date_ms_of(f.as_version()) for f in cluster_history if f.rank > file.rank)
            yield file, "marker" if current.is_deleted else "version", min(dates, default=inf)
        elif lifecycle and _is_expired(current, lifecycle, now_ms):
            yield file, "lifecycle", inf


def _pair_files(
    saved: Iterable[SavedRecord], existing: Iterable[SavedRecord]
) -> Iterator[tuple[list[CurrentFile], CurrentFile | None]]:
    """Yield the history of each saved file, and its current version in the cluster."""
    for history, cluster_history in _pair_histories(saved, existing):
        yield history, cluster_history[-1] if cluster_history else None


def _pair_histories(
    saved: Iterable[SavedRecord], existing: Iterable[SavedRecord]
) -> Iterator[tuple[list[CurrentFile], list[CurrentFile]]]:
    cluster_histories = list_histories(existing)
    versions = next(cluster_histories, [])
    for history in list_histories(saved):
        key = history[0].key
        while versions and versions[0].key < key:
            versions = next(cluster_histories, [])
        yield history, versions if versions and versions[0].key == key else []


def _is_expired(file: CurrentFile, lifecycle: str, now_ms: int) -> bool:
    expiry = expiry_of(decode_rules(lifecycle), file.key, file.as_version())
    return expiry is not None and expiry[0] <= now_ms
