"""Isolates the checks of a node's monitoring, so that an error in one does not hide the others."""

from collections.abc import Awaitable, Callable, Iterable

import attrs
from twisted.internet.defer import CancelledError, Deferred

from dynamo.log import make_logger

log = make_logger()


@attrs.define(eq=False, repr=False)
class CheckRunner:
    """Runs named checks, and remembers those that raised an error until they succeed again.

    A check must be safe to repeat. Only the first error of a series is logged.
    """

    errors: dict[str, str] = attrs.field(factory=dict, init=False)
    """The type of each failed check's error. Its text could contain secrets."""

    _retries: dict[str, Callable[[], object]] = attrs.field(factory=dict, init=False)

    def run[T](self, name: str, check: Callable[[], T]) -> T | None:
        """Return the result of a check, or None if it fails."""
        try:
            result = check()
        except Exception as error:
            self._record_failure(name, error, lambda: self.run(name, check))
            return None
        self._record_success(name)
        return result

    def collect[T](self, name: str, check: Callable[[], Iterable[T]]) -> list[T]:
        """Return what a check yields until it ends or fails."""
        results: list[T] = []

        def fill_results() -> None:
            results.clear()
            results.extend(check())

        self.run(name, fill_results)
        return results.copy()

    async def run_async(self, name: str, check: Callable[[], Awaitable[object]]) -> None:
        """Wait until a check ends or fails."""
        try:
            await check()
        except CancelledError:
            raise
        except Exception as error:
            self._record_failure(
                name, error, lambda: Deferred.fromCoroutine(self.run_async(name, check))
            )
        else:
            self._record_success(name)

    def retry_failed(self) -> None:
        """Repeat the failed checks. Some would otherwise run only at the next request."""
        for name in list(self._retries):
            if (retry := self._retries.pop(name, None)) is not None:
                retry()

    def _record_failure(self, name: str, error: Exception, retry: Callable[[], object]) -> None:
        if name not in self.errors:
            log.failure("The check {name!r} failed. The other checks continue.", name=name)
        self.errors[name] = type(error).__name__
        self._retries[name] = retry

    def _record_success(self, name: str) -> None:
        self.errors.pop(name, None)
        self._retries.pop(name, None)
