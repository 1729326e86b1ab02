"""Index retention: keeps the index of the store in memory.

To find a file, a node reads some pages of the index, and then those of the body. A page of the
index serves many files, and one of a body only one. So the index should be in memory, and bodies in
the room that is left. The system does not know that. It takes back what was not used for the
longest time.

After a start nothing is in memory. As soon as the node reads from its disk, this task loads the
whole index once. Later it touches pages of the index again, the more the node reads and writes.
While everything is in memory, it does nothing. A slow disk is busy with clients, and does not have
to load the whole index at once.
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
"""Pages that one step loads. This takes about 0.5 ms of the reactor's thread."""

TOUCHED_AT_ONCE = 256
"""Pages in memory that one step touches. This takes as long."""

TOUCHES = 2
"""Pages that are touched for each page that the node has read or written. So each page of an index
that takes up to half of the memory is touched again before the system takes it back."""

MISSING_COST = 4
"""For each page that is not in memory, the task waits until the node has moved so many pages. So if
the index is larger than the memory, the disk has little more to read."""

BLOCK_BYTES = 512
"""The unit in which the system counts what a process reads and writes."""


def pages_moved() -> int:
    """Return how many pages this process has read from its disks and written to them so far."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return (usage.ru_inblock + usage.ru_oublock) * BLOCK_BYTES // PAGE_BYTES


def half_of_memory() -> int:
    """Return how many pages fit into half of this machine's memory."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // PAGE_BYTES // 2


@attrs.define(eq=False)
class IndexRetention(Task):
    """The background task that keeps the index of this node's records in memory.

    `moved` is `pages_moved`, except in tests. At most `loaded_max` pages are loaded after a start.
    """

    name = "retention"
    idle_s, busy_s = 1.0, 0.0
    needs_membership = False

    records: RecordStore
    moved: Callable[[], int] = pages_moved
    loaded_max: int = attrs.field(factory=half_of_memory)
    touched: int = 0
    """The number of pages that were touched so far."""

    _is_loaded: bool = False
    """True if the task has gone through the whole index since the start."""

    _tables: tuple[str, ...] = (RECORDS, BODIES)
    """The tables in the order in which to go through them."""

    _at: bytes = b""
    """The row key of the first table from which to go on."""

    _counted: int = 0
    """The last result of `moved`."""

    _due: int = 0
    """The number of pages that have to be touched by now."""

    _ends: int = 0
    """The number of tables whose end was reached since pages last became due."""

    async def step(self) -> bool:
        preloader = self.records.preloader
        if not preloader.is_disk_read:
            self._counted, self._due = self.moved(), 0
            return False
        if not self._is_loaded and not preloader.is_needed:
            self._touch(LOADED_AT_ONCE)
            self._counted = self.moved()
            self._is_loaded = self._is_loaded or self.touched >= self.loaded_max
            return True
        if self._due <= 0:
            before, self._counted = self._counted, self.moved()
            self._due += TOUCHES * (self._counted - before)
            self._ends = 0
        if self._due > 0:
            # On a slow disk, clients would wait behind the pages that turn out to be missing.
            most = LOADED_AT_ONCE if preloader.is_needed else TOUCHED_AT_ONCE
            found = self._touch(min(self._due, most))
            self._due -= found.pages + TOUCHES * MISSING_COST * found.missing
            self._ends += not found.stop
            if self._ends > len(self._tables):
                self._due = min(self._due, 0)  # Each page has had its turn.
        return self._due > 0

    def _touch(self, count: int) -> TouchedPages:
        """Touch the next pages, and go on behind them the next time."""
        found = self.records.engine.touch_index(self._tables[0], self._at, count)
        self.touched += found.pages
        self._at = found.stop
        if not found.stop:
            self._is_loaded = self._is_loaded or self._tables[0] == BODIES
            self._tables = self._tables[::-1]
        return found
