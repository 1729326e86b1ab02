"""Decides when a scrub pass starts, how fast it reads, and whether it is late.

A pass starts once per period and is paced to finish in half of it. The other half is a reserve for
client load and downtime. Times are monotonic. The stored schedule uses the wall clock.
"""

import struct
from collections.abc import Callable
from math import inf

import attrs
from twisted.internet.interfaces import IReactorTime

PERIOD_MIN_S = 86400.0
PERIOD_MAX_S = 30 * 86400.0
"""The bounds of the automatic period, which grows with the data on the disk."""

BASE_RATE = 8 * 1024 * 1024
"""Bytes per second that the automatic period aims for."""

SPREAD = 0.5
"""The fraction of the period over which a pass is spread."""

CATCH_UP = 4
"""The factor by which a pass speeds up when it is behind schedule."""

GRACE_S = 60.0
"""Seconds by which a pass may miss its deadline before it is reported."""

_ENCODING = struct.Struct(">dd?")


@attrs.define(eq=False, repr=False)
class ScrubSchedule:
    """The scrub schedule of one disk. `interval` and `rate_max` are None unless configured."""

    clock: IReactorTime
    wall_clock: Callable[[], float]
    interval: float | None
    rate_max: int | None
    work_bytes: int = 0
    """The estimated bytes of a pass."""

    is_running: bool = False
    _started_at: float = -inf
    _completed_at: float = -inf
    """The time at which the last scrub pass completed, or the start of the first pass if none
    has."""

    @property
    def period(self) -> float:
        """Seconds from the start of one pass to the start of the next."""
        return self.interval or min(
            max(self.work_bytes / BASE_RATE / SPREAD, PERIOD_MIN_S), PERIOD_MAX_S
        )

    @property
    def is_due(self) -> bool:
        return self.is_running or self._elapsed() >= self.period

    @property
    def is_behind(self) -> bool:
        """True if the running pass has used up half of the time until its deadline."""
        return self.is_running and self._elapsed() >= SPREAD * (self.interval or PERIOD_MAX_S)

    def rate(self) -> float:
        """Return the bytes per second to read now."""
        rate = self.work_bytes / (SPREAD * self.period)
        if self._elapsed() >= SPREAD * self.period:  # `work_bytes` omits tombstones, for example.
            rate = max(BASE_RATE, CATCH_UP * rate if self.is_behind else rate)
        return min(rate, self.rate_max or inf)

    def age(self) -> float:
        """Return the seconds since the last complete pass, or since the first pass began."""
        return 0.0 if self._completed_at == -inf else self.clock.seconds() - self._completed_at

    def is_late(self) -> bool:
        """Return True if a pass exceeds both `interval` and the time that its rate needs."""
        needed_s = min(self.work_bytes / (self.rate_max or BASE_RATE) / SPREAD, PERIOD_MAX_S)
        allowed_s = max(self.interval or PERIOD_MAX_S, needed_s) + GRACE_S
        is_slow = self.is_running and self._elapsed() > allowed_s
        return is_slow or self.age() > self.period + allowed_s

    def begin(self) -> None:
        self._started_at = self.clock.seconds()
        self.is_running = True
        if self._completed_at == -inf:
            self._completed_at = self._started_at

    def finish(self) -> None:
        self._completed_at = self.clock.seconds()
        self.is_running = False

    def encode(self) -> bytes:
        offset = self.wall_clock() - self.clock.seconds()
        return _ENCODING.pack(
            self._started_at + offset, self._completed_at + offset, self.is_running
        )

    def restore(self, encoded: bytes) -> None:
        """Continue a stored schedule, if any. Times in the future count as now."""
        if len(encoded) == _ENCODING.size:
            *times, self.is_running = _ENCODING.unpack(encoded)
            now = self.clock.seconds()
            wall_now = self.wall_clock()
            self._started_at, self._completed_at = (
                now - max(wall_now - wall_time, 0.0) for wall_time in times
            )

    def _elapsed(self) -> float:
        return self.clock.seconds() - self._started_at
