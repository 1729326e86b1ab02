"""Waiting for several calls at once in a background task."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypeVar

from twisted.internet.defer import CancelledError, Deferred, DeferredList

T = TypeVar("T")


async def all_results(calls: Sequence[Deferred[T]]) -> list[T]:
    """Wait until all calls have ended. Return their results, or raise the first error in order."""
    outcomes: list[tuple[bool, Any]] = await DeferredList(calls, consumeErrors=True)
    for ok, result in outcomes:
        if not ok:
            result.raiseException()
    return [result for _, result in outcomes]


async def all_outcomes(calls: Sequence[Deferred[Any]]) -> list[tuple[bool, Any]]:
    """Wait until all calls have ended. Return True and the result of each, or False and its
    `Failure`.

    Raise `CancelledError` if a call was cancelled, because then the node stops. `DeferredList`
    alone would return, and the task would go on.
    """
    outcomes: list[tuple[bool, Any]] = await DeferredList(calls, consumeErrors=True)
    for ok, result in outcomes:
        if not ok and result.check(CancelledError):
            result.raiseException()
    return outcomes
