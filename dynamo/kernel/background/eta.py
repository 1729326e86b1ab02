"""Estimates the completion time of a throttled background task.

Elapsed time is a poor predictor, because pauses vary with client load. `WorkEstimate` therefore
predicts the remaining active time, and `seconds_until` adds the expected pauses.
"""

from __future__ import annotations

from collections import deque

from dynamo.kernel.background.admission import GROWTH_S, guaranteed_share

WINDOW_S = 20.0
"""Seconds of active time over which the cost per unit of work is averaged."""

SPACING_S = 0.05
"""The least active time between the older samples, which limits their number."""


class WorkEstimate:
    """Extrapolates a task's remaining active time, excluding pauses, from its progress."""

    def __init__(self, done: int = 0) -> None:
        self._worked = 0.0
        self._samples = deque([(0.0, done)])

    def add_step(self, took: float, done: int) -> None:
        """Record a step's duration and the cumulative progress. A decrease resets the estimate."""
        self._worked += max(0.0, took)
        samples = self._samples
        if done < samples[-1][1]:
            samples.clear()
        if not samples or done > samples[-1][1]:
            if len(samples) > 1 and samples[-1][0] - samples[-2][0] < SPACING_S:
                samples.pop()
            samples.append((self._worked, done))
        while len(samples) > 2 and samples[1][0] <= self._worked - WINDOW_S:
            samples.popleft()

    def left(self, units: int, running: float = 0.0) -> float | None:
        """Return the active seconds needed for `units` more, or None if there is no progress yet.

        `running` is the age of the current step. Units may complete in batches, so time spent since
        the last progress is credited, and is also the lower bound of the estimate.
        """
        (first, had) = self._samples[0]
        (last, has) = self._samples[-1]
        if not units:
            return 0.0
        if has == had:
            return None
        spent = self._worked - last + max(0.0, running)
        return max(units * (last - first) / (has - had) - spent, spent)


def seconds_until(work: float, waited: float, tasks: float, share: float) -> float:
    """Estimate the wall time for `work` seconds of work at the duty cycle `share`.

    `waited` and `tasks` are the arguments of `guaranteed_share`, which may raise the duty cycle.
    """
    seconds = 0.0
    # Integrate second by second while the guaranteed share is ramping up.
    while waited + seconds < GROWTH_S:
        now = max(share, guaranteed_share(waited + seconds + 0.5, tasks))
        if work <= now:
            return seconds + work / now
        work -= now
        seconds += 1.0
    return seconds + work / max(share, guaranteed_share(GROWTH_S, tasks))
