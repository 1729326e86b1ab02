"""Lets clients that poll share the result of asking the other members."""

import re
from collections.abc import Awaitable, Callable
from math import inf

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, documented
from dynamo.runtime.single_flight import SingleFlight

AGE_MAX_S = 15

MAX_AGE_HEADER: ParameterTypes = {
    "Cache-Control": documented(
        str, f"`max-age=SECONDS` accepts reports of other nodes of this age, at most {AGE_MAX_S}."
    )
}


def read_max_age(request: Request) -> int:
    """Return the age in seconds that a client accepts (RFC 9111 §5.2.1.1). The default is 0."""
    match = re.fullmatch(r"max-age=([0-9]{1,10})", request.header(b"cache-control") or "")
    return min(int(match[1]), AGE_MAX_S) if match else 0


class SharedResult[T]:
    """The last result of a computation. Its age counts from the start of that computation."""

    def __init__(self, clock: IReactorTime, compute: Callable[[], Awaitable[T]]) -> None:
        self._clock = clock
        self._compute = compute
        self._flights = SingleFlight[None, T]()
        self._started_at = -inf
        self._result: T

    async def get(self, max_age_s: float) -> T:
        """Return a recent result. With an age of 0, the computation starts after this call."""
        if not max_age_s:
            return await self._renew()
        if self._is_recent(max_age_s):
            return self._result
        return await self._flights.run(None, lambda: Deferred.fromCoroutine(self._renew()))

    def peek(self, max_age_s: float) -> T | None:
        """Return the last result without waiting, or None if it is too old."""
        return self._result if self._is_recent(max_age_s) else None

    def _is_recent(self, max_age_s: float) -> bool:
        return bool(self._clock.seconds() - self._started_at < max_age_s)

    async def _renew(self) -> T:
        started_at = self._clock.seconds()
        result = await self._compute()
        if started_at >= self._started_at:
            self._started_at = started_at
            self._result = result
        return result
