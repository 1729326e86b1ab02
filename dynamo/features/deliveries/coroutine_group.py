"""Background coroutines that can be cancelled together."""

from collections.abc import Coroutine
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from dynamo.errors import DynamoError
from dynamo.log import make_logger

log = make_logger()


class CoroutineGroup(dict[Deferred[Any], None]):
    """The running Deferreds, in start order."""

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Start a coroutine. Ignore `DynamoError` and cancellation, and log other errors."""
        deferred = Deferred.fromCoroutine(coroutine)
        self[deferred] = None
        deferred.addBoth(self._on_finished, deferred)

    def cancel(self) -> None:
        for deferred in list(self):
            deferred.cancel()

    def _on_finished(self, result: object, deferred: Deferred[None]) -> None:
        del self[deferred]
        if isinstance(result, Failure) and not result.check(CancelledError, DynamoError):
            log.failure("Unexpected error in a webhook or mirror worker", failure=result)
