"""Limits the rate at which a node repeats blocked reads and scans.

One failed member can block all requests at once. With a fixed interval, their retries would
multiply the load. A spent budget only delays a retry, so that no request fails because of it.
"""

import attrs
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

RETRIES_PER_S = 200
INTERVAL_MIN_S = 0.1
INTERVAL_MAX_S = 1.0
"""Even over the budget, a request notices within this time that it is no longer blocked."""


@attrs.define(eq=False, repr=False)
class RetryBudget:
    """Divides `RETRIES_PER_S` among the requests that wait for a retry."""

    _clock: IReactorTime
    _waiter_count: int = 0

    async def wait(self, deadline: float) -> None:
        """Wait for the next attempt. Attempts become more frequent near the `deadline`."""
        self._waiter_count += 1
        remaining_s = deadline - self._clock.seconds()
        delay_s = min(self._waiter_count / RETRIES_PER_S, INTERVAL_MAX_S, remaining_s / 2)
        try:
            await deferLater(self._clock, max(delay_s, INTERVAL_MIN_S))  # type: ignore[arg-type]
        finally:
            self._waiter_count -= 1
