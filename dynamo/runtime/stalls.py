"""Finds functions that block the reactor for too long.

The reactor runs one function at a time. While one of them runs, all clients, peers and timers wait.
The functions by which work enters a node are `timed`, or measure themselves. Each call that takes
longer than `LIMIT_S` is counted by its name in the metric `dynamo_long_turns_total`. One that takes
longer than `LOGGED_S` is logged, at most once a minute.

The watch belongs to the process, as the reactor does. In the simulator nobody starts it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import wraps
from typing import ParamSpec

from dynamo.log import make_logger

P = ParamSpec("P")

LIMIT_S = 0.010
LOGGED_S = 0.1
"""Shorter turns are only counted."""

LOG_EVERY_S = 60.0
NAMES_MAX = 100
"""Names that are counted. Further ones are counted together as "others"."""

log = make_logger()


class TurnWatch:
    """A stopwatch for the turns of the reactor."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        """The number of long turns, by the name of what ran."""
        self.seconds: Callable[[], float] | None = None
        """A monotonic clock, None before the start."""
        self.name = ""
        """The name of the present turn, "" outside of a timed function."""
        self._log_from = 0.0
        self._unlogged = 0

    def start(self, seconds: Callable[[], float]) -> None:
        """Begin to measure, with a monotonic clock."""
        self.seconds = seconds

    def note(self, name: str, took: float) -> None:
        """Count a call of `took` seconds if it was long, unless a timed function has made it."""
        if took <= LIMIT_S or self.seconds is None or self.name:
            return
        counts, now = self.counts, self.seconds()
        counts[name if name in counts or len(counts) < NAMES_MAX else "others"] += 1
        if now < self._log_from or took < LOGGED_S:
            self._unlogged += 1
            return
        self._log_from = now + LOG_EVERY_S
        more = f" Other long calls since the last such message: {self._unlogged}."
        log.info(
            "{name} took {ms} ms, and the node could not answer anybody meanwhile.{more}",
            ms=round(took * 1000),
            name=name,
            more=more if self._unlogged else "",
        )
        self._unlogged = 0


watch = TurnWatch()


def timed(function: Callable[P, None]) -> Callable[P, None]:
    """Let `watch` measure each call of a function, unless another timed function makes it."""

    @wraps(function)
    def timed_call(*arguments: P.args, **named: P.kwargs) -> None:
        seconds = watch.seconds
        if seconds is None or watch.name:
            return function(*arguments, **named)
        watch.name, began = function.__qualname__, seconds()
        try:
            return function(*arguments, **named)
        finally:
            name, watch.name = watch.name, ""
            watch.note(name, seconds() - began)

    return timed_call


def running(name: str) -> None:
    """Give the present turn a name that says more than that of the timed function."""
    if watch.name:
        watch.name = name
