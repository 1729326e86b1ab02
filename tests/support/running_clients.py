"""Clients that keep a cluster busy while a test does something to its nodes."""

from abc import ABC, abstractmethod
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from tests.support.processes import reactor, until

PAUSE_S = 0.05


class RunningClients(ABC):
    """Clients that send one request after another until they are told to stop.

    `_client` is such a client. It counts its requests in `requests`, and ends when it has found one
    of the `faults` or when `_stopping` is true.
    """

    def __init__(self, count: int, background_pause_s: float = PAUSE_S) -> None:
        """`background_pause_s` is the pause of each client while no test waits in `more`."""
        self._count = count
        self._background_pause_s = background_pause_s
        self._goal = 0
        self._stopping = False
        self._running: Deferred[Any] | None = None
        self.faults: list[str] = []
        self.requests = 0

    def start(self) -> None:
        self._stopping = False
        clients = [Deferred.fromCoroutine(self._client(number)) for number in range(self._count)]
        self._running = gatherResults(clients)

    async def more(self, requests: int) -> None:
        """Wait until so many more requests were answered."""
        goal = self._goal = self.requests + requests

        async def look() -> bool:
            return self.requests >= goal or bool(self.faults)

        await until(look, f"{requests} more requests answered", pause=PAUSE_S)

    async def stop(self) -> None:
        """Let the requests that have begun end, and begin no more."""
        self._stopping = True
        assert self._running is not None
        await self._running

    def _pause(self) -> Deferred[None]:
        is_awaited = self.requests < self._goal
        return deferLater(reactor, PAUSE_S if is_awaited else self._background_pause_s)

    @abstractmethod
    async def _client(self, number: int) -> None: ...
