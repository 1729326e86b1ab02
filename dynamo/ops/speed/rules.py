"""Distinguishes a stalled process from a busy one, and a slow disk from a normal one.

A periodic timer (a *beat*) measures the delay that a request would see. A busy process also has
late timers, but uses CPU meanwhile. Only delay that its CPU use cannot explain is *lost* time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from statistics import median
from typing import NamedTuple

import attrs

from dynamo.kernel.wire.speed import SpeedReport

WINDOW_S = 30.0
BEAT_S_MAX = 10.0
"""Upper bound on one timer sample, so that a single long suspend is not reported as slowness."""

LATE_S = 0.01
"""A timer is late if its delay, excluding the process's own CPU time, reaches this threshold."""

SLOW_SHARE, RECOVERED_SHARE = 0.5, 0.3
"""Thresholds for marking a process slow and recovered, as fractions of time with late timers."""

BUSY_SHARE = 0.35
"""Above this CPU utilization, a process counts as busy rather than slow."""

STARVED_DELAY_S, STARVED_SHARE = 0.05, 0.8
"""The mean delay, or fraction of time in the run queue, that indicates CPU starvation. Processes
that share CPUs always wait a little."""

STALLING_SHARE, STALLING_S = 0.25, 2.0
"""Stall thresholds (fraction of time, seconds) above which a process may have caused timeouts."""

SLOW_SYNC_S = 0.25
"""The sync latency at which a disk is reported as slow, regardless of other nodes' disks."""

UNLIKE_SYNC_S, UNLIKE_FACTOR = 0.08, 10
"""A disk is a slow outlier if its sync latency reaches both this time and this multiple of the
other nodes' median."""


class Beat(NamedTuple):
    """One timer interval in seconds: length, lateness, and CPU, run queue and throttled time."""

    elapsed: float
    delay: float
    used: float = 0.0
    queued: float = 0.0
    throttled: float = 0.0

    @property
    def lost(self) -> float:
        return max(min(self.delay, self.elapsed - self.used), 0.0)


@attrs.define
class StallMeter:
    """A sliding window of timer samples over `WINDOW_S` seconds."""

    _beats: deque[Beat] = attrs.field(factory=deque)
    _covered_s: float = 0.0
    _is_slow: bool = False

    def add(self, beat: Beat) -> None:
        if beat.elapsed > BEAT_S_MAX:
            beat = Beat(*(seconds * BEAT_S_MAX / beat.elapsed for seconds in beat))
        self._beats.append(beat)
        self._covered_s += beat.elapsed
        while self._covered_s - self._beats[0].elapsed >= WINDOW_S:
            self._covered_s -= self._beats.popleft().elapsed

    def judge(self) -> SpeedReport:
        """Report whether the process is stalling, and why."""
        late = [beat for beat in self._beats if beat.delay >= LATE_S <= beat.lost]
        if not late:
            self._is_slow = False
            return SpeedReport()
        total = Beat(*map(sum, zip(*self._beats, strict=True)))
        window_s = max(self._covered_s, WINDOW_S)
        lost = sum(beat.lost for beat in late)
        delay = lost / len(late)
        least = RECOVERED_SHARE if self._is_slow else SLOW_SHARE
        is_late = sum(beat.elapsed for beat in late) >= least * window_s
        is_held_up = is_late and total.used <= BUSY_SHARE * window_s
        if total.throttled >= max(lost / 2, total.queued / 2):
            cause = "throttled"
            self._is_slow = is_held_up or (is_late and total.throttled >= least * window_s)
        elif sum(beat.queued for beat in late) >= lost / 2:
            is_crowded_out = total.queued >= STARVED_SHARE * window_s
            is_long = delay >= STARVED_DELAY_S * least / SLOW_SHARE
            cause = "starved"
            self._is_slow = is_crowded_out or (is_held_up and is_long)
        else:
            cause = "paused"
            self._is_slow = is_held_up
        if self._is_slow or lost >= max(STALLING_SHARE * self._covered_s, STALLING_S):
            return SpeedReport(cause, self._is_slow, round(delay, 3))
        return SpeedReport()


def is_sync_slow(seconds: float, others: Sequence[float]) -> bool:
    """Return True if a sync latency is high, in itself or compared with those of other nodes."""
    is_unlike = bool(others) and seconds >= max(UNLIKE_SYNC_S, UNLIKE_FACTOR * median(others))
    return is_unlike or seconds >= SLOW_SYNC_S
