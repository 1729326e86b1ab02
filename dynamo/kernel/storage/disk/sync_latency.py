"""The time that a disk needs to make a write durable.

It is measured in the thread that waits for the disk, around the one call that syncs. So a busy
reactor and long queues do not count.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs

SAMPLE_S = 2.0
"""Seconds between two samples, so that a burst of writes cannot decide alone."""

SAMPLES_MIN, SAMPLES_MAX = 5, 12
KEPT_S = 60.0

DOUBTFUL_S = 0.08
"""A hard disk that works syncs in less time."""


@attrs.define(eq=False)
class SyncTimes:
    """The last syncs of one folder. `seconds` is a monotonic clock. Any thread may use it."""

    seconds: Callable[[], float] = float
    _samples: tuple[tuple[float, float], ...] = ()
    """The end and the length of each sync."""

    def measure(self, sync: Callable[[], object]) -> None:
        """Make a call that syncs, and note its time."""
        began = self.seconds()
        sync()
        now, samples = self.seconds(), self._samples
        if not samples or now - samples[-1][0] >= SAMPLE_S:
            self._samples = (*samples[1 - SAMPLES_MAX :], (now, now - began))

    @property
    def usual_s(self) -> float | None:
        """The time that three of four syncs have needed at least. None if there were too few."""
        times = sorted(self._recent())
        return times[len(times) // 4] if len(times) >= SAMPLES_MIN else None

    @property
    def is_doubtful(self) -> bool:
        """True if the disk seems slow, so that more samples are wanted even if nobody writes."""
        return max([*self._recent()[-1:], self.usual_s or 0.0]) >= DOUBTFUL_S

    def _recent(self) -> list[float]:
        since = self.seconds() - KEPT_S
        return [took for at, took in self._samples if at >= since]
