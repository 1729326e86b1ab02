"""Measure the traffic of a node from counters that only ever grow.

`TrafficMeter` keeps a few earlier readings of the counters, and compares the present ones with
them. So a request costs only the counting, which the metrics need anyway.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

import attrs
import msgspec

WINDOW_S = 10.0
"""Shortest time over which the rate and the response times are measured, in seconds."""

EVERY_S = 1.0
"""Shortest time between two readings, in seconds."""

MINUTE_S, HOUR_S = 60.0, 3600.0


class TrafficReport(msgspec.Struct, frozen=True):
    """The recent requests of clients to one node, as far as they are about buckets and files."""

    requests_per_second: float
    """Average over the last 10 seconds or a little longer."""

    p99: float | None
    """Seconds in which 99 of 100 of these requests were answered, None if there were none. Sending
    a large file counts too."""

    failed_last_hour: int
    """Requests that were answered with status 500 or higher."""


@attrs.frozen
class RequestCounts:
    """The requests since the process started."""

    requests: int
    failed: int

    spread: tuple[int, ...]
    """Requests in each bucket of the histogram of response times."""


class TrafficMeter:
    """The traffic of one node.

    `bounds` has the upper bounds of the histogram's buckets, in seconds. One more bucket has the
    requests that took longer than the last bound.
    """

    def __init__(self, bounds: Sequence[float]) -> None:
        self._bounds = bounds
        self._recent: deque[tuple[float, RequestCounts]] = deque()
        """Readings from the last `WINDOW_S` seconds, and the last one before that."""

        self._minutes: deque[tuple[float, int]] = deque()
        """The failures since the start, once a minute for an hour."""

        self._traffic = TrafficReport(0.0, None, 0)

    def read(self, now: float, count: Callable[[], RequestCounts]) -> TrafficReport:
        """Return the traffic up to `now`, in seconds of a monotonic clock.

        Call this every few seconds, because it needs earlier readings to compare with. `count()` is
        called at most once a second. In between, the result stays the same.
        """
        recent, minutes = self._recent, self._minutes
        if recent and now - recent[-1][0] < EVERY_S:
            return self._traffic
        counts = count()
        recent.append((now, counts))
        while len(recent) > 1 and recent[1][0] <= now - WINDOW_S:
            recent.popleft()
        if not minutes or now - minutes[-1][0] >= MINUTE_S:
            minutes.append((now, counts.failed))
        while len(minutes) > 1 and minutes[1][0] <= now - HOUR_S:
            minutes.popleft()
        began, before = recent[0]
        self._traffic = TrafficReport(
            round((counts.requests - before.requests) / max(now - began, EVERY_S), 2),
            self._p99([n - m for n, m in zip(counts.spread, before.spread, strict=True)]),
            counts.failed - minutes[0][1],
        )
        return self._traffic

    def _p99(self, spread: Sequence[int]) -> float | None:
        """Return the 99th percentile of a histogram. Requests are taken to lie evenly in a bucket.

        If it is in the last bucket, the result is the highest bound.
        """
        rank = 0.99 * sum(spread)
        if not rank:
            return None
        low = 0.0
        for high, count in zip(self._bounds, spread, strict=False):
            if count >= rank:
                return round(low + (high - low) * rank / count, 5)
            rank -= count
            low = high
        return low
