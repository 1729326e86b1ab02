"""Moves page faults off the reactor thread while the disk is slow.

The store is memory-mapped, so reading an uncached row blocks the calling thread. An SSD takes 0.1
ms, less than the 1 ms of CPU for a thread switch, so the reactor normally reads directly. A hard
disk takes 5 to 100 ms. `Preloader` measures page fault latency, and while it is high, callers first
`load` their rows in a worker thread.

Measurements include waits for the CPU and the GIL. To subtract those, `load` occasionally repeats a
read, which then hits the page cache.
"""

import resource
import threading
import time
from collections.abc import Callable

from twisted.internet.defer import Deferred

from dynamo.runtime.worker_threads import Executor

CACHE_HIT_MAX_S = 50e-6
"""Reads faster than this are assumed to have hit the page cache."""

SLOW_S = 3e-3
"""The mean page fault latency above which a disk counts as slow."""

FAST_S = 1e-3
"""The mean page fault latency below which a disk counts as fast again."""

LATENCY_WEIGHT = 1 / 32
"""The weight of a new sample in the moving average of latency."""

STALL_S = 20e-3
"""One page fault this long keeps a slow disk classified as slow for `QUIET_S`, because throttled
disks alternate between bursts and stalls."""

CHECK_EVERY = 4
"""Every n-th `load` with a page fault repeats its read to measure the overhead."""

COLD_MISS_RATE = 0.01
"""The cache miss rate of records above which the index counts as cold."""

INDEX_WEIGHT = 1 / 32
"""The weight of a new sample in the moving average of the miss rate."""

QUIET_S = 10.0
"""Seconds without a slow read after which the reactor reads directly again."""

PREFETCHES_PER_MISS = 20
PREFETCH_BUDGET_MAX = 1000
"""The maximum number of consecutive prefetches that find their data already cached. Each cache miss
allows `PREFETCHES_PER_MISS` more."""


def count_page_faults() -> int:
    """Return the number of major page faults of the calling thread."""
    # Fall back to the process's count where there is none per thread.
    scope = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)
    return resource.getrusage(scope).ru_majflt


class Preloader:
    """Measures a disk's read latency, and loads rows through the thread pool `run`.

    `seconds` is a high-resolution monotonic clock, and `pages` counts major page faults.
    """

    def __init__(
        self,
        run: Executor,
        seconds: Callable[[], float] = time.perf_counter,
        count_faults: Callable[[], int] = count_page_faults,
    ) -> None:
        self.run = run
        """Runs a blocking call in a reader thread, without measuring it."""

        self.seconds = seconds
        self._count_faults = count_faults
        self._thread_state = threading.local()
        self._take_new_faults()
        self._mean_latency_s = 0.0
        """The moving average of page fault latency, in seconds."""
        self._faulted_loads = 0
        """The number of `load` calls that had a page fault."""
        self._slow_until = 0.0
        self._stalled_until = 0.0
        self.reads_until = 0.0
        """The time after which the working set counts as cached, unless another miss occurs."""

        self.prefetch_budget = PREFETCH_BUDGET_MAX
        """How many more prefetches may find their data cached before prefetching stops."""

        self._miss_rate = 1.0
        """The recent cache miss rate of record reads."""

    @property
    def is_needed(self) -> bool:
        """True while the disk is too slow for reads on the reactor thread."""
        return self._slow_until > 0 and self.seconds() < self._slow_until

    @property
    def has_recent_miss(self) -> bool:
        """True if a read has recently missed the page cache."""
        return self.seconds() < self.reads_until

    @property
    def is_index_cold(self) -> bool:
        """True while record reads often miss the page cache, as they do after startup."""
        return self._miss_rate > COLD_MISS_RATE

    def call[T](self, read: Callable[[], T]) -> Deferred[T]:
        """Run `read` in a reader thread, and return its result."""

        def timed_read() -> T:
            started_at = self.seconds()
            result = read()
            elapsed_s, faults = self._measure_read(started_at)
            # Shorter times are inconclusive, because they include waiting for the GIL.
            if elapsed_s > SLOW_S * faults > 0:
                self._add_sample(elapsed_s, faults)
            return result

        return self.run(timed_read)

    def load(self, read: Callable[[], object]) -> Deferred[None]:
        """Run `read` in a reader thread, possibly twice, to warm the page cache.

        Errors are ignored, because the caller's own read will raise them.
        """

        def timed_read() -> None:
            started_at = self.seconds()
            read()
            elapsed_s, faults = self._measure_read(started_at)
            self._faulted_loads += faults > 0
            if faults and self._faulted_loads % CHECK_EVERY == 0:
                started_at = self.seconds()
                read()
                self._add_sample(elapsed_s - (self.seconds() - started_at), faults)

        return self.run(timed_read).addErrback(lambda failure: None)

    def _measure_read(self, started_at: float) -> tuple[float, int]:
        """Return the seconds since `started_at`, and this thread's new page faults."""
        now = self.seconds()
        elapsed_s = now - started_at
        faults = self._take_new_faults() if elapsed_s > CACHE_HIT_MAX_S else 0
        if faults:
            self.reads_until = now + QUIET_S
            if self.is_needed:
                self._slow_until = self.reads_until
            if elapsed_s > STALL_S * faults:
                self._stalled_until = self.reads_until
        return elapsed_s, faults

    def record_read(self, started_at: float, body_pages: int = 0) -> None:
        """Record the latency of a read on the reactor thread. Optional below `CACHE_HIT_MAX_S`.

        `body_pages` is the size of the body that was read, if any.
        """
        elapsed_s = self.seconds() - started_at
        faults = self._take_new_faults() if elapsed_s > CACHE_HIT_MAX_S else 0
        if faults:  # Otherwise the delay was CPU contention.
            self._add_sample(elapsed_s, faults)
            if faults > body_pages:
                self._add_index_sample(True)

    def record_prefetch(self, started_at: float, has_ended: bool) -> None:
        """Record the latency of a prefetch, as zero if it finished before its data was needed."""
        self._add_sample(0.0 if has_ended else self.seconds() - started_at, 1)

    def measure_index_read[T](self, read: Callable[[], T]) -> T:
        """Run a metadata read in the calling thread, and update the cache miss rate."""
        faults_before = self._count_faults()
        result = read()
        self._add_index_sample(self._count_faults() > faults_before)
        return result

    def _add_index_sample(self, is_miss: bool) -> None:
        self._miss_rate += INDEX_WEIGHT * (is_miss - self._miss_rate)

    def _take_new_faults(self) -> int:
        """Return the calling thread's major page faults since its previous call."""
        total_faults = self._count_faults()
        # A thread's first call only establishes the baseline.
        new_faults = total_faults - getattr(self._thread_state, "pages", total_faults)
        self._thread_state.pages = total_faults
        return new_faults

    def _add_sample(self, latency_s: float, faults: int) -> None:
        """Add a latency sample, and reclassify the disk as slow or fast."""
        now = self.seconds()
        self.reads_until = now + QUIET_S
        self.prefetch_budget = min(self.prefetch_budget + PREFETCHES_PER_MISS, PREFETCH_BUDGET_MAX)
        self._mean_latency_s += LATENCY_WEIGHT * (latency_s / faults - self._mean_latency_s)
        if self._mean_latency_s > SLOW_S:
            self._slow_until = now + QUIET_S
        elif self._mean_latency_s < FAST_S and now > self._stalled_until:
            self._slow_until = 0.0
