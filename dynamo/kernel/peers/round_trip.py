"""Estimates the network round-trip time to a peer from the response times of ordinary requests.

The estimate is the recent minimum, which excludes most queueing and disk time.
"""

from __future__ import annotations

from math import inf

import attrs

PERIOD_S = 15.0
"""Length in seconds of a latency sampling period. Only the last two periods count, so that the
estimate follows route changes."""


@attrs.define(eq=False)
class RoundTripTime:
    """The minimum response time of one peer in the current and the previous period."""

    seconds: float = 0.0
    """The estimated round-trip time, or 0 before the first response."""
    _current: float = inf
    _previous: float = inf
    _period_end: float = -inf

    def add_sample(self, sent_at: float, now: float) -> None:
        if now >= self._period_end:
            self._previous, self._current, self._period_end = self._current, inf, now + PERIOD_S
        self._current = min(self._current, now - sent_at)
        self.seconds = min(self._current, self._previous)
