"""Keeps the LMDB index pages in the page cache, in preference to file bodies.

An index page serves many files and a body page only one, but the operating system evicts both by
LRU. Once reads miss the cache, this task preloads the index, unless the disk is slow. It then
touches index pages in proportion to the node's I/O.
"""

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


def count_io_pages() -> int:
    """Return how many pages this process has read from its disks and written to them so far."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return (usage.ru_inblock + usage.ru_oublock) * BLOCK_BYTES // PAGE_BYTES


def pages_in_half_of_memory() -> int:
    """Return how many pages fit into half of this machine's memory."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // PAGE_BYTES // 2


@attrs.define(eq=False, repr=False)
class IndexCacheWarmer(Task):
    """Touches index pages. At most `loaded_max` pages are preloaded after a start."""

    name = "retention"
    idle_s = 1.0
    busy_s = 0.0
    needs_membership = False

    records: RecordStore
    io_pages: Callable[[], int] = count_io_pages
    loaded_max: int = attrs.field(factory=pages_in_half_of_memory)
    touched: int = 0

    _is_loaded: bool = False
    """True once the initial preload has finished."""

    _tables: tuple[str, ...] = (RECORDS, BODIES)

    _cursor: bytes = b""
    """The cursor in the first of `_tables`."""

    _last_io_pages: int = 0

    _backlog: int = 0
    """The backlog of pages to touch."""

    _finished_scans: int = 0
    """Table scans finished since `_backlog` last grew. Prevents touching pages twice."""

    @property
    def is_loaded(self) -> bool:
        """True once the initial load has ended."""
        return self._is_loaded

    async def step(self) -> bool:
        preloader = self.records.preloader
        if not preloader.has_recent_miss:
            self._last_io_pages = self.io_pages()
            self._backlog = 0
            return False
        if not self._is_loaded and not preloader.is_needed:
            self._touch_pages(LOADED_AT_ONCE)
            self._last_io_pages = self.io_pages()
            self._is_loaded = self._is_loaded or self.touched >= self.loaded_max
            return True
        if self._backlog <= 0:
            previous_pages, self._last_io_pages = self._last_io_pages, self.io_pages()
            self._backlog += TOUCHES * (self._last_io_pages - previous_pages)
            self._finished_scans = 0
        if self._backlog > 0:
            # On a slow disk, cache misses here would delay client reads.
            page_limit = LOADED_AT_ONCE if preloader.is_needed else TOUCHED_AT_ONCE
            batch = self._touch_pages(min(self._backlog, page_limit))
            self._backlog -= batch.pages + TOUCHES * MISSING_COST * batch.uncached_pages
            self._finished_scans += not batch.stop
            if self._finished_scans > len(self._tables):
                self._backlog = min(self._backlog, 0)  # Every page has been touched.
        return self._backlog > 0

    def _touch_pages(self, count: int) -> TouchedPages:
        batch = self.records.engine.touch_index(self._tables[0], self._cursor, count)
        self.touched += batch.pages
        self._cursor = batch.stop
        if not batch.stop:
            self._is_loaded = self._is_loaded or self._tables[0] == BODIES
            self._tables = self._tables[::-1]
        return batch
