"""Estimates the completion time of a throttled background task.

Elapsed time is a poor predictor, because pauses vary with client load. `EtaEstimator` therefore
predicts the remaining active time, and `estimate_wall_time` adds the expected pauses.
"""

from collections import deque

from dynamo.kernel.background.admission import GROWTH_S, guaranteed_share

WINDOW_S = 20.0
"""Seconds of active time over which the cost per unit of work is averaged."""

SPACING_S = 0.05
"""The least active time between the older samples, which limits their number."""


class EtaEstimator:
    """Extrapolates a task's remaining active time, excluding pauses, from its progress."""

    def __init__(self, units_done: int = 0) -> None:
        self._active_s = 0.0
        self._samples = deque([(0.0, units_done)])

    @property
    def sample_count(self) -> int:
        """The number of samples in memory."""
        return len(self._samples)

    def add_step(self, duration_s: float, units_done: int) -> None:
        """Record a step's duration and the cumulative progress. A decrease resets the estimate."""
        self._active_s += max(0.0, duration_s)
        samples = self._samples
        if units_done < samples[-1][1]:
            samples.clear()
        if not samples or units_done > samples[-1][1]:
            if len(samples) > 1 and samples[-1][0] - samples[-2][0] < SPACING_S:
                samples.pop()
            samples.append((self._active_s, units_done))
        while len(samples) > 2 and samples[1][0] <= self._active_s - WINDOW_S:
            samples.popleft()

    def seconds_left(self, units: int, step_age_s: float = 0.0) -> float | None:
        """Return the active seconds needed for `units` more, or None if there is no progress yet.

        Units may complete in batches, so time spent since the last progress is credited, and is
        also the lower bound of the estimate.
        """
        (first_time, first_units) = self._samples[0]
        (last_time, last_units) = self._samples[-1]
        if not units:
            return 0.0
        if last_units == first_units:
            return None
        spent_s = self._active_s - last_time + max(0.0, step_age_s)
        return max(units * (last_time - first_time) / (last_units - first_units) - spent_s, spent_s)


def estimate_wall_time(work_s: float, waited_s: float, tasks: float, share: float) -> float:
    """Estimate the wall time for `work_s` seconds of work at the duty cycle `share`.

    `waited_s` and `tasks` are the arguments of `guaranteed_share`, which may raise the duty cycle.
    """
    seconds = 0.0
    # Integrate second by second while the guaranteed share is ramping up.
    while waited_s + seconds < GROWTH_S:
        duty_cycle = max(share, guaranteed_share(waited_s + seconds + 0.5, tasks))
        if work_s <= duty_cycle:
            return seconds + work_s / duty_cycle
        work_s -= duty_cycle
        seconds += 1.0
    return seconds + work_s / max(share, guaranteed_share(GROWTH_S, tasks))
