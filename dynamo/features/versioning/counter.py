"""Counts the files of buckets with versioning, and the bytes of their restored versions."""

import attrs

from dynamo.features.versioning import restored_bytes, version_counts
from dynamo.features.versioning.deleted_runs import TombstoneRangeIndex
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.features.versioning.version_counts import VersionCount
from dynamo.kernel.model.formats.versions import version_id_of
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.records.bucket_sizes import NO_FILES
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_store import RecordStore

IDLE_STEPS = 10
"""Idle steps between checks for buckets that need counting."""


@attrs.define(eq=False)
class VersionCounter:
    """Implements the storage layer's `VersionedFileCounter`. The `census` task calls `step`."""

    records: RecordStore
    _scan_queue: list[tuple[bytes, bool]] = attrs.field(factory=list)
    """Buckets to scan, as (bucket ID, whether to restart the scan)."""

    _rescanned: set[bytes] = attrs.field(factory=set)
    """Buckets already rescanned after a count mismatch, so that a lasting one causes no loop."""

    _idle_steps_left: int = 0
    _runs: TombstoneRangeIndex = attrs.field(factory=TombstoneRangeIndex)

    def count_change(
        self, txn: Transaction, bucket_id: bytes, key: bytes, old: Record, new: Record
    ) -> None:
        """Update the counts after a version record owned by this node has changed."""
        count = version_counts.read_count(txn, bucket_id)
        name, is_companion, _ = key.partition(b"\0")
        if (count is None and not is_companion) or not name:
            return
        if version_id := version_id_of(key.decode()):
            file = version_counts.LocalVersionReader(txn, bucket_id, name)
            version_counts.update_counts(txn, count, file, version_id, old, new, self._runs)
            restored_bytes.update_counts(txn, file, version_id, old, new)

    def double_counted_bytes(self, view: View) -> dict[bytes, int]:
        bucket_ids = version_counts.list_counted_buckets(view)
        return {
            bucket_id: restored_bytes.repeated_bytes(view, bucket_id) for bucket_id in bucket_ids
        }

    def count_hidden_versions(self, view: View) -> tuple[tuple[bytes, int, bool], ...]:
        return tuple(
            (bucket_id, max(count.hidden, count.passed_hidden), count.passed is None)
            for bucket_id in version_counts.list_counted_buckets(view)
            if (count := version_counts.read_count(view, bucket_id)) is not None
        )

    async def step(self) -> bool:
        """Count one batch of files. Return True if more remain."""
        if not self._scan_queue:
            self._idle_steps_left -= 1
            if self._idle_steps_left < 0:
                self._scan_queue = self._find_uncounted()
                self._idle_steps_left = IDLE_STEPS
            return bool(self._scan_queue)
        bucket_id, must_restart = self._scan_queue.pop()

        def advance_scan(txn: Transaction, effects: CommitEffects) -> bool:
            count = version_counts.read_count(txn, bucket_id) or VersionCount()
            count = VersionCount(count.hidden) if must_restart else count
            version_counts.advance_scan(txn, bucket_id, count)
            return count.passed is not None

        if await self.records.submit(advance_scan, frees_space=True):
            self._scan_queue.append((bucket_id, False))
        return bool(self._scan_queue)

    def _find_uncounted(self) -> list[tuple[bytes, bool]]:
        view = self.records.engine.view()
        scans = list[tuple[bytes, bool]]()
        buckets = self.records.buckets.by_id
        versioned_ids = {
            bucket_id for bucket_id, bucket in buckets.items() if versioning_of(bucket.properties)
        }
        bucket_ids = versioned_ids.union(version_counts.list_counted_buckets(view))
        sizes = self.records.bucket_sizes() if bucket_ids else {}
        for bucket_id in sorted(bucket_ids):
            count = version_counts.read_count(view, bucket_id)
            file_count = sizes.get(bucket_id, NO_FILES)[0]
            if file_count if count is None else count.passed is not None:
                scans.append((bucket_id, False))
            elif count and count.passed_records != file_count and bucket_id not in self._rescanned:
                # Records were written without being counted, or were lost.
                self._rescanned.add(bucket_id)
                scans.append((bucket_id, True))
        return scans
