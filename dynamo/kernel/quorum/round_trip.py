"""Estimates the network round-trip time to a peer from the response times of ordinary requests.

The estimate is the recent minimum, which excludes most queueing and disk time. Under sustained load
even the fastest response has queued, and a busy peer would seem distant. Unlike distance, queueing
makes response times vary, so a period in which they do cannot raise the estimate.
"""

from math import inf

import attrs

PERIOD_S = 15.0
"""Length in seconds of a sampling period. The estimate follows a route change within two."""

SPREAD_MAX = 2.0
"""A period is congested if its mean response time exceeds this multiple of its minimum."""


@attrs.define(eq=False, repr=False)
class MinRttEstimator:
    """The minimum response time of one peer since the start of the last uncongested period."""

    seconds: float = 0.0
    """The estimated round-trip time, or 0 before the first response."""
    _minimum_s: float = inf
    _total_s: float = 0.0
    _samples: int = 0
    _period_end: float = -inf

    def add_sample(self, sent_at: float, now: float) -> None:
        if now >= self._period_end:
            self._start_period(now)
        elapsed_s = now - sent_at
        self._total_s += elapsed_s
        self._samples += 1
        if elapsed_s < self._minimum_s:
            self._minimum_s = elapsed_s
            self.seconds = min(self.seconds, elapsed_s)

    def _start_period(self, now: float) -> None:
        if not self._samples or self._total_s / self._samples <= SPREAD_MAX * self._minimum_s:
            self.seconds = self._minimum_s
        self._minimum_s = inf
        self._total_s = 0.0
        self._samples = 0
        self._period_end = now + PERIOD_S
