"""Runs Deferreds or coroutines concurrently, and waits for all of them even if one fails."""

from collections.abc import Coroutine, Iterable
from itertools import islice
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, DeferredList, ensureDeferred


async def gather_results[T](work: Iterable[Deferred[T] | Coroutine[Any, Any, T]]) -> list[T]:
    """Wait until all work has ended. Return the results, or raise the first error in order."""
    outcomes = await _start_all(work)
    for succeeded, result in outcomes:
        if not succeeded:
            result.raiseException()
    return [result for _, result in outcomes]


async def gather_in_batches[T](
    work: Iterable[Coroutine[Any, Any, T]], batch_size: int = 64
) -> list[T]:
    """Run coroutines in concurrent batches of `batch_size`. Stop after the first batch with an
    error."""
    coroutines = iter(work)
    results = []
    while batch := list(islice(coroutines, batch_size)):
        results += await gather_results(batch)
    return results


async def gather_outcomes(
    work: Iterable[Deferred[Any] | Coroutine[Any, Any, Any]],
) -> list[tuple[bool, Any]]:
    """Wait for all work, and return (True, result) or (False, `Failure`) for each item.

    Unlike `DeferredList`, propagate `CancelledError`, so that the caller stops at shutdown.
    """
    outcomes = await _start_all(work)
    for succeeded, result in outcomes:
        if not succeeded and result.check(CancelledError):
            result.raiseException()
    return outcomes


def _start_all(work: Iterable[Any]) -> Deferred[list[tuple[bool, Any]]]:
    return DeferredList([ensureDeferred(task) for task in work], consumeErrors=True)
