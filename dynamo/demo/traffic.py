"""The demo's load generator, which writes small files and reads them back through random nodes.

After an error or wrong data, a request is retried once on another node before it counts as failed.
"""

from collections import deque
from collections.abc import Callable
from itertools import count
from random import Random

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall, deferLater

from dynamo.demo import samples
from dynamo.demo.client import DemoClient
from dynamo.demo.cluster import DemoCluster
from dynamo.demo.processes import NodeProcess

FILES_PER_SECOND = 25
IN_FLIGHT_MAX = 40
"""The maximum number of files in flight."""

TIMEOUT_SECONDS = 5.0
"""The request timeout before failing over."""

WINDOW_SECONDS = 5.0
"""The window over which throughput is averaged."""

FINISH_SECONDS = 1.0
"""The grace period for requests in flight at shutdown."""


class TrafficGenerator:
    def __init__(
        self, reactor: IReactorTime, client: DemoClient, rng: Random, cluster: DemoCluster
    ) -> None:
        self._reactor = reactor
        self._client = client
        self._rng = rng
        self._cluster = cluster
        self.done = self.failed = 0
        self._completion_times: deque[float] = deque()
        """The completion times within the measurement window."""
        self._in_flight: set[int] = set()
        self._versions = count(1)
        self._loop = LoopingCall(self._start_next_file)
        self._loop.clock = reactor

    def start(self, on_failure: Callable[[str], None]) -> None:
        """Begin to write and read. `on_failure` gets a sentence for each file that fails."""
        self._on_failure = on_failure
        self._loop.start(1 / FILES_PER_SECOND)

    def stop(self) -> None:
        if self._loop.running:
            self._loop.stop()

    async def finish(self) -> None:
        """Wait up to `FINISH_SECONDS` for requests in flight.

        Otherwise a stopping node would wait much longer for writes to peers that have stopped.
        """
        deadline = self._reactor.seconds() + FINISH_SECONDS
        while self._in_flight and self._reactor.seconds() < deadline:
            await deferLater(self._reactor, 0.02)

    def per_second(self) -> float:
        """Return the recent throughput in files per second."""
        window_start = self._reactor.seconds() - WINDOW_SECONDS
        while self._completion_times and self._completion_times[0] < window_start:
            self._completion_times.popleft()
        return len(self._completion_times) / WINDOW_SECONDS

    def _start_next_file(self) -> None:
        version, number = divmod(next(self._versions), samples.FILES)
        if len(self._in_flight) < IN_FLIGHT_MAX and number not in self._in_flight:
            self._in_flight.add(number)
            Deferred.fromCoroutine(self._write_and_read(number, version + 1))

    async def _write_and_read(self, number: int, version: int) -> None:
        key, content = samples.make_sample(number, version)
        path = samples.object_path(key)
        failure = await self._request_with_failover(f"Writing {key}", "PUT", path, content, None)
        failure = failure or await self._request_with_failover(
            f"Reading {key}", "GET", path, None, content
        )
        self._in_flight.discard(number)
        if failure and not self._loop.running:
            return  # The demo is stopping its nodes.
        if failure:
            self.failed += 1
            self._on_failure(failure)
        else:
            self.done += 1
            self._completion_times.append(self._reactor.seconds())

    async def _request_with_failover(
        self, action: str, method: str, path: str, body: bytes | None, expected: bytes | None
    ) -> str:
        """Send a request with one failover, and return the error message or "".

        If `expected` is given, the response body must equal it.
        """
        reasons: list[str] = []
        tried: list[NodeProcess] = []
        for _ in range(2):
            candidates = [node for node in self._cluster.running() if node not in tried]
            if not candidates:
                reasons.append("no other node is running" if tried else "no node is running")
                break
            node = self._rng.choice(candidates)
            tried.append(node)
            response = await self._client.request(method, node.url + path, body, TIMEOUT_SECONDS)
            if response.ok and expected in (None, response.body):
                return ""
            problem = (
                "it returned data that differs from the last write" if response.ok else response
            )
            reasons.append(f"{node.name}: {problem}")
        return f"{action} failed. {'; '.join(reason.rstrip('.') for reason in reasons)}."
