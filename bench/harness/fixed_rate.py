"""An open-loop load generator, which sends requests at a fixed rate however slow the responses are.

Latency is measured from the time at which a request was due, which avoids coordinated omission.
Requests are encoded in advance, so that the generator takes little CPU from the servers.
"""

import asyncio
import errno
import math
import os
import socket
import ssl
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from time import monotonic
from typing import NamedTuple

from httptools import HttpParserError, HttpResponseParser

from bench.harness.nodes import KIB, MIB, TRUSTING
from bench.harness.own_errors import name_own_error
from bench.harness.report import say

TIMEOUT_S = 15.0
BURST_MAX = 32
TICK_S = 0.002
"""Minimum sleep. At high rates, several requests are sent for each wakeup."""

LATE_S = 1.0
"""A request that the generator cannot begin within this time counts as its own error."""

RECONNECT_S = 0.05
"""The pause of a closed-loop client after a request without a response."""

NORMAL_SHARE = 0.3
"""The rate before and after an overload, as a fraction of the capacity."""

BROKEN, TIMED_OUT = 0, -1

_BUFFER = memoryview(bytearray(MIB))
_TLS_RECORD_BYTES = 16 * KIB


class Result(NamedTuple):
    """The outcome of one request. Times are by `time.monotonic`."""

    due: float
    ended: float
    status: int
    """The HTTP status, `BROKEN` after a connection error, or `TIMED_OUT`."""

    @property
    def is_ok(self) -> bool:
        return 200 <= self.status < 300


def percentile_s(results: Sequence[Result], fraction: float) -> float:
    """Return a latency percentile. A failed request counts as infinitely slow."""
    times = sorted(each.ended - each.due if each.is_ok else math.inf for each in results)
    return times[math.ceil(fraction * len(times)) - 1] if times else math.nan


def goodput(results: Sequence[Result], seconds: float, warm_up_s: float = 0) -> float:
    """Return the successful responses per second during the `seconds` after a warm-up."""
    began = min((each.due for each in results), default=0) + warm_up_s
    return sum(each.is_ok and began <= each.ended <= began + seconds for each in results) / seconds


def recovery_s(results: Sequence[Result], normal_s: float) -> int:
    """Return the end of the last second with a failure, or with a p90 above `normal_s`."""
    began = min((each.due for each in results), default=0)
    seconds: dict[int, list[Result]] = {}
    for each in results:
        seconds.setdefault(int(each.due - began) + 1, []).append(each)
    abnormal = [
        second
        for second, found in seconds.items()
        if percentile_s(found, 0.9) > normal_s or not all(each.is_ok for each in found)
    ]
    return max(abnormal, default=0)


def count_failures(results: Sequence[Result]) -> dict[str, int]:
    """Return the number of each kind of failure, by its label in a table."""
    statuses = Counter(each.status for each in results if not each.is_ok)
    return {
        "refused with 503": statuses.pop(503, 0),
        "timed out": statuses.pop(TIMED_OUT, 0),
        "lost their connection": statuses.pop(BROKEN, 0),
        "failed with another status": statuses.total(),
    }


class _Connection:
    """A keep-alive connection that carries one request at a time.

    It uses the socket directly, because asyncio's TLS takes 256 KiB for each connection.
    """

    def __init__(self, port: int, tls: bool) -> None:
        self.is_open = True
        self.received_bytes = 0
        """The bytes of the last response, even if it is incomplete."""
        self._loop = asyncio.get_running_loop()
        self._parser = HttpResponseParser(self)
        self._status: asyncio.Future[int] = self._loop.create_future()
        self._unsent = memoryview(b"")
        self._is_blocked = False
        self._socket = socket.socket()
        self._socket.setblocking(False)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self._socket = TRUSTING.wrap_socket(self._socket, do_handshake_on_connect=False)
        if (code := self._socket.connect_ex(("127.0.0.1", port))) not in (0, errno.EINPROGRESS):
            self._socket.close()
            raise OSError(code, os.strerror(code))
        self._loop.add_reader(self._socket.fileno(), self._read)

    async def exchange(self, request: bytes) -> int:
        self._status = self._loop.create_future()
        self._unsent, self.received_bytes = memoryview(request), 0
        self._write()
        try:
            return await self._status
        except asyncio.CancelledError:
            self.close()
            raise

    def close(self) -> None:
        if self.is_open:
            self.is_open = False
            self._set_blocked(False)
            self._loop.remove_reader(self._socket.fileno())
            self._socket.close()
            self._end(BROKEN)

    def on_message_complete(self) -> None:
        self._end(self._parser.get_status_code())
        if self._unsent or not self._parser.should_keep_alive():
            self.close()

    def _write(self) -> None:
        try:
            self._unsent = self._unsent[self._socket.send(self._unsent) :]
            self._set_blocked(bool(self._unsent))
        except ssl.SSLWantReadError:  # The handshake continues in `_read`.
            self._set_blocked(False)
        except BlockingIOError, ssl.SSLWantWriteError:
            self._set_blocked(True)
        except OSError:
            self.close()

    def _set_blocked(self, is_blocked: bool) -> None:
        if is_blocked and not self._is_blocked:
            self._loop.add_writer(self._socket.fileno(), self._write)
        elif self._is_blocked and not is_blocked:
            self._loop.remove_writer(self._socket.fileno())
        self._is_blocked = is_blocked

    def _read(self) -> None:
        try:
            # With TLS, each call returns only one record.
            for _ in range(len(_BUFFER) // _TLS_RECORD_BYTES):
                if not (size := self._socket.recv_into(_BUFFER)):
                    self.close()
                    return
                self.received_bytes += size
                self._parser.feed_data(_BUFFER[:size])
                if size != _TLS_RECORD_BYTES or not self.is_open:
                    break
        except BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError:
            pass
        except OSError, HttpParserError:
            self.close()
        if self._unsent and self.is_open:
            self._write()

    def _end(self, status: int) -> None:
        if not self._status.done():
            self._status.set_result(status)


class LoadGenerator:
    """Sends `requests` to a port on loopback, and opens a connection whenever none is idle.

    A request that it cannot send by its own fault has no `Result`, and counts in `own_errors`.
    """

    def __init__(
        self,
        port: int,
        requests: Iterator[bytes],
        *,
        tls: bool = False,
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        self.own_errors: Counter[str] = Counter()
        self.received_bytes = 0
        self._port = port
        self._tls = tls
        self._timeout_s = timeout_s
        self._requests = requests
        self._idle: list[_Connection] = []

    async def run_open_loop(self, rate: float, seconds: float, delay_s: float = 0) -> list[Result]:
        """After `delay_s`, send `rate` requests per second. Return when all have ended."""
        began = monotonic() + delay_s
        results = []

        async def send(due: float) -> None:
            if result := await self._send(due):
                results.append(result)

        async with asyncio.TaskGroup() as tasks:
            for number in range(round(rate * seconds)):
                due = began + number / rate
                if due > monotonic():
                    await asyncio.sleep(max(due - monotonic(), TICK_S))
                elif number % BURST_MAX == 0:
                    await asyncio.sleep(0)  # Read responses, which frees connections.
                tasks.create_task(send(due))
        return sorted(results)

    async def run_closed_loop(
        self, clients: int, seconds: float, *, drain: bool = True
    ) -> list[Result]:
        """Let each client send its next request as soon as it has a response.

        Without `drain`, the clients abandon their last requests, which have no `Result`.
        """
        until = monotonic() + seconds
        results = []

        async def run_client() -> None:
            while (now := monotonic()) < until:
                if result := await self._send(now):
                    results.append(result)
                if result is None or result.status == BROKEN:
                    await asyncio.sleep(RECONNECT_S)

        with suppress(TimeoutError):
            async with asyncio.timeout(None if drain else seconds), asyncio.TaskGroup() as tasks:
                for _ in range(clients):
                    tasks.create_task(run_client())
        return results

    def close_idle(self) -> None:
        while self._idle:
            self._idle.pop().close()

    async def _send(self, due: float) -> Result | None:
        if monotonic() > due + LATE_S:
            self._count_own_error("too slow for this rate")
            return None
        try:
            connection = self._take_connection()
        except OSError as error:
            if cause := name_own_error(error):
                self._count_own_error(cause)
                return None
            return Result(due, monotonic(), BROKEN)
        try:
            async with asyncio.timeout_at(due + self._timeout_s):
                status = await connection.exchange(next(self._requests))
        except TimeoutError:
            status = TIMED_OUT
        finally:
            self.received_bytes += connection.received_bytes
        if connection.is_open:
            self._idle.append(connection)
        return Result(due, monotonic(), status)

    def _take_connection(self) -> _Connection:
        while self._idle:
            if (connection := self._idle.pop()).is_open:
                return connection
        return _Connection(self._port, self._tls)

    def _count_own_error(self, cause: str) -> None:
        if cause not in self.own_errors:
            say(f"  The load generator skips requests: {cause}. They are not the store's failures.")
        self.own_errors[cause] += 1
