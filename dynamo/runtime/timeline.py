"""Per-request latency breakdown.

The router stores a `RequestTimeline` in the context variable `current`, which the handler's
coroutines inherit. Each interval is charged to one category: CPU, client, memory or members. With
concurrent waits, it is charged to the one that ends next, so the parts add up to the total.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Protocol

import attrs
from twisted.internet.defer import Deferred

WORK = ":work"
"""The latency category for CPU time and for waits that are not tracked separately."""

CLIENT = ":client"
MEMORY = ":memory"
"""The latency category for time spent waiting for the memory budget."""


class RequestWait(Protocol):
    """Something that a request waits for."""

    @property
    def category(self) -> str:
        """The latency category to which this wait is charged."""


class Allowance(Protocol):
    """The bytes that a response may send before it has to wait for another turn."""

    bytes_left: int

    @property
    def is_contended(self) -> bool:
        """True if other responses wait for a turn."""

    async def renew(self) -> None:
        """Wait for another turn."""


class RequestTimeline:
    """The latency breakdown of one request. `seconds` is a monotonic clock."""

    __slots__ = ("_seconds", "_since", "_spent", "_waits", "allowance", "is_transferring")

    def __init__(self, seconds: Callable[[], float], started_at: float) -> None:
        self._seconds = seconds
        self._since = started_at
        self._spent: dict[str, float] = {}
        self._waits: list[RequestWait] = []
        self.is_transferring = False
        """True once a large body is under way, so that a refusal would waste or truncate it."""
        self.allowance: Allowance | None = None
        """Set once the response is being streamed."""

    def begin(self, wait: RequestWait) -> None:
        if not self._waits:
            self.charge(WORK)
        self._waits.append(wait)

    def end(self, wait: RequestWait) -> None:
        self._waits.remove(wait)
        self.charge(wait.category)

    def charge(self, category: str) -> None:
        """Charge the time since the last call to `category`."""
        now = self._seconds()
        spent_s = self._spent
        spent_s[category] = spent_s.get(category, 0.0) + now - self._since
        self._since = now

    @property
    def category(self) -> str:
        """The category of the most recent pending wait, or `WORK`."""
        return self._waits[-1].category if self._waits else WORK

    def spent(self) -> dict[str, float]:
        """Return the seconds spent so far, by category."""
        category = self.category
        return {
            **self._spent,
            category: self._spent.get(category, 0.0) + self._seconds() - self._since,
        }


current: ContextVar[RequestTimeline | None] = ContextVar("timeline", default=None)


@attrs.define(eq=False, repr=False)
class _NamedWait:
    category: str
    timeline: RequestTimeline

    def end[T](self, result: T) -> T:
        self.timeline.end(self)
        return result


def track_wait[T](category: str, deferred: Deferred[T]) -> Deferred[T]:
    """Return `deferred`, charging the wait for it to `category` of the current request."""
    timeline = current.get()
    if timeline is not None:
        wait = _NamedWait(category, timeline)
        timeline.begin(wait)
        deferred.addBoth(wait.end)
    return deferred


def begin_transfer() -> None:
    """Record that a large body of the current request is under way."""
    timeline = current.get()
    if timeline is not None:
        timeline.is_transferring = True


def find_allowance() -> Allowance | None:
    timeline = current.get()
    return None if timeline is None else timeline.allowance


def is_transferring() -> bool:
    timeline = current.get()
    return timeline is not None and timeline.is_transferring
