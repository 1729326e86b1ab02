"""Counts down to the eviction of each unit that is down."""

from __future__ import annotations

from collections.abc import Iterable

import attrs
import msgspec

STAGGER_S = 3.0
"""Delay per rank by which the hosts stagger their first attempts."""

STEP_MAX_S = 15.0
"""The most that one observation adds, so that a paused or suspended machine counts little."""

HISTORY_MS = 7 * 86400 * 1000
"""How long after a unit's last eviction the earlier ones still lengthen its wait."""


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


@attrs.define
class PauseTimer:
    """Also times a pause on the monotonic clock, so that no jump of the wall clock ends it."""

    _until_ms: int = 0
    _ends_at: float = 0.0

    def seconds_left(self, until_ms: int, wall_ms: int, now: float) -> float:
        by_wall_s = (until_ms - wall_ms) / 1000
        if until_ms != self._until_ms:
            self._until_ms = until_ms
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
