"""Keeps the LMDB index pages in the page cache, in preference to file bodies.

An index page serves many files and a body page only one, but the operating system evicts both by
LRU. Once reads miss the cache, this task preloads the index, unless the disk is slow. It then
touches index pages in proportion to the node's I/O.
"""

from __future__ import annotations

import os
import resource
from collections.abc import Callable

import attrs

from dynamo.kernel.background.task import Task
from dynamo.kernel.storage.disk.engine import TouchedPages
from dynamo.kernel.storage.records.bodies import BODIES, PAGE_BYTES
from dynamo.kernel.storage.records.record_rows import RECORDS
from dynamo.kernel.storage.records.record_store import RecordStore

LOADED_AT_ONCE = 32
"""Pages preloaded per step: about 0.5 ms on the reactor thread."""

TOUCHED_AT_ONCE = 256
"""Cached pages touched per step: about 0.5 ms."""

TOUCHES = 2
"""Index pages touched per page of I/O. This retains an index of up to half the memory."""

MISSING_COST = 4
"""After each cache miss, the task pauses until the node has done this many pages of other I/O. This
limits extra reads if the index is larger than the memory."""

BLOCK_BYTES = 512
"""The unit of the I/O counters of `getrusage`."""


def pages_moved() -> int:
    """Return how many pages this process has read from its disks and written to them so far."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return (usage.ru_inblock + usage.ru_oublock) * BLOCK_BYTES // PAGE_BYTES


def half_of_memory() -> int:
    """Return how many pages fit into half of this machine's memory."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // PAGE_BYTES // 2


@attrs.define(eq=False)
class IndexRetention(Task):
    """Touches index pages. At most `loaded_max` pages are preloaded after a start."""

    name = "retention"
    idle_s = 1.0
    busy_s = 0.0
    needs_membership = False

    records: RecordStore
    moved: Callable[[], int] = pages_moved
    loaded_max: int = attrs.field(factory=half_of_memory)
    touched: int = 0

    _is_loaded: bool = False
    """True once the initial preload has finished."""

    _tables: tuple[str, ...] = (RECORDS, BODIES)

    _at: bytes = b""
    """The cursor in the first of `_tables`."""

    _counted: int = 0

    _due: int = 0
    """The backlog of pages to touch."""

    _ends: int = 0
    """The number of table scans finished since `_due` last grew. Prevents touching pages twice."""

    async def step(self) -> bool:
        preloader = self.records.preloader
        if not preloader.is_disk_read:
            self._counted = self.moved()
            self._due = 0
            return False
        if not self._is_loaded and not preloader.is_needed:
            self._touch(LOADED_AT_ONCE)
            self._counted = self.moved()
            self._is_loaded = self._is_loaded or self.touched >= self.loaded_max
            return True
        if self._due <= 0:
            previous_pages, self._counted = self._counted, self.moved()
            self._due += TOUCHES * (self._counted - previous_pages)
            self._ends = 0
        if self._due > 0:
            # On a slow disk, cache misses here would delay client reads.
            page_limit = LOADED_AT_ONCE if preloader.is_needed else TOUCHED_AT_ONCE
            batch = self._touch(min(self._due, page_limit))
            self._due -= batch.pages + TOUCHES * MISSING_COST * batch.missing
            self._ends += not batch.stop
            if self._ends > len(self._tables):
                self._due = min(self._due, 0)  # Every page has been touched.
        return self._due > 0

    def _touch(self, count: int) -> TouchedPages:
        batch = self.records.engine.touch_index(self._tables[0], self._at, count)
        self.touched += batch.pages
        self._at = batch.stop
        if not batch.stop:
            self._is_loaded = self._is_loaded or self._tables[0] == BODIES
            self._tables = self._tables[::-1]
        return batch
