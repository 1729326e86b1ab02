"""Measures sync latency in the syncing thread, which excludes reactor and queueing delays."""

from collections.abc import Callable

import attrs

SAMPLE_INTERVAL_S = 2.0
"""The minimum interval between samples, so that one burst of writes cannot dominate."""

SAMPLES_MIN = 5
SAMPLES_MAX = 12
SAMPLE_LIFETIME_S = 60.0

SLOW_SYNC_S = 0.08
"""The sync latency above which a disk is suspected to be slow, even if it is a hard disk."""


@attrs.define(eq=False, repr=False)
class SyncLatencyTracker:
    """Recent sync latencies of one directory. `seconds` is a monotonic clock. Thread-safe."""

    seconds: Callable[[], float] = float
    _samples: tuple[tuple[float, float], ...] = ()
    """The completion time and duration of each sampled sync."""

    def measure(self, sync: Callable[[], object]) -> None:
        """Call `sync`, and sample its duration."""
        started_at = self.seconds()
        sync()
        now = self.seconds()
        samples = self._samples
        if not samples or now - samples[-1][0] >= SAMPLE_INTERVAL_S:
            self._samples = (*samples[1 - SAMPLES_MAX :], (now, now - started_at))

    @property
    def typical_latency_s(self) -> float | None:
        """The 25th percentile of recent sync latency, or None with too few samples."""
        latencies = sorted(self._recent_latencies())
        return latencies[len(latencies) // 4] if len(latencies) >= SAMPLES_MIN else None

    def discard_samples(self) -> None:
        self._samples = ()

    @property
    def is_suspected_slow(self) -> bool:
        """True if the disk seems slow, and should be probed even while idle."""
        return max([*self._recent_latencies()[-1:], self.typical_latency_s or 0.0]) >= SLOW_SYNC_S

    def _recent_latencies(self) -> list[float]:
        cutoff = self.seconds() - SAMPLE_LIFETIME_S
        return [latency_s for ended_at, latency_s in self._samples if ended_at >= cutoff]
