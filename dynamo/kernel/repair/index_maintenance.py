"""Builds the Merkle trees after a start, and writes changes of the key index to disk."""

from __future__ import annotations

import attrs

from dynamo.kernel.background.task import Task
from dynamo.kernel.storage.records.record_store import RecordStore

PENDING = 8192
"""Changes of the key index that may wait in memory while there are other writes: about 3 MB."""


@attrs.define(eq=False)
class IndexMaintenance(Task):
    """The task that keeps the key index on disk and the Merkle trees in memory up to date.

    First it counts all keys into the trees, which takes many steps. The index on disk must not
    change meanwhile. That is certain because the same task writes it, and only after the count. It
    writes when many changes wait in memory, or when nothing else is written.

    Trees are counted again if a bucket's number of copies changes. When all that is done, the task
    does the steps of the store's `FileCounter`.
    """

    name = "census"
    busy_s = 0.005
    needs_membership = False

    records: RecordStore
    idle_s: float = 1.0
    _flushing: bool = False
    _commits: int = -1
    """The number of commits at the last step. If it has not changed, nothing else is written."""

    async def step(self) -> bool:
        records, merkle_index = self.records, self.records.merkle_index
        if self._flushing:
            self._flushing = await records.key_index.flush(
                records.committer, merkle_index.copies_of
            )
            self._commits = records.committer.commits
            return self._flushing
        if not merkle_index.has_begun:
            await merkle_index.begin(
                records.engine, records.preloader.run, records.key_index.pending
            )
        if not merkle_index.is_stored:
            if await merkle_index.count(records.engine, records.preloader.run):
                await merkle_index.store(records.committer)
            return not merkle_index.is_stored
        quiet, self._commits = records.committer.commits == self._commits, records.committer.commits
        index = records.key_index
        self._flushing = len(index.pending) >= PENDING or (quiet and index.is_behind)
        return self._flushing or (records.counter is not None and await records.counter.step())
