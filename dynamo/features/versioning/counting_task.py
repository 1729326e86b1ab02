"""Does the passes that count the files of buckets with versioning."""

from __future__ import annotations

import attrs

from dynamo.features.versioning import version_counts
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.features.versioning.version_counts import VersionCount
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records import record_rows
from dynamo.kernel.storage.records.bucket_sizes import NO_FILES
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_store import RecordStore

REST_STEPS = 10
"""Steps between two looks at all buckets."""


@attrs.define(eq=False)
class VersionCounting:
    """Completes the counts of `dynamo.features.versioning.version_counts`."""

    records: RecordStore
    buckets: BucketTable
    _waiting: list[tuple[bytes, bool]] = attrs.field(factory=list)
    """The ids of buckets, each with True if its pass has to begin anew."""

    _doubted: set[bytes] = attrs.field(factory=set)
    """The buckets whose count has disagreed with their size. That may be wrong as well."""

    _rest: int = 0

    async def step(self) -> bool:
        """Count some files. Return True if there are more."""
        if not self._waiting:
            self._rest -= 1
            if self._rest < 0:
                self._rest, self._waiting = REST_STEPS, self._find_uncounted()
            return bool(self._waiting)
        bucket_id, is_anew = self._waiting.pop()

        def advance(txn: Transaction, effects: CommitEffects) -> bool:
            count = version_counts.read_count(txn, bucket_id) or VersionCount()
            count = VersionCount(count.hidden) if is_anew else count
            version_counts.advance(txn, record_rows.decode_owned, bucket_id, count)
            return count.passed is not None

        if await self.records.submit(advance, frees_space=True):
            self._waiting.append((bucket_id, False))
        return bool(self._waiting)

    def _find_uncounted(self) -> list[tuple[bytes, bool]]:
        view, found = self.records.engine.view(), list[tuple[bytes, bool]]()
        versioned = {i for i, each in self.buckets.by_id.items() if versioning_of(each.properties)}
        wanted = versioned.union(version_counts.list_counted(view))
        sizes = self.records.bucket_sizes() if wanted else {}
        for bucket_id in sorted(wanted):
            count, files = (
                version_counts.read_count(view, bucket_id),
                sizes.get(bucket_id, NO_FILES)[0],
            )
            if files if count is None else count.passed is not None:
                found.append((bucket_id, False))
            elif count and count.passed_records != files and bucket_id not in self._doubted:
                # An earlier release has used the store, or records were lost.
                self._doubted.add(bucket_id)
                found.append((bucket_id, True))
        return found
