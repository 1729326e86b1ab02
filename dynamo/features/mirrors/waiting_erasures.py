"""Finds the deletes by id among the waiting changes of a versioned bucket.

A change shows only the current version of its file, so an upload can stand for such a delete too.
The file's tombstones tell, and are read before they can expire.
"""

from collections.abc import Iterable
from itertools import islice

import attrs

from dynamo.errors import DynamoError
from dynamo.features.feed.rules.changes import Change
from dynamo.features.mirrors.replicator import Replicator
from dynamo.features.mirrors.source_bucket import FileToSync, SourceBucketReader
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.runtime.outcomes import gather_in_batches

FILES_PER_STEP = 100


@attrs.define(eq=False, repr=False)
class WaitingErasures:
    replicator: Replicator

    _unchecked: dict[str, Change] = attrs.field(factory=dict)
    """For each file, the first change since its last check."""

    _verdicts: dict[str, bool] = attrs.field(factory=dict)
    """True for the files of which a version may have been deleted."""

    def add(self, change: Change) -> None:
        self._unchecked.setdefault(change.key, change)

    def discard(self, keys: Iterable[str]) -> None:
        for key in keys:
            self._unchecked.pop(key, None)
            self._verdicts.pop(key, None)

    def clear(self) -> None:
        self._unchecked.clear()
        self._verdicts.clear()

    async def check_some(self) -> None:
        await gather_in_batches(map(self._check, [*islice(self._unchecked, FILES_PER_STEP)]))

    async def may_include_erasure(self, changes: Iterable[Change]) -> bool:
        """Return False if the source has shown that these changes deleted no version."""
        for change in changes:
            if change.key not in self._verdicts:
                self.add(change)
            await self._check(change.key)
            if self._verdicts.get(change.key, True):
                return True
        return False

    async def _check(self, key: str) -> None:
        if (change := self._unchecked.pop(key, None)) is not None:
            has_erasure = await self._find_erasure(change)
            self._verdicts[key] = has_erasure or self._verdicts.get(key, False)

    async def _find_erasure(self, change: Change) -> bool:
        replicator = self.replicator
        since_ms = change.unread_ms or change.time_ms
        source = SourceBucketReader(replicator.coordinator, replicator.bucket)
        try:
            originals = await source.read_versions(FileToSync(change.key))
        except DynamoError:
            return True
        may_have_expired = replicator.coordinator.wall_ms() - since_ms >= replicator.keep_s * 1000
        return may_have_expired or any(
            original.version.deleted and wall_ms_of(original.summary.stamp or 0) >= since_ms
            for original in originals
        )
