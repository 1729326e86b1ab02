"""The benchmarks' load generator tells the outcomes of requests from its own errors."""

import asyncio
import errno
import socket
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from itertools import repeat

import pytest

from bench.harness import fixed_rate
from bench.harness.fixed_rate import BROKEN, TIMED_OUT, LoadGenerator, Result

pytestmark = pytest.mark.live

BODY_BYTES = 8 << 20
"""More than the sockets take at once."""

REQUEST = b"PUT / HTTP/1.1\r\nContent-Length: %d\r\n\r\n" % BODY_BYTES + bytes(BODY_BYTES)
OK = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % BODY_BYTES + bytes(BODY_BYTES)
REFUSAL = b"HTTP/1.1 503 Slow Down\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"


def run_against(
    response: bytes | None,
    use: Callable[[LoadGenerator], Awaitable[list[Result]]],
    timeout_s: float = 60,
) -> tuple[list[int], LoadGenerator]:
    """Return the statuses from a server that sends `response` and closes, or is silent if None."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, EOFError):
            await reader.readexactly(len(REQUEST))
            if response is None:
                await reader.read()
            else:
                writer.write(response)
                await writer.drain()

    async def run() -> tuple[list[int], LoadGenerator]:
        with closing(await asyncio.start_server(serve, "127.0.0.1")) as server:
            port = server.sockets[0].getsockname()[1]
            load = LoadGenerator(port, repeat(REQUEST), timeout_s=timeout_s)
            results = await use(load)
            load.close_idle()
        return [result.status for result in results], load

    return asyncio.run(run())


@pytest.fixture(autouse=True)
def _tolerate_a_slow_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fixed_rate, "LATE_S", 60)


def send_one(load: LoadGenerator) -> Awaitable[list[Result]]:
    return load.run_open_loop(1, 1)


@pytest.mark.parametrize(
    ("response", "status"),
    [(OK, 200), (REFUSAL, 503), (OK[:-1], BROKEN), (b"no HTTP", BROKEN)],
    ids=["whole", "refused", "cut", "malformed"],
)
def test_only_a_whole_response_has_a_status(response: bytes, status: int) -> None:
    statuses, load = run_against(response, send_one)
    assert statuses == [status]
    assert load.received_bytes == len(response)
    assert not load.own_errors


def test_a_silent_server_causes_a_timeout() -> None:
    assert run_against(None, send_one, timeout_s=0.05)[0] == [TIMED_OUT]


def test_abandoned_requests_are_no_failures() -> None:
    assert run_against(None, lambda load: load.run_closed_loop(2, 0.05, drain=False))[0] == []


@pytest.mark.parametrize(
    ("code", "statuses", "own_errors"),
    [(errno.EADDRNOTAVAIL, [], {"no free port": 1}), (errno.ECONNREFUSED, [BROKEN], {})],
)
def test_a_lack_of_ports_is_not_blamed_on_the_server(
    code: int, statuses: list[int], own_errors: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket.socket, "connect_ex", lambda *_: code)
    found, load = run_against(OK, send_one)
    assert (found, load.own_errors) == (statuses, own_errors)


def test_a_request_that_begins_too_late_is_not_blamed_on_the_server() -> None:
    statuses, load = run_against(OK, lambda load: load.run_open_loop(1, 1, delay_s=-100))
    assert (statuses, load.own_errors) == ([], {"too slow for this rate": 1})
