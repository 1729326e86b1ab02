"""Notes where a client's request spends its time.

The server makes a `Timeline` the `current` one while it starts a handler. Twisted runs a coroutine
in the context in which it began, so whatever makes the handler wait finds the timeline without an
argument for it.

Each moment counts for one *place*. If a request waits for several things at once, it counts for the
wait that ends next. So the times add up to that of the request.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Protocol, TypeVar

import attrs
from twisted.internet.defer import Deferred

T = TypeVar("T")

WORK = ":work"
"""The time outside all waits: that of the processor, and of waits without a name."""

CLIENT = ":client"
MEMORY = ":memory"
"""Any other place is the name of a member, or the names of several with spaces between them."""


class Wait(Protocol):
    """Something that a request waits for."""

    @property
    def place(self) -> str:
        """The place for which the time of the wait counts."""


class Timeline:
    """The times of a request that began at `began`, by the monotonic clock `seconds`."""

    __slots__ = ("_seconds", "_since", "_spent", "_waits")

    def __init__(self, seconds: Callable[[], float], began: float) -> None:
        self._seconds, self._since = seconds, began
        self._spent: dict[str, float] = {}
        self._waits: list[Wait] = []

    def begin(self, wait: Wait) -> None:
        """Note that the request waits from now on."""
        if not self._waits:
            self.charge(WORK)
        self._waits.append(wait)

    def end(self, wait: Wait) -> None:
        """Note that a wait is over."""
        self._waits.remove(wait)
        self.charge(wait.place)

    def charge(self, place: str) -> None:
        """Count the time since the last call for `place`."""
        now, spent = self._seconds(), self._spent
        spent[place] = spent.get(place, 0.0) + now - self._since
        self._since = now

    @property
    def place(self) -> str:
        """The place at which the request is now."""
        return self._waits[-1].place if self._waits else WORK

    def spent(self) -> dict[str, float]:
        """Return the seconds for each place up to now."""
        place = self.place
        return {**self._spent, place: self._spent.get(place, 0.0) + self._seconds() - self._since}


current: ContextVar[Timeline | None] = ContextVar("timeline", default=None)


@attrs.define(eq=False)
class _NamedWait:
    place: str
    timeline: Timeline

    def end(self, result: T) -> T:
        self.timeline.end(self)
        return result


def waiting_for(place: str, result: Deferred[T]) -> Deferred[T]:
    """Return `result`, and count the time until it fires for `place` in the current timeline."""
    timeline = current.get()
    if timeline is not None:
        wait = _NamedWait(place, timeline)
        timeline.begin(wait)
        result.addBoth(wait.end)
    return result
