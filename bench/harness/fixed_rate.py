"""An open-loop load generator, which sends requests at a fixed rate however slow the responses are.

Latency is measured from the time at which a request was due, which avoids coordinated omission.
Requests are encoded in advance, so that the generator takes little CPU from the servers.
"""

import asyncio
import math
from collections.abc import Iterator, Sequence
from time import monotonic
from typing import NamedTuple, cast

from httptools import HttpResponseParser

from bench.harness.nodes import TRUSTING

TIMEOUT_S = 15.0
BURST_MAX = 32
TICK_S = 0.002
"""Minimum sleep. At high rates, several requests are sent for each wakeup."""

_BUFFER = memoryview(bytearray(64 * 1024))


class Result(NamedTuple):
    """The outcome of one request. Times are by `time.monotonic`."""

    due: float
    ended: float
    status: int
    """The HTTP status, or 0 after a timeout or a connection error."""

    @property
    def is_ok(self) -> bool:
        return 200 <= self.status < 300


def percentile_s(results: Sequence[Result], fraction: float) -> float:
    """Return a latency percentile. A failed request counts as infinitely slow."""
    times = sorted(each.ended - each.due if each.is_ok else math.inf for each in results)
    return times[math.ceil(fraction * len(times)) - 1] if times else math.nan


class _Connection(asyncio.BufferedProtocol):
    """A keep-alive connection that carries one request at a time."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self._parser = HttpResponseParser(self)
        self._status: asyncio.Future[int] = asyncio.Future()

    async def exchange(self, request: bytes) -> int:
        self._status = asyncio.Future()
        self.transport.write(request)
        try:
            return await self._status
        except asyncio.CancelledError:
            self.transport.abort()
            raise

    def get_buffer(self, sizehint: int) -> memoryview:
        return _BUFFER

    def buffer_updated(self, nbytes: int) -> None:
        self._parser.feed_data(_BUFFER[:nbytes])

    def on_message_complete(self) -> None:
        if not self._parser.should_keep_alive():
            self.transport.close()
        self._end(self._parser.get_status_code())

    def connection_lost(self, exc: Exception | None) -> None:
        self._end(0)

    def _end(self, status: int) -> None:
        if not self._status.done():
            self._status.set_result(status)


class LoadGenerator:
    """Sends `requests` to a port on loopback, and opens a connection whenever none is idle."""

    def __init__(self, port: int, requests: Iterator[bytes], *, tls: bool = False) -> None:
        self._port = port
        self._tls_context = TRUSTING if tls else None
        self._requests = requests
        self._idle: list[_Connection] = []

    async def run_open_loop(self, rate: float, seconds: float, delay_s: float = 0) -> list[Result]:
        """After `delay_s`, send `rate` requests per second. Return when all have ended."""
        began = monotonic() + delay_s
        results = []

        async def send(due: float) -> None:
            results.append(await self._send(due))

        async with asyncio.TaskGroup() as tasks:
            for number in range(round(rate * seconds)):
                due = began + number / rate
                if due > monotonic():
                    await asyncio.sleep(max(due - monotonic(), TICK_S))
                elif number % BURST_MAX == 0:
                    await asyncio.sleep(0)  # Read responses, which frees connections.
                tasks.create_task(send(due))
        return sorted(results)

    async def run_closed_loop(self, clients: int, seconds: float) -> list[Result]:
        """Let each client send its next request as soon as it has a response."""
        until = monotonic() + seconds
        results = []

        async def run_client() -> None:
            while (now := monotonic()) < until:
                results.append(await self._send(now))

        await asyncio.gather(*(run_client() for _ in range(clients)))
        return results

    def close_idle(self) -> None:
        while self._idle:
            self._idle.pop().transport.abort()

    async def _send(self, due: float) -> Result:
        try:
            async with asyncio.timeout(TIMEOUT_S):
                connection = await self._take_connection()
                status = await connection.exchange(next(self._requests))
            self._idle.append(connection)
        except OSError:
            status = 0
        return Result(due, monotonic(), status)

    async def _take_connection(self) -> _Connection:
        while self._idle:
            connection = self._idle.pop()
            if not connection.transport.is_closing():
                return connection
        connect = asyncio.get_running_loop().create_connection
        _, connection = await connect(_Connection, "127.0.0.1", self._port, ssl=self._tls_context)
        return connection
