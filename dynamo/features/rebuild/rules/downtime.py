"""Counts down to the eviction of each unit that is down."""

from collections.abc import Iterable

import attrs
import msgspec

from dynamo.api.maintenance import PAUSE_MAX_S

STAGGER_S = 3.0
"""Delay per rank by which the hosts stagger their first attempts."""

STEP_MAX_S = 15.0
"""The most that one observation adds, so that a paused or suspended machine counts little."""

HISTORY_MS = 7 * 86400 * 1000
"""How long after a unit's last eviction the earlier ones still lengthen its wait."""


CLOCK_SKEW_S = 60.0
"""How far the clock of the node that has stored a pause may be ahead."""


class EvictionHistory(msgspec.Struct, frozen=True):
    """Each recent eviction doubles a unit's wait, so that a flapping one moves little data."""

    units: dict[str, tuple[int, int]] = {}
    """The number of each unit's evictions, and the last one's time in Unix milliseconds."""

    def count(self, unit: str) -> int:
        return self.units.get(unit, (0, 0))[0]

    def add(self, units: Iterable[str], now_ms: int) -> EvictionHistory:
        return EvictionHistory(
            self.units | {unit: (self.count(unit) + 1, now_ms) for unit in units}
        )

    def without_expired(self, now_ms: int) -> EvictionHistory:
        entries = self.units.items()
        return EvictionHistory({u: entry for u, entry in entries if now_ms - entry[1] < HISTORY_MS})


class Pause(msgspec.Struct, frozen=True):
    """The last pause of automatic rebuilds."""

    until_ms: int = 0
    """Its end in Unix milliseconds, or 0."""

    seconds: int = PAUSE_MAX_S
    """Its duration. The longest applies if none is stored."""


@attrs.define
class PauseTimer:
    """Also times a pause on the monotonic clock, so that no jump of the wall clock ends it.

    A wall clock that is before the start of the pause is wrong, and sets no deadline. While it
    stays so, the pause lasts for its duration.
    """

    _pause: Pause | None = None
    _seen_at: float = 0.0
    _ends_at: float | None = None

    def seconds_left(self, pause: Pause, wall_ms: int, now: float) -> float:
        if pause != self._pause:
            self._pause = pause
            self._seen_at = now
            self._ends_at = None
        by_wall_s = (pause.until_ms - wall_ms) / 1000
        if by_wall_s > pause.seconds + CLOCK_SKEW_S:
            ends_at = self._seen_at + pause.seconds if self._ends_at is None else self._ends_at
            return max(ends_at - now, 0.0)
        if self._ends_at is None:
            self._ends_at = now + by_wall_s
        return max(by_wall_s, self._ends_at - now, 0.0)


@attrs.define
class DowntimeTracker:
    """The continuous downtime of units, as observed by this process on its monotonic clock."""

    after_s: float
    history: EvictionHistory = attrs.field(factory=EvictionHistory)

    _downtimes_s: dict[str, float] = attrs.field(factory=dict)
    _observed_at: float = 0.0

    def observe(self, units: Iterable[str], now: float) -> None:
        """Record which units are down. The others start from zero when they fail again."""
        step_s = min(now - self._observed_at, STEP_MAX_S)
        self._observed_at = now
        self._downtimes_s = {unit: self._downtimes_s.get(unit, -step_s) + step_s for unit in units}

    def reset(self, unit: str) -> None:
        self._downtimes_s.pop(unit, None)

    def seconds_left(self, unit: str) -> float:
        """Return the time until a unit is due, which is negative if it is overdue."""
        return self.after_s * 2.0 ** self.history.count(unit) - self._downtimes_s.get(unit, 0.0)

    def list_due(self, overdue_s: float = 0.0) -> tuple[str, ...]:
        return tuple(unit for unit in self._downtimes_s if self.seconds_left(unit) <= -overdue_s)
