"""Background coroutines that can be cancelled together."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from dynamo.errors import DynamoError
from dynamo.log import make_logger

log = make_logger()


class CoroutineGroup(dict[Deferred[Any], None]):
    """The running Deferreds, in start order."""

    def begin(self, work: Coroutine[Any, Any, None]) -> None:
        """Start a coroutine. Ignore `DynamoError` and cancellation, and log other errors."""
        running = Deferred.fromCoroutine(work)
        self[running] = None
        running.addBoth(self._ended, running)

    def cancel(self) -> None:
        for running in list(self):
            running.cancel()

    def _ended(self, result: object, running: Deferred[None]) -> None:
        del self[running]
        if isinstance(result, Failure) and not result.check(CancelledError, DynamoError):
            log.failure("Unexpected error in a webhook or mirror worker", failure=result)
