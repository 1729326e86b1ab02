"""The discrete-event scheduler that provides virtual time, and skewable wall clocks.

Time is constant during a call, then jumps to the next one. Ties run in scheduling order, which
makes runs deterministic.
"""

from collections.abc import Callable, Coroutine
from heapq import heapify, heappop, heappush
from itertools import count
from typing import Any

import attrs
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure
from zope.interface import implementer

START_S = 1000.0
"""Initial virtual time. Nonzero, so that it cannot be mistaken for an unset value."""

CANCELLED_MIN = 10_000
"""Minimum number of cancelled entries before the heap is compacted."""

WAIT_MAX_S = 3600.0
"""Timeout of `VirtualTimeScheduler.wait`; far above any client timeout."""


@implementer(IDelayedCall)
@attrs.define(eq=False, repr=False)
class ScheduledCall:
    """A scheduled call, which can be cancelled or moved to another time."""

    _schedule: VirtualTimeScheduler
    _time: float
    owner: Any
    """The process whose `perform` method runs the call; None for the simulator's own calls."""
    func: Callable[..., Any]
    arguments: tuple[Any, ...]
    keywords: dict[str, Any]
    _cancelled: bool = False
    due: bool = True
    """True if the call still has to run."""
    is_timer: bool = True
    """True for a timer, False for a socket event."""

    def getTime(self) -> float:
        return self._time

    def active(self) -> bool:
        return self.due

    def cancel(self) -> None:
        self._check_active()
        self.due = False
        self._cancelled = True
        self._schedule.discard(self)

    def reset(self, secondsFromNow: float) -> None:
        self._check_active()
        self.reschedule(self._schedule.now + secondsFromNow)

    def delay(self, secondsLater: float) -> None:
        self._check_active()
        self.reschedule(self._time + secondsLater)

    def reschedule(self, time: float) -> None:
        """Reschedule the call to an absolute time."""
        self._time = time
        self._schedule.enqueue(self)

    def _check_active(self) -> None:
        if self._cancelled:
            raise AlreadyCancelled
        if not self.due:
            raise AlreadyCalled


class VirtualTimeScheduler:
    def __init__(self) -> None:
        self.now = START_S
        """The virtual time in seconds."""
        self.turn = 0
        """Number of calls that have run."""
        self._heap: list[tuple[float, int, ScheduledCall]] = []
        self._numbers = count()
        self._cancelled_count = 0

    @property
    def queued_count(self) -> int:
        """The number of calls in memory, including cancelled ones."""
        return len(self._heap)

    def seconds(self) -> float:
        return self.now

    def callLater(
        self, delay: float, func: Callable[..., Any], *args: Any, **kwargs: Any
    ) -> ScheduledCall:
        """Schedule a call of the simulator itself. It also runs if machines are paused or dead."""
        return self.call(delay, None, func, args, kwargs)

    def call(
        self,
        delay: float,
        owner: Any,
        func: Callable[..., Any],
        arguments: tuple[Any, ...] = (),
        keywords: dict[str, Any] | None = None,
    ) -> ScheduledCall:
        """Schedule `func` to run in `delay` seconds, through `owner.perform` if it has an owner."""
        time = self.now + delay
        call = ScheduledCall(self, time, owner, func, arguments, keywords or {})
        heappush(self._heap, (time, next(self._numbers), call))
        return call

    def enqueue(self, call: ScheduledCall) -> None:
        """Enqueue a rescheduled call. Its old heap entry becomes stale."""
        heappush(self._heap, (call.getTime(), next(self._numbers), call))

    def discard(self, call: ScheduledCall) -> None:
        """Release a cancelled call's references, and compact the heap if it is mostly stale."""
        call.func = call.arguments = call.keywords = None  # type: ignore[assignment]
        self._cancelled_count += 1
        if self._cancelled_count > CANCELLED_MIN and self._cancelled_count * 2 > len(self._heap):
            self._heap = [
                entry for entry in self._heap if entry[2].due and entry[2].getTime() == entry[0]
            ]
            heapify(self._heap)
            self._cancelled_count = 0

    def pending_names(self, owner: Any) -> list[str]:
        """Return the names of the functions that are still scheduled for `owner`."""
        return [
            getattr(call.func, "__qualname__", type(call.func).__name__)
            for time, _, call in self._heap
            if call.owner is owner and call.due and call.getTime() == time
        ]

    def run_until(self, deadline: float) -> None:
        """Run all calls that are due by `deadline`. Then set the time to `deadline`."""
        while self._heap and self._heap[0][0] <= deadline:
            self.run_next()
        self.now = max(self.now, deadline)

    def run_while(self, condition: Callable[[], bool], deadline: float) -> bool:
        """Run calls as long as `condition()` returns True, but not beyond the time `deadline`.

        Return False if the time ran out.
        """
        while condition():
            if not self._heap or self._heap[0][0] > deadline:
                self.now = max(self.now, deadline)
                return False
            self.run_next()
        return True

    def wait[T](self, work: Deferred[T] | Coroutine[Any, Any, T]) -> T:
        """Run calls until `work` has ended. Return its result, or raise its error."""
        results: list[Any] = []
        ensureDeferred(work).addBoth(results.append)
        if not self.run_while(lambda: not results, self.now + WAIT_MAX_S):
            raise TimeoutError(f"No result after {WAIT_MAX_S:g} simulated seconds.")
        if isinstance(results[0], Failure):
            results[0].raiseException()
        result: T = results[0]
        return result

    def spawn(self, work: Deferred[Any] | Coroutine[Any, Any, Any]) -> None:
        """Run `work` in the background. An error in it is a simulator bug, and aborts the run."""
        ensureDeferred(work).addErrback(lambda failure: self.callLater(0.0, failure.raiseException))

    def run_next(self) -> None:
        time, _, call = heappop(self._heap)
        # Skip stale entries of cancelled or rescheduled calls.
        if not call.due or call._time != time:
            return
        if time > self.now:
            self.now = time
        self.turn += 1
        call.due = False
        if call.owner is None:
            call.func(*call.arguments, **call.keywords)
        else:
            call.owner.perform(call)


EPOCH_S = 1_800_000_000.0
"""The correct Unix time at the start of the simulation."""


class WallClock:
    """A callable that returns Unix time, with an initial `offset` and a `drift` per second."""

    def __init__(
        self, schedule: VirtualTimeScheduler, offset: float = 0.0, drift: float = 0.0
    ) -> None:
        self._schedule = schedule
        self._set_at = START_S
        self._base_time = EPOCH_S + offset
        self._drift = drift
        self._offset = offset

    def __call__(self) -> float:
        return self._base_time + (self._schedule.now - self._set_at) * (1.0 + self._drift)

    def jump(self, seconds: float) -> None:
        """Step the clock by `seconds`, which may be negative."""
        self._base_time = self() + seconds
        self._set_at = self._schedule.now

    def drift(self, rate: float) -> None:
        """Set the drift rate, in seconds per second."""
        self.jump(0.0)
        self._drift = rate

    def synchronize(self) -> None:
        """Undo all jumps and drift, keeping only the initial offset."""
        self._set_at = self._schedule.now
        self._base_time = EPOCH_S + self._offset + self._set_at - START_S
        self._drift = 0.0
