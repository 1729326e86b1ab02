"""Predict when a task will end that pauses between its steps.

Pauses become longer when clients are busy, so the elapsed time says little about the remaining
time. The time spent in steps is much more stable. So there are two predictions. `WorkEstimate`
tells how many seconds of steps are left. `seconds_until` tells how long these take, given the share
of time that the task gets.
"""

from __future__ import annotations

from collections import deque

from dynamo.kernel.background.admission import GROWTH_S, guaranteed_share

WINDOW_S = 20.0
"""Seconds of steps from which the cost of a unit is taken."""


class WorkEstimate:
    """A prediction of the remaining work from the work so far.

    All times are seconds spent in steps.
    """

    def __init__(self, done: int = 0) -> None:
        self._worked = 0.0
        self._samples = deque([(0.0, done)])

    def add_step(self, took: float, done: int) -> None:
        """Note a step of `took` seconds, after which `done` units are done.

        If `done` is lower than before, the work has started again.
        """
        self._worked += max(0.0, took)
        samples = self._samples
        if done < samples[-1][1]:
            samples.clear()
        if not samples or done > samples[-1][1]:
            samples.append((self._worked, done))
        while len(samples) > 2 and samples[1][0] <= self._worked - WINDOW_S:
            samples.popleft()

    def left(self, units: int, running: float = 0.0) -> float | None:
        """Return how many seconds of steps the remaining `units` need.

        None if no unit was ever done.

        `running` is the age of a step that has not ended yet.

        Units may be finished in groups. So the time spent since the last group counts towards the
        next one. If it is more than the next units should take, the same time again is expected.
        """
        (first, had), (last, has) = self._samples[0], self._samples[-1]
        if not units:
            return 0.0
        if has == had:
            return None
        spent = self._worked - last + max(0.0, running)
        return max(units * (last - first) / (has - had) - spent, spent)


def seconds_until(work: float, waited: float, tasks: float, share: float) -> float:
    """Return how many seconds pass until `work` seconds of steps are done, with pauses.

    `waited` and `tasks` are passed to `dynamo.kernel.background.admission.guaranteed_share`,
    because the share grows with them. `share` is the share of time that the task gets now, above 0
    and up to 1. It is assumed to stay the same.
    """
    seconds = 0.0
    # The guaranteed share grows at first, so go on second by second until it is constant.
    while waited + seconds < GROWTH_S:
        now = max(share, guaranteed_share(waited + seconds + 0.5, tasks))
        if work <= now:
            return seconds + work / now
        work -= now
        seconds += 1.0
    return seconds + work / max(share, guaranteed_share(GROWTH_S, tasks))
