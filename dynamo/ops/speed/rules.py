"""Distinguishes a stalled process from a busy one, and a slow disk from a normal one.

A periodic timer (a *beat*) measures the delay that a request would see. A busy process also has
late timers, but uses CPU meanwhile. Only delay that its CPU use cannot explain is *lost* time.
"""

from collections import deque
from collections.abc import Sequence
from statistics import median
from typing import NamedTuple

import attrs

from dynamo.kernel.wire.speed import SpeedReport

WINDOW_S = 30.0
SAMPLE_S_MAX = 10.0
"""Upper bound on one timer sample, so that a single long suspend is not reported as slowness."""

LATE_S = 0.01
"""A timer is late if its delay, excluding the process's own CPU time, reaches this threshold."""

SLOW_SHARE = 0.5
RECOVERED_SHARE = 0.3
"""Thresholds for marking a process slow and recovered, as fractions of time with late timers."""

BUSY_SHARE = 0.35
"""Above this CPU utilization, a process counts as busy rather than slow."""

STARVED_DELAY_S = 0.05
STARVED_SHARE = 0.8
"""The mean delay, or fraction of time in the run queue, that indicates CPU starvation. Processes
that share CPUs always wait a little."""

STALLING_SHARE = 0.25
STALLING_S = 2.0
"""Stall thresholds (fraction of time, seconds) above which a process may have caused timeouts."""

SLOW_SYNC_S = 0.25
"""The sync latency at which a disk is reported as slow, regardless of other nodes' disks."""

OUTLIER_SYNC_S = 0.08
OUTLIER_FACTOR = 10
"""A disk is a slow outlier if its sync latency reaches both this time and this multiple of the
other nodes' median."""


class TimerSample(NamedTuple):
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

    _samples: deque[TimerSample] = attrs.field(factory=deque)
    _covered_s: float = 0.0
    _is_slow: bool = False

    def add(self, sample: TimerSample) -> None:
        if sample.elapsed > SAMPLE_S_MAX:
            sample = TimerSample(*(seconds * SAMPLE_S_MAX / sample.elapsed for seconds in sample))
        self._samples.append(sample)
        self._covered_s += sample.elapsed
        while self._covered_s - self._samples[0].elapsed >= WINDOW_S:
            self._covered_s -= self._samples.popleft().elapsed

    def assess_stalls(self) -> SpeedReport:
        """Report whether the process is stalling, and why."""
        late_samples = [sample for sample in self._samples if sample.delay >= LATE_S <= sample.lost]
        if not late_samples:
            self._is_slow = False
            return SpeedReport()
        total = TimerSample(*map(sum, zip(*self._samples, strict=True)))
        window_s = max(self._covered_s, WINDOW_S)
        lost_s = sum(sample.lost for sample in late_samples)
        mean_delay_s = lost_s / len(late_samples)
        min_share = RECOVERED_SHARE if self._is_slow else SLOW_SHARE
        is_late = sum(sample.elapsed for sample in late_samples) >= min_share * window_s
        is_stalled = is_late and total.used <= BUSY_SHARE * window_s
        if total.throttled >= max(lost_s / 2, total.queued / 2):
            cause = "throttled"
            self._is_slow = is_stalled or (is_late and total.throttled >= min_share * window_s)
        elif sum(sample.queued for sample in late_samples) >= lost_s / 2:
            is_crowded_out = total.queued >= STARVED_SHARE * window_s
            is_long = mean_delay_s >= STARVED_DELAY_S * min_share / SLOW_SHARE
            cause = "starved"
            self._is_slow = is_crowded_out or (is_stalled and is_long)
        else:
            cause = "paused"
            self._is_slow = is_stalled
        if self._is_slow or lost_s >= max(STALLING_SHARE * self._covered_s, STALLING_S):
            return SpeedReport(cause, self._is_slow, round(mean_delay_s, 3))
        return SpeedReport()


def is_sync_slow(sync_s: float, peer_syncs: Sequence[float]) -> bool:
    """Return True if a sync latency is high, in itself or compared with those of other nodes."""
    is_outlier = bool(peer_syncs) and sync_s >= max(
        OUTLIER_SYNC_S, OUTLIER_FACTOR * median(peer_syncs)
    )
    return is_outlier or sync_s >= SLOW_SYNC_S
