"""Packing: puts the rows of table `records` closer together, so that more of them fit into memory.

When a page of the table is full, LMDB moves half of its rows to a new page. So after many writes
the pages are little more than half full. But if rows are added at the end of a page, LMDB starts an
empty page and leaves the full one as it is. Therefore this task deletes the rows of some
neighbouring pages and stores them again in order, in one commit. Nobody else sees a difference.

The task goes through the whole table after it has grown by a quarter. It begins only while the node
reads from its disk. Otherwise everything that is used is in memory already.
"""

from __future__ import annotations

from functools import partial

import attrs

from dynamo.kernel.background.task import Task
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.facts import read_sound_fact, write_fact
from dynamo.kernel.storage.records.record_rows import RECORDS
from dynamo.kernel.storage.records.record_store import RecordStore

PACKED = b"packed"
"""The row of `meta` with the number of pages that the table had after it was last packed."""

GROWTH = 1.25
"""The table is packed again when it has so many times more pages than after the last time."""

PAGES_LEAST = 2048
"""A smaller table, of up to 8 MiB, is never packed."""

PAGES_AT_ONCE = 8
"""Pages whose rows are stored again together. LMDB fills the last of them only in part, and also
those in which a branch of its tree ends. The first loss is smaller with more pages, and the second
one with fewer."""

LOOSE = 0.72
"""Pages that are filled less than this are packed."""

RUNS_LOOKED_AT = 8
"""The most runs of pages that one step looks at. A slow disk needs half a second for them."""

RUNS_PACKED = 4
"""The most runs that one step packs. This takes some milliseconds on the committer's thread."""


@attrs.define(eq=False)
class Packing(Task):
    """The background task that packs the records of this node."""

    name = "packing"
    idle_s = 60.0
    needs_membership = False

    records: RecordStore
    pages_least: int = PAGES_LEAST
    packed: int = 0
    """The number of pages whose rows this process has stored again."""

    _at: bytes | None = None
    """The row key from which the present pass goes on. None between two passes."""

    async def step(self) -> bool:
        engine, committer = self.records.engine, self.records.committer
        preloader = self.records.preloader
        if self._at is None:
            if not preloader.is_disk_read:
                return False
            before = int.from_bytes(read_sound_fact(engine.view(), PACKED))
            if engine.pages(RECORDS) < max(GROWTH * before, self.pages_least):
                return False
            self._at = b""
        # The pages come from the disk in another thread. The committer then finds them in memory.
        loose, stop = await preloader.call(partial(self._look, self._at))
        if loose:
            await committer.submit(lambda txn: _store_again(txn, loose))
            self.packed += PAGES_AT_ONCE * len(loose)
        self._at = stop or None
        if self._at is None:
            pages = engine.pages(RECORDS).to_bytes(8)
            await committer.submit(frees_space(lambda txn: write_fact(txn, PACKED, pages)))
        return self._at is not None

    def _look(self, at: bytes) -> tuple[list[tuple[bytes, bytes]], bytes]:
        """Return the first and the last limit of each loose run from `at` on, and where to go on.

        Any thread may call this.
        """
        loose = []
        for _ in range(RUNS_LOOKED_AT):
            run = self.records.engine.next_pages(RECORDS, at, PAGES_AT_ONCE)
            if run.fill < LOOSE:
                loose.append((at, run.stop))
            at = run.stop
            if not at or len(loose) == RUNS_PACKED:
                break
        return loose, at


def _store_again(txn: Transaction, runs: list[tuple[bytes, bytes]]) -> None:
    """Delete the rows between the limits of each run, and store them again in order, inside a job.

    The last rows are deleted first. LMDB moves rows from the page before into a page that gets
    empty. So what is left in the end stands before the first row that is stored.
    """
    for start, stop in runs:
        rows = list(txn.scan(RECORDS, start, stop or None))
        for key, _ in reversed(rows):
            txn.delete(RECORDS, key)
        for key, value in rows:
            txn.put(RECORDS, key, value)
