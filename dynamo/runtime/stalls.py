"""Detects functions that block the reactor.

Entry points use `@timed` or report their own duration. Calls longer than `LIMIT_S` are counted by
name in `dynamo_long_turns_total`; those longer than `LOGGED_S` are logged, at most once a minute.
The monitor is process-wide, and is not started in the simulator.
"""

from collections import Counter
from collections.abc import Callable
from functools import wraps

from dynamo.log import make_logger

LIMIT_S = 0.010
LOGGED_S = 0.1

LOG_EVERY_S = 60.0
NAMES_MAX = 100
"""Maximum number of distinct metric labels. Further names are counted as "others"."""

log = make_logger()


class ReactorStallMonitor:
    """Counts and logs calls that block the reactor."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        """Number of slow calls by name."""
        self.seconds: Callable[[], float] | None = None
        """A monotonic clock; None until started."""
        self.name = ""
        """The name of the running timed function, or ""."""
        self._next_log_at = 0.0
        self._unlogged = 0

    def start(self, seconds: Callable[[], float]) -> None:
        self.seconds = seconds

    def record_call(self, name: str, duration_s: float) -> None:
        """Record a call if it was slow and not nested in a timed function."""
        if duration_s <= LIMIT_S or self.seconds is None or self.name:
            return
        counts = self.counts
        now = self.seconds()
        counts[name if name in counts or len(counts) < NAMES_MAX else "others"] += 1
        if now < self._next_log_at or duration_s < LOGGED_S:
            self._unlogged += 1
            return
        self._next_log_at = now + LOG_EVERY_S
        suffix = f" Other slow calls since the last such message: {self._unlogged}."
        log.info(
            "{name} took {ms} ms, blocking all other requests.{more}",
            ms=round(duration_s * 1000),
            name=name,
            more=suffix if self._unlogged else "",
        )
        self._unlogged = 0


watch = ReactorStallMonitor()


def timed[**P](function: Callable[P, None]) -> Callable[P, None]:
    """Decorate a function to report slow calls. Only the outermost timed call is measured."""

    @wraps(function)
    def timed_call(*args: P.args, **kwargs: P.kwargs) -> None:
        seconds = watch.seconds
        if seconds is None or watch.name:
            return function(*args, **kwargs)
        watch.name = function.__qualname__
        started_at = seconds()
        try:
            return function(*args, **kwargs)
        finally:
            name, watch.name = watch.name, ""
            watch.record_call(name, seconds() - started_at)

    return timed_call


def rename_current_call(name: str) -> None:
    """Report the running timed call under a more specific name."""
    if watch.name:
        watch.name = name
