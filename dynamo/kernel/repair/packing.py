"""Packs table `records`, so that more of it fits in the page cache.

LMDB splits a full page in half, so random inserts leave pages about half full, whereas appends fill
them. This task therefore deletes the rows of adjacent pages and reinserts them in order, in one
commit. It runs after the table has grown by a quarter, and only if reads miss the cache.
"""

from functools import partial

import attrs

from dynamo.kernel.background.task import Task
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.storage.records.record_rows import RECORDS, decode_stored
from dynamo.kernel.storage.records.record_store import RecordStore

PACKED = b"packed"
"""The row of `meta` with the table's page count after the last pass."""

GROWTH = 1.25
"""The growth factor that triggers another pass."""

PAGES_MIN = 2048
"""Tables with fewer pages (8 MiB) are never packed."""

PAGES_AT_ONCE = 8
"""Pages rewritten as one run. Short runs waste space in their last page, long ones at B-tree branch
boundaries."""

SPARSE_FILL = 0.72
"""Runs with a lower fill ratio are packed."""

RUNS_EXAMINED = 8
"""Maximum page runs examined per step: half a second on a slow disk."""

RUNS_PACKED = 4
"""Maximum page runs rewritten per step: a few milliseconds on the commit thread."""


@attrs.define(eq=False, repr=False)
class PagePacker(Task):
    name = "packing"
    idle_s = 60.0
    needs_membership = False

    records: RecordStore
    pages_min: int = PAGES_MIN
    pages_rewritten: int = 0
    """Pages rewritten since startup."""

    _cursor: bytes | None = None
    """The cursor of the running pass, or None."""

    async def step(self) -> bool:
        engine = self.records.engine
        committer = self.records.committer
        preloader = self.records.preloader
        if self._cursor is None:
            if not (preloader.has_recent_miss or self.is_hurried()):
                return False
            previous_pages = int.from_bytes(read_optional_fact(engine.view(), PACKED))
            if engine.count_pages(RECORDS) < max(
                0 if self.is_hurried() else GROWTH * previous_pages, self.pages_min
            ):
                return False
            self._cursor = b""
        # Read the pages in another thread, so that the commit finds them cached.
        sparse_runs, stop = await preloader.call(partial(self._find_sparse_runs, self._cursor))
        if sparse_runs:
            await committer.submit(lambda txn: reinsert(txn, sparse_runs))
            self.pages_rewritten += PAGES_AT_ONCE * len(sparse_runs)
        self._cursor = stop or None
        if self._cursor is None:
            pages = engine.count_pages(RECORDS).to_bytes(8)
            await committer.submit(frees_space(lambda txn: write_fact(txn, PACKED, pages)))
        return self._cursor is not None

    def _find_sparse_runs(self, cursor: bytes) -> tuple[list[tuple[bytes, bytes]], bytes]:
        """Return the key ranges of the next sparse page runs, and the new cursor. Thread-safe."""
        sparse_runs = []
        for _ in range(RUNS_EXAMINED):
            run = self.records.engine.measure_pages(RECORDS, cursor, PAGES_AT_ONCE)
            if run.fill < SPARSE_FILL:
                sparse_runs.append((cursor, run.stop))
            cursor = run.stop
            if not cursor or len(sparse_runs) == RUNS_PACKED:
                break
        return sparse_runs, cursor


def reinsert(txn: Transaction, runs: list[tuple[bytes, bytes]]) -> None:
    """Delete the rows in each key range and reinsert them in order.

    Deletion runs backwards: LMDB refills an emptying page from its predecessor, so the remaining
    rows end up before the first reinserted one.
    """
    for start, stop in runs:
        rows = list(txn.scan(RECORDS, start, stop or None))
        if any(value and decode_stored(RECORDS, key, value).is_unmarked for key, value in rows):
            continue  # Rewriting a misread row would make its wrong bits permanent.
        for key, _ in reversed(rows):
            txn.delete(RECORDS, key)
        for key, value in rows:
            txn.put(RECORDS, key, value)
