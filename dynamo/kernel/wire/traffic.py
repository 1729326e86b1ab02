"""Derives request rate and latency from samples of the cumulative metrics counters."""

from collections import deque
from collections.abc import Callable, Sequence

import attrs
import msgspec

WINDOW_S = 10.0
"""Minimum window over which rate and latency are measured."""

SAMPLE_INTERVAL_S = 1.0
"""Minimum interval between samples."""

MINUTE_S = 60.0
HOUR_S = 3600.0


class TrafficReport(msgspec.Struct, frozen=True):
    """Statistics of a node's recent bucket and file requests."""

    requests_per_second: float
    """Average over the last 10 seconds or a little longer."""

    p99: float | None
    """p99 latency in seconds, including body transfer. None if there were no requests."""

    failed_last_hour: int
    """Requests that were answered with status 500 or higher."""


@attrs.frozen
class RequestCounts:
    """Cumulative request counters since the process started."""

    requests: int
    failed: int

    histogram: tuple[int, ...]
    """Counts of the latency histogram's buckets."""


class TrafficMeter:
    """Computes a `TrafficReport` over a sliding window.

    `bounds` are the latency histogram's upper bounds in seconds, without the overflow bucket.
    """

    def __init__(self, bounds: Sequence[float]) -> None:
        self._bounds = bounds
        self._samples: deque[tuple[float, RequestCounts]] = deque()
        """Samples from the last `WINDOW_S` seconds, plus the one before."""

        self._failure_samples: deque[tuple[float, int]] = deque()
        """The cumulative failure count, sampled each minute for the last hour."""

        self._traffic = TrafficReport(0.0, None, 0)

    @property
    def failure_sample_count(self) -> int:
        """The number of failure counts in memory."""
        return len(self._failure_samples)

    def read(self, now: float, read_counts: Callable[[], RequestCounts]) -> TrafficReport:
        """Return the traffic up to monotonic time `now`, sampling at most once a second.

        Call this every few seconds, because it compares with earlier samples.
        """
        samples = self._samples
        failure_samples = self._failure_samples
        if samples and now - samples[-1][0] < SAMPLE_INTERVAL_S:
            return self._traffic
        counts = read_counts()
        samples.append((now, counts))
        while len(samples) > 1 and samples[1][0] <= now - WINDOW_S:
            samples.popleft()
        if not failure_samples or now - failure_samples[-1][0] >= MINUTE_S:
            failure_samples.append((now, counts.failed))
        while len(failure_samples) > 1 and failure_samples[1][0] <= now - HOUR_S:
            failure_samples.popleft()
        oldest_time, oldest_counts = samples[0]
        self._traffic = TrafficReport(
            round(
                (counts.requests - oldest_counts.requests)
                / max(now - oldest_time, SAMPLE_INTERVAL_S),
                2,
            ),
            self._p99(
                [n - m for n, m in zip(counts.histogram, oldest_counts.histogram, strict=True)]
            ),
            counts.failed - failure_samples[0][1],
        )
        return self._traffic

    def _p99(self, histogram: Sequence[int]) -> float | None:
        """Estimate a histogram's p99 by linear interpolation, capped at the highest bound."""
        rank = 0.99 * sum(histogram)
        if not rank:
            return None
        low = 0.0
        for high, count in zip(self._bounds, histogram, strict=False):
            if count >= rank:
                return round(low + (high - low) * rank / count, 5)
            rank -= count
            low = high
        return low
