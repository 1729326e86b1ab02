"""Loads or rebuilds the Merkle trees, and flushes the key index."""

import attrs

from dynamo.kernel.background.task import Task
from dynamo.kernel.storage.records.record_store import RecordStore

FLUSH_THRESHOLD = 8192
"""Logged index changes that trigger a flush on a busy node. They take at most about 3 MB."""


@attrs.define(eq=False, repr=False)
class IndexMaintenance(Task):
    """Prepares the Merkle trees, then flushes the key index, then steps the `VersionedFileCounter`.

    One task does all this, so that the index is never flushed while the trees are being built.
    """

    name = "census"
    busy_s = 0.005
    needs_membership = False

    records: RecordStore
    idle_s: float = 1.0
    _is_flushing: bool = False
    _commits: int = -1
    """The commit count at the last step, used to detect an idle node."""

    @property
    def is_flushing(self) -> bool:
        """True while pending changes are being written to the index."""
        return self._is_flushing

    async def step(self) -> bool:
        records = self.records
        merkle_index = self.records.merkle_index
        if self._is_flushing:
            self._is_flushing = await records.key_index.flush(
                records.committer, merkle_index.copies_of
            )
            self._commits = records.committer.commits
            return self._is_flushing
        if not merkle_index.is_started:
            await merkle_index.start(
                records.engine, records.preloader.run, records.key_index.pending
            )
        if not merkle_index.is_stored:
            if await merkle_index.rebuild_step(records.engine, records.preloader.run):
                await merkle_index.save_rebuilt(records.committer)
            return not merkle_index.is_stored
        is_idle = records.committer.commits == self._commits
        self._commits = records.committer.commits
        index = records.key_index
        self._is_flushing = index.logged_count >= FLUSH_THRESHOLD or (is_idle and index.is_behind)
        return self._is_flushing or (records.counter is not None and await records.counter.step())
