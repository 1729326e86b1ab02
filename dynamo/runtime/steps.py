"""Splits long work on the reactor thread into steps, between which other requests are served."""

from collections.abc import Callable, Sequence

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

STEP_ITEMS = 256


def yield_to_reactor(clock: IReactorTime) -> Deferred[None]:
    """Return a Deferred that fires after the reactor has handled the pending I/O."""
    return deferLater(clock, 0)


async def map_in_steps[T, R](
    clock: IReactorTime, function: Callable[[T], R], items: Sequence[T]
) -> list[R]:
    """Apply a function to all items, and yield to the reactor after every `STEP_ITEMS`."""
    results: list[R] = []
    for start in range(0, len(items), STEP_ITEMS):
        if start:
            await yield_to_reactor(clock)
        results += map(function, items[start : start + STEP_ITEMS])
    return results
