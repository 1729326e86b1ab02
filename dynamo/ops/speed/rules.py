"""Tells a process that stands still from one that is busy, and a slow disk from a usual one.

A timer is like a request that arrives at a random moment: if it runs late, so would the request. A
busy process has late timers too, but it uses its processor meanwhile. So only the delay that its
own work cannot explain counts as *lost*.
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
"""No beat counts for longer. So one long pause, as of a laptop, makes no slow node."""

LATE_S = 0.01
"""A beat that has lost so much time is late."""

SLOW_SHARE, RECOVERED_SHARE = 0.5, 0.3
"""The part of the window with late beats at which slowness begins, and at which it ends."""

BUSY_SHARE = 0.35
"""A process that uses more of a processor is busy, and not slow."""

STARVED_DELAY_S, STARVED_SHARE = 0.05, 0.8
"""Busy processes that share processors always wait a little. One is starved only if its delays are
so long, or if it waits for such a part of the time."""

STALLING_SHARE, STALLING_S = 0.25, 2.0
"""A process that has lost this part of the time, and so many seconds, may have missed time-outs."""

SLOW_SYNC_S = 0.25
"""A disk is slow if its syncs take so long."""

UNLIKE_SYNC_S, UNLIKE_FACTOR = 0.08, 10
"""A disk is also slow if they take so long, and so many times as long as those of other nodes."""


class Beat(NamedTuple):
    """The seconds from one run of a timer to the next, and what has become of them."""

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
    """The beats of the last `WINDOW_S` seconds."""

    _beats: deque[Beat] = attrs.field(factory=deque)
    _covered_s: float = 0.0
    _is_slow: bool = False

    def add(self, beat: Beat) -> None:
        """Add a beat, and forget the oldest."""
        if beat.elapsed > BEAT_S_MAX:
            beat = Beat(*(seconds * BEAT_S_MAX / beat.elapsed for seconds in beat))
        self._beats.append(beat)
        self._covered_s += beat.elapsed
        while self._covered_s - self._beats[0].elapsed >= WINDOW_S:
            self._covered_s -= self._beats.popleft().elapsed

    def judge(self) -> SpeedReport:
        """Return if the process stalls, and why."""
        late = [beat for beat in self._beats if beat.delay >= LATE_S <= beat.lost]
        if not late:
            self._is_slow = False
            return SpeedReport()
        total, window_s = (
            Beat(*map(sum, zip(*self._beats, strict=True))),
            max(self._covered_s, WINDOW_S),
        )
        lost = sum(beat.lost for beat in late)
        delay, least = lost / len(late), RECOVERED_SHARE if self._is_slow else SLOW_SHARE
        is_late = sum(beat.elapsed for beat in late) >= least * window_s
        is_held_up = is_late and total.used <= BUSY_SHARE * window_s
        if total.throttled >= max(lost / 2, total.queued / 2):
            cause, self._is_slow = (
                "throttled",
                is_held_up or (is_late and total.throttled >= least * window_s),
            )
        elif sum(beat.queued for beat in late) >= lost / 2:
            is_crowded_out = total.queued >= STARVED_SHARE * window_s
            is_long = delay >= STARVED_DELAY_S * least / SLOW_SHARE
            cause, self._is_slow = "starved", is_crowded_out or (is_held_up and is_long)
        else:
            cause, self._is_slow = "paused", is_held_up
        if self._is_slow or lost >= max(STALLING_SHARE * self._covered_s, STALLING_S):
            return SpeedReport(cause, self._is_slow, round(delay, 3))
        return SpeedReport()


def is_sync_slow(seconds: float, others: Sequence[float]) -> bool:
    """Return True if a disk is slow whose syncs take so long. `others` are those of other nodes."""
    is_unlike = bool(others) and seconds >= max(UNLIKE_SYNC_S, UNLIKE_FACTOR * median(others))
    return is_unlike or seconds >= SLOW_SYNC_S
