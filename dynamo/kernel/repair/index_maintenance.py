"""Loads or rebuilds the Merkle trees, and flushes the key index."""

from __future__ import annotations

import attrs

from dynamo.kernel.background.task import Task
from dynamo.kernel.storage.records.record_store import RecordStore

PENDING = 8192
"""Logged index changes that trigger a flush on a busy node. They take at most about 3 MB."""


@attrs.define(eq=False)
class IndexMaintenance(Task):
    """Prepares the Merkle trees, then flushes the key index, then steps the `FileCounter`.

    One task does all this, so that the index is never flushed while the trees are being built.
    """

    name = "census"
    busy_s = 0.005
    needs_membership = False

    records: RecordStore
    idle_s: float = 1.0
    _flushing: bool = False
    _commits: int = -1
    """The commit count at the last step, used to detect an idle node."""

    async def step(self) -> bool:
        records = self.records
        merkle_index = self.records.merkle_index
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
        is_idle = records.committer.commits == self._commits
        self._commits = records.committer.commits
        index = records.key_index
        self._flushing = index.logged >= PENDING or (is_idle and index.is_behind)
        return self._flushing or (records.counter is not None and await records.counter.step())
