"""Lets the version counter seek past long runs of a file's deleted versions."""

import attrs

from dynamo.kernel.model.dead_keys import DeadRule
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records.dead_ranges import DeadRangeCache
from dynamo.kernel.storage.records.hooks import RecordChange


@attrs.define(eq=False)
class TombstoneRangeIndex:
    """Key ranges in which this node owns only tombstones. Only commit jobs may use it.

    A job or its commit may still fail, so no range covers a version that the commit has changed.
    """

    _ranges: DeadRangeCache = attrs.field(factory=DeadRangeCache)
    _txn: Transaction | None = None
    _changed_files: set[tuple[bytes, bytes]] = attrs.field(factory=set)

    def skip(self, bucket_id: bytes, after: bytes) -> bytes:
        """Return the position up to which the keys after `after` are known to be deleted."""
        return self._ranges.skip(bucket_id, DeadRule.TOMBSTONE, after)

    def note_change(
        self, txn: Transaction, change: RecordChange, run: tuple[bytes, bytes] | None
    ) -> None:
        """Record a change, and a range of its file in which no other version is live."""
        if txn is not self._txn:
            self._txn = txn
            self._changed_files.clear()
        bucket_id, key, _, _ = change
        file = bucket_id, key.partition(b"\0")[0]
        if run and file not in self._changed_files:
            self._ranges.add(bucket_id, DeadRule.TOMBSTONE, *run)
        self._changed_files.add(file)
        self._ranges.invalidate([change])
