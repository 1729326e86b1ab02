"""Changes whose client may leave before they are made.

Operations take a function `client_left`, which returns True once the client has closed its
connection.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.errors import ClientLeft, DynamoError, NotReady

SOON_S = 2.0
"""Seconds after a read for which a change may depend on it."""

T = TypeVar("T")


def never_leaves() -> bool:
    """Return False, because the client still waits. This is the default for `client_left`."""
    return False


def require_client(client_left: Callable[[], bool]) -> None:
    """Raise `ClientLeft` if the client has gone."""
    if client_left():
        raise ClientLeft


def require_recent_read(
    clock: IReactorTime, client_left: Callable[[], bool] = never_leaves, began: float | None = None
) -> Callable[[], bool]:
    """Return the `client_left` for a change that depends on an earlier read.

    The function raises `NotReady` from `SOON_S` seconds after the read began. This process may have
    been stopped since the read, and the file may have changed. `began` is the time of the read on
    the `clock`, None if it begins now.
    """
    until = (clock.seconds() if began is None else began) + SOON_S

    def has_left() -> bool:
        if clock.seconds() > until:
            raise NotReady("The file may have changed since this node has read it. Try again.")
        return client_left()

    return has_left


def to_the_end(work: Coroutine[Any, Any, T]) -> Deferred[T]:
    """Return a Deferred for the result of `work`, which goes on if the Deferred is cancelled.

    The Deferred of a request is cancelled when its client leaves.
    """
    answer: Deferred[T] = Deferred()

    def ended(result: T | Failure) -> None:
        if not answer.called:
            answer.callback(result)  # type: ignore[arg-type]
        elif isinstance(result, Failure):
            result.trap(DynamoError)

    Deferred.fromCoroutine(work).addBoth(ended)
    return answer
