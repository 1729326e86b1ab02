"""Deletes expired snapshots and unreferenced blobs, by mark and sweep.

The caller holds the writers' lock, so no backup starts to reference a blob in between.
"""

import shlex
from collections.abc import Callable, Collection, Iterator
from contextlib import closing, suppress
from operator import attrgetter
from typing import NamedTuple

import attrs
from msgspec.structs import replace

from dynamo.cli.backup.engine import pages
from dynamo.cli.backup.engine.check import require_intact
from dynamo.cli.backup.engine.progress import WarningCollector, format_snapshot_time
from dynamo.cli.backup.engine.repository import STATES, BackupFileDamaged, BackupRepository
from dynamo.cli.backup.engine.revocations import list_revocation_blobs
from dynamo.cli.backup.rules import retention
from dynamo.cli.backup.rules.retention import SnapshotUsage
from dynamo.cli.backup.rules.snapshots import BackupState, snapshot_file_name
from dynamo.cli.support.terminal import print_message
from dynamo.client.failure import EXIT_TEMPFAIL, Failure
from dynamo.features.record_transfer.rules.records import StoredPiece
from dynamo.text.phrases import format_count, format_seconds, format_size, render_names


class PrunePlan(NamedTuple):
    """A description of what pruning would delete."""

    summary: str
    concern: str
    """A warning if pruning would delete a bucket's last copy or unusually much data, or ""."""


@attrs.define(eq=False)
class Pruner:
    """Prunes one backup. Its methods raise `Failure` if they cannot delete safely."""

    repo: BackupRepository
    now_ms: int
    warnings: WarningCollector = attrs.field(factory=WarningCollector)
    pruned_count: int = 0
    freed_bytes: int = 0

    def is_due(self, keep_ms: int) -> bool:
        """Return True if a regular run should prune now."""
        expired = retention.find_expired_snapshots(self.repo.list_snapshots(), keep_ms, self.now_ms)
        return retention.is_prune_due(expired, keep_ms, self.now_ms)

    def collect_garbage(self) -> None:
        """Delete the blobs that no snapshot references, and the checkpoint of a failed run."""
        times = self._list_snapshots()
        with closing(_LiveBlobMarker(self.repo)) as references:
            references.mark_live(times)
            self._sweep((), references)

    def prune(self, keep_ms: int, usual_keep_ms: int, approve: Callable[[PrunePlan], bool]) -> None:
        """Delete the expired snapshots, if `approve` agrees. Then also collect garbage."""
        times = self._list_snapshots()
        incomplete = {time_ms for time_ms in times if not self._is_complete(time_ms)}
        expired = retention.find_expired_snapshots(times, keep_ms, self.now_ms, incomplete)
        if not expired:
            return
        with closing(_LiveBlobMarker(self.repo)) as references:
            retained = references.mark_live(
                [time_ms for time_ms in times if time_ms not in expired]
            )
            require_intact(self.repo, max(set(times) - incomplete, default=times[-1]))
            usually_expired = retention.find_expired_snapshots(
                times, usual_keep_ms, self.now_ms, incomplete
            )
            if len(expired) > len(usually_expired):
                timing_concern = (
                    f"The previous retention was {format_seconds(usual_keep_ms / 1000)}."
                )
            else:
                timing_concern = retention.explain_unusual_timing(
                    times, expired, keep_ms, self.now_ms
                )
            # The size of a bucket that has been excluded for so long says nothing about a loss.
            dropped = frozenset.intersection(*(usage.excluded for usage in retained))
            loss_concern = retention.explain_unusual_loss(
                references.measure_expired(expired, dropped), retained
            )
            summary = (
                f"A retention of {format_seconds(keep_ms / 1000)} deletes {len(expired)} of "
                f"{len(times)} snapshots, up to "
                f"{format_snapshot_time(max(expired), self.now_ms / 1000)}."
            )
            last_copies = render_names(sorted(self._find_last_buckets(times, expired)))
            copy_concern = f"No other snapshot has {last_copies}." if last_copies else ""
            concern = " ".join(filter(None, (timing_concern, loss_concern, copy_concern)))
            if approve(PrunePlan(summary, concern)):
                self._sweep(expired, references)
                if last_copies:
                    self.warnings.add(f"The last snapshot with {last_copies} has been pruned.")

    def _find_last_buckets(self, times: Collection[int], expired: Collection[int]) -> set[str]:
        """Return the buckets that have files in an expired snapshot, and are in no other."""
        retained = (self.repo.read_snapshot(time_ms) for time_ms in times if time_ms not in expired)
        identify = attrgetter("bucket.name", "bucket.created_ms")  # A name may be used again.
        kept = {identify(state) for snapshot in retained for state in snapshot.buckets}
        names: set[str] = set()
        for time_ms in expired:
            with suppress(BackupFileDamaged):
                names.update(
                    state.bucket.name
                    for state in self.repo.read_snapshot(time_ms).buckets
                    if identify(state) not in kept
                    and pages.sum_totals(self.repo, (state,)).versions
                )
        return names

    def _list_snapshots(self) -> list[int]:
        """Return all snapshot times. Fail if one is missing, since it may yet be recovered."""
        times = self.repo.list_snapshots()
        if missing_times := self.repo.list_missing_snapshots(times):
            raise Failure(
                t"Nothing was pruned. {describe_missing_snapshots(self.repo, missing_times)} "
                t"{missing_snapshot_advice(self.repo)}"
            )
        return times

    def _is_complete(self, time_ms: int) -> bool:
        try:
            return pages.is_complete(self.repo, self.repo.read_snapshot(time_ms))
        except BackupFileDamaged as error:
            self.warnings.add(f"{error} is damaged. Run `dynamo backup check`.")
            return False

    def _sweep(self, expired: Collection[int], references: _LiveBlobMarker) -> None:
        freed_bytes = 0
        with self.repo.try_lock_out_readers() as is_alone:
            if not is_alone:
                message = "Nothing was pruned, because a check or a restore is running."
                raise Failure(message, EXIT_TEMPFAIL)
            self.repo.delete_snapshots(expired)
            self.pruned_count += len(expired)
            for name, size in self.repo.list_blobs():
                if name not in references.live_blobs:
                    self.repo.delete_blob(name)
                    freed_bytes += size
            self.repo.mark_clean()
        self.freed_bytes += freed_bytes
        if expired:
            print_message(
                f"Pruned {format_count(len(expired), 'snapshot')}, "
                f"freeing {format_size(freed_bytes)}."
            )
        elif freed_bytes:
            print_message(f"Deleted {format_size(freed_bytes)} that failed runs had left behind.")


def missing_snapshot_advice(repo: BackupRepository) -> str:
    """Return the remedy for missing snapshots."""
    command = f"dynamo backup prune {shlex.quote(str(repo.path))}"
    return f"Recover the files, or discard these snapshots with `{command}`."


def describe_missing_snapshots(repo: BackupRepository, missing_times: Collection[int]) -> str:
    """Return a sentence about snapshots that have disappeared without being pruned."""
    count = format_count(len(missing_times), "snapshot")
    return f"{repo.path / STATES} lacks {count}, up to {snapshot_file_name(max(missing_times))}."


class _LiveBlobMarker:
    """The blobs that snapshots reference. Shared indexes and pages are read only once."""

    def __init__(self, repo: BackupRepository) -> None:
        self._repo = repo
        self._content_size = 0
        self.live_blobs, self._expired_blobs, self._visited_blobs = (
            pages.DiskBackedNameSet() for _ in range(3)
        )

    def close(self) -> None:
        for names in (self.live_blobs, self._expired_blobs, self._visited_blobs):
            names.close()

    def mark_live(self, times: Collection[int]) -> list[SnapshotUsage]:
        """Add the blobs of these snapshots to `live_blobs`. Return their usage, newest first."""
        try:
            return [
                self._mark_snapshot(self._repo.read_snapshot(time_ms), self.live_blobs)
                for time_ms in sorted(times, reverse=True)
            ]
        except BackupFileDamaged as error:
            raise Failure(
                t"Nothing was pruned, because {error:lines} is damaged. Run `dynamo backup check`."
            ) from None

    def measure_expired(
        self, times: Collection[int], ignored_buckets: frozenset[str]
    ) -> list[SnapshotUsage]:
        """Return the usage of the expired snapshots that are readable. Call `mark_live` first."""
        usages = []
        for time_ms in sorted(times, reverse=True):
            with suppress(BackupFileDamaged):
                snapshot = self._repo.read_snapshot(time_ms)
                buckets = tuple(s for s in snapshot.buckets if s.bucket.name not in ignored_buckets)
                excluded = (*snapshot.excluded, *ignored_buckets)
                snapshot = replace(snapshot, buckets=buckets, excluded=excluded)
                usages.append(self._mark_snapshot(snapshot, self._expired_blobs))
        return usages

    def _mark_snapshot(
        self, snapshot: BackupState, marked_blobs: pages.DiskBackedNameSet
    ) -> SnapshotUsage:
        size = 0
        for blob, is_content in self._list_references(snapshot):
            name = self._repo.blob_name(blob)
            if name not in self.live_blobs and marked_blobs.add(name) and is_content:
                size += blob.size
        self._content_size += size
        totals = pages.sum_totals(self._repo, snapshot.buckets)
        # The totals count duplicate content repeatedly.
        content_size = min(totals.size, self._content_size)
        return SnapshotUsage(totals.versions, content_size, size, frozenset(snapshot.excluded))

    def _list_references(self, snapshot: BackupState) -> Iterator[tuple[StoredPiece, bool]]:
        """Yield (blob, is_file_content) for a snapshot, skipping indexes and pages already seen."""
        repo = self._repo
        yield from ((piece, False) for piece in list_revocation_blobs(snapshot.catalog))
        for index in (time_ms for bucket in snapshot.buckets for time_ms in bucket.indexes):
            if self._visited_blobs.add(repo.blob_name(index)):
                yield index, False
                for page in pages.read_index(repo, index):
                    if self._visited_blobs.add(repo.blob_name(page.piece)):
                        yield page.piece, False
                        yield from ((blob, True) for blob in pages.read_blob_references(repo, page))
