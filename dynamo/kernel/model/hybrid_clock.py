"""A hybrid logical clock (Kulkarni et al., "Logical Physical Clocks", 2014).

A stamp is one integer. Its high bits are wall clock milliseconds, its low 16 bits a counter. Each
new stamp of a clock is higher than all stamps that the clock gave or saw before. Stamps decide
which version is the newest, but never whether one version has replaced another. Causal contexts do
that (`dynamo.kernel.model.record`).

One clock that runs ahead would pull all others with it. So a clock ignores a stamp that is more
than `DRIFT_MS_MAX` ahead of the local wall clock.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs

LOGICAL_BITS = 16
"""Low bits of a stamp that hold the counter."""

DRIFT_MS_MAX = 60_000
"""Limit for how far ahead a foreign stamp may be, in milliseconds."""


class HybridClock:
    """The clock of one node. The caller passes the wall clock time to each call."""

    def __init__(self, last: int = 0) -> None:
        self.last = last
        """The highest stamp that this clock gave or accepted."""

    def tick(self, wall_ms: int, after: int = 0) -> int:
        """Return a new stamp, higher than all earlier ones and higher than `after`.

        If `after` is too far ahead, only this stamp follows it. Later ones need not be higher.
        """
        self.observe(wall_ms, after)
        self.last = max(wall_ms << LOGICAL_BITS, self.last + 1)
        return max(self.last, after + 1)

    def observe(self, wall_ms: int, stamp: int) -> None:
        """Advance the clock to another node's stamp, unless that stamp is too far ahead."""
        if stamp > self.last and (stamp >> LOGICAL_BITS) - wall_ms <= DRIFT_MS_MAX:
            self.last = stamp


@attrs.define(eq=False)
class StampClock:
    """The hybrid clock of a node together with its wall clock."""

    hybrid: HybridClock
    wall_ms: Callable[[], int]
    """Returns the time, in milliseconds since 1970."""

    def tick(self, after: int = 0) -> int:
        """Return a new stamp, as `HybridClock.tick` does."""
        return self.hybrid.tick(self.wall_ms(), after)

    def observe(self, stamp: int) -> None:
        """Advance the clock to another node's stamp, as `HybridClock.observe` does."""
        self.hybrid.observe(self.wall_ms(), stamp)


def wall_ms_of(stamp: int) -> int:
    """Return the wall clock part of a stamp, in milliseconds since the epoch."""
    return stamp >> LOGICAL_BITS
