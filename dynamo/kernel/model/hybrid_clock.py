"""A hybrid logical clock (Kulkarni et al., "Logical Physical Clocks", 2014).

A timestamp (`stamp` in the code) is one integer: wall clock milliseconds in the high bits and a
counter in the low 16. Timestamps order versions for last-write-wins; causality is tracked by
version vectors (`dynamo.kernel.model.record`).

Remote timestamps more than `DRIFT_MS_MAX` ahead are ignored, so that one fast clock cannot drag the
others forward. The clock never goes back, so a timestamp is no date (`dynamo.kernel.model.dates`).
"""

from collections.abc import Callable

import attrs

LOGICAL_BITS = 16

DRIFT_MS_MAX = 60_000
"""Maximum tolerated clock skew of a remote timestamp."""


@attrs.define(eq=False, repr=False)
class HybridClock:
    """The clock of one node. The caller passes the wall clock time to each call."""

    last: int = 0
    """The highest timestamp issued or observed."""

    def tick(self, wall_ms: int, after: int = 0) -> int:
        """Return a timestamp above all earlier ones and above `after`.

        If `after` exceeds the skew limit, it affects this result only, not the clock.
        """
        self.observe(wall_ms, after)
        self.last = max(wall_ms << LOGICAL_BITS, self.last + 1)
        return max(self.last, after + 1)

    def observe(self, wall_ms: int, stamp: int) -> None:
        """Advance the clock to a remote timestamp, unless that exceeds the skew limit."""
        if stamp > self.last and (stamp >> LOGICAL_BITS) - wall_ms <= DRIFT_MS_MAX:
            self.last = stamp


@attrs.define(eq=False, repr=False)
class StampClock:
    """The hybrid clock of a node together with its wall clock."""

    hybrid: HybridClock
    wall_ms: Callable[[], int]

    def tick(self, after: int = 0) -> int:
        return self.hybrid.tick(self.wall_ms(), after)

    def observe(self, stamp: int) -> None:
        self.hybrid.observe(self.wall_ms(), stamp)


def wall_ms_of(stamp: int) -> int:
    """Return the physical part of a timestamp, as Unix time in milliseconds."""
    return stamp >> LOGICAL_BITS
