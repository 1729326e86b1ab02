"""Helpers for mutations whose client may disconnect, as reported by a `client_left` callback."""

from collections.abc import Callable, Coroutine
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.errors import ClientLeft, DynamoError, NotReady
from dynamo.kernel.coordinator.requests import never_disconnects

READ_AGE_MAX_S = 2.0
"""Maximum age in seconds of the read in a read-modify-write."""


def require_client(client_left: Callable[[], bool]) -> None:
    """Raise `ClientLeft` if the client has disconnected."""
    if client_left():
        raise ClientLeft


def require_recent_read(
    clock: IReactorTime,
    client_left: Callable[[], bool] = never_disconnects,
    read_at: float | None = None,
) -> Callable[[], bool]:
    """Return a `client_left` callback that also aborts a read-modify-write whose read is too old.

    It raises `NotReady` from `READ_AGE_MAX_S` seconds after `read_at` (by default now), so that a
    paused process cannot act on stale data.
    """
    deadline = (clock.seconds() if read_at is None else read_at) + READ_AGE_MAX_S

    def check_client_left() -> bool:
        if clock.seconds() > deadline:
            raise NotReady("The file may have changed since this node read it. Try again.")
        return client_left()

    return check_client_left


def run_shielded[T](work: Coroutine[Any, Any, T]) -> Deferred[T]:
    """Run `work` shielded from cancellation, so that it completes even if the client
    disconnects."""
    outcome: Deferred[T] = Deferred()

    def on_result(result: T | Failure) -> None:
        if not outcome.called:
            outcome.callback(result)  # type: ignore[arg-type]
        elif isinstance(result, Failure):
            result.trap(DynamoError)

    Deferred.fromCoroutine(work).addBoth(on_result)
    return outcome
