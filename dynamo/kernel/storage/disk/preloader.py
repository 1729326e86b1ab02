"""Reads rows from a slow disk in other threads, before the reactor's thread needs them.

The store is a file that is mapped into memory. A row that is in memory is read within microseconds.
For any other row, the calling thread waits for the disk. If that is the reactor's thread, the whole
node waits. Only for long values can the node tell beforehand if they are in memory
(`dynamo.kernel.storage.disk.loaded_values`).

A fast disk answers in 0.1 ms. To change threads costs about 1 ms of processor time, so the
reactor's thread reads by itself. A slow disk takes 5 ms, or 100 ms if other reads are waiting. So a
`Preloader` measures how long reads wait for the disk. While it is slow, callers first let `load`
read the same rows in another thread. Afterwards they are in memory.

The measured time includes the wait for a free processor, and in other threads the wait for Python's
lock, which can be longer than that for the disk. So `load` sometimes reads the same rows once more.
The second read takes as long as the first without the disk.
"""

from __future__ import annotations

import resource
import threading
import time
from collections.abc import Callable
from typing import TypeVar

from twisted.internet.defer import Deferred

from dynamo.runtime.worker_threads import Run

NOTED_S = 50e-6
"""A shorter read has not waited for the disk."""

SLOW_S = 3e-3
"""If a page takes longer than this on average, the disk is slow."""

FAST_S = 1e-3
"""If a page takes no longer than this on average, a slow disk is fast again."""

WEIGHT = 1 / 32
"""The weight of the latest read in the average."""

LONG_S = 20e-3
"""After such a wait for a page, a slow disk stays slow for `QUIET_S`. Some disks serve many reads
fast, and then let the next ones wait."""

CHECK_EVERY = 4
"""One of so many calls of `load` reads twice."""

COLD = 0.01
"""If more than this part of the records has to come from the disk, the index is cold."""

INDEX_WEIGHT = 1 / 32
"""The weight of the latest record in that part."""

QUIET_S = 10.0
"""Seconds without a slow read after which the reactor's thread reads by itself again."""

LOOKS_EACH = 20
LOOKS_MAX = 1000
"""Reads that may look ahead in vain for each read that has waited for the disk, and in a row."""

T = TypeVar("T")


def pages_read() -> int:
    """Return for how many pages the calling thread has waited for the disk so far."""
    # Where threads are not counted one by one, the process is.
    who = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)
    return resource.getrusage(who).ru_majflt


class Preloader:
    """Measures one disk, and loads rows from it with `run`, which uses other threads.

    `seconds` is a precise monotonic clock. `pages` is `pages_read`, except in tests.
    """

    def __init__(
        self,
        run: Run,
        seconds: Callable[[], float] = time.perf_counter,
        pages: Callable[[], int] = pages_read,
    ) -> None:
        self.run = run
        """Runs a blocking call in one of the other threads, without measuring the disk."""

        self.seconds = seconds
        self._pages = pages
        self._known = threading.local()
        self._new_pages()
        self._mean = 0.0
        """The average wait for a page, in seconds."""
        self._loads = 0
        """The number of calls of `load` that have waited for the disk."""
        self._slow_until = 0.0
        self._long_until = 0.0
        self.reads_until = 0.0
        """Time until which the disk counts as read. Later, everything that is used is in memory."""

        self.looks_left = LOOKS_MAX
        """Further reads that may ask in vain if their body is in memory. To ask takes time, so it
        only pays while many bodies are not."""

        self._cold = 1.0
        """The part of the records that were not in memory, of those that were read lately."""

    @property
    def is_needed(self) -> bool:
        """True while the disk is so slow that the reactor's thread must not wait for it."""
        return self._slow_until > 0 and self.seconds() < self._slow_until

    @property
    def is_disk_read(self) -> bool:
        """True if something was not in memory lately."""
        return self.seconds() < self.reads_until

    @property
    def is_index_cold(self) -> bool:
        """True while records are often not in memory, as after a start.

        Many records share a page, so the pages with records are soon in memory and stay there.
        """
        return self._cold > COLD

    def call(self, read: Callable[[], T]) -> Deferred[T]:
        """Let another thread read some rows. The Deferred fires with the result of `read`."""

        def timed() -> T:
            began = self.seconds()
            result = read()
            took, pages = self._waited(began)
            # A shorter time proves nothing, because it includes the wait for Python's lock.
            if took > SLOW_S * pages > 0:
                self._note(took, pages)
            return result

        return self.run(timed)

    def load(self, read: Callable[[], object]) -> Deferred[None]:
        """Let another thread read some rows, so that they are in memory afterwards.

        `read` is sometimes called twice. The Deferred never fails. If a row cannot be read, the
        caller notices when it reads the row itself.
        """

        def timed() -> None:
            began = self.seconds()
            read()
            took, pages = self._waited(began)
            self._loads += pages > 0
            if pages and self._loads % CHECK_EVERY == 0:
                began = self.seconds()
                read()
                self._note(took - (self.seconds() - began), pages)

        return self.run(timed).addErrback(lambda failure: None)

    def _waited(self, began: float) -> tuple[float, int]:
        """Return the seconds since `began`, and for how many pages this thread has waited."""
        now = self.seconds()
        took = now - began
        pages = self._new_pages() if took > NOTED_S else 0
        if pages:
            self.reads_until = now + QUIET_S
            if self.is_needed:
                self._slow_until = self.reads_until
            if took > LONG_S * pages:
                self._long_until = self.reads_until
        return took, pages

    def note_read(self, began: float, body_pages: int = 0) -> None:
        """Take into account how long the reactor's thread took for a read that began at `began`.

        The body of the file has so many pages, 0 if it was not read. This need not be called if the
        read took less than `NOTED_S`.
        """
        took = self.seconds() - began
        pages = self._new_pages() if took > NOTED_S else 0
        if pages:  # Otherwise the thread has waited for the processor.
            self._note(took, pages)
            if pages > body_pages:
                self._note_index(True)

    def note_background_read(self, began: float, has_ended: bool) -> None:
        """Take into account a read that the system began at `began`, while the thread went on.

        Call this when the thread has the data. It did not wait if the read `has_ended` by itself.
        """
        self._note(0.0 if has_ended else self.seconds() - began, 1)

    def read_index(self, read: Callable[[], T]) -> T:
        """Read a record, but no body, in the calling thread, and note if it was in memory."""
        before = self._pages()
        result = read()
        self._note_index(self._pages() > before)
        return result

    def _note_index(self, waited: bool) -> None:
        self._cold += INDEX_WEIGHT * (waited - self._cold)

    def _new_pages(self) -> int:
        """Return for how many pages the calling thread has waited since it last called this."""
        pages = self._pages()
        # The first time, it is not known how many pages the thread has read before.
        new = pages - getattr(self._known, "pages", pages)
        self._known.pages = pages
        return new

    def _note(self, waited: float, pages: int) -> None:
        """Take into account that a thread has waited so many seconds for some pages."""
        now = self.seconds()
        self.reads_until = now + QUIET_S
        self.looks_left = min(self.looks_left + LOOKS_EACH, LOOKS_MAX)
        self._mean += WEIGHT * (waited / pages - self._mean)
        if self._mean > SLOW_S:
            self._slow_until = now + QUIET_S
        elif self._mean < FAST_S and now > self._long_until:
            self._slow_until = 0.0
