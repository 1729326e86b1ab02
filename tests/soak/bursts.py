"""Checks that nginx and HAProxy serve a burst that takes the nodes about 40 seconds.

Each client opens a connection, sends one request and never retries. The burst is sized by the rate
that three nodes reach with a few clients. It requires nginx and HAProxy.
"""

import argparse
import asyncio
import io
import tempfile
from collections import Counter
from contextlib import closing, redirect_stdout
from pathlib import Path
from time import monotonic

from twisted.internet.task import react

from bench.harness.own_errors import name_own_error, raise_file_limit
from dynamo.cli.commands.connect import BALANCERS
from tests.support.balancers import KEY, BalancedCluster, find_program

OBJECTS = "/v1/buckets/docs/objects"
WORKLOADS = {
    "list": (f"GET {OBJECTS}", 0),
    "short-list": (f"GET {OBJECTS}?limit=200", 0),
    "put": (f"PUT {OBJECTS}/small-{{}}", 30_000),
    "upload": (f"PUT {OBJECTS}/large-{{}}", 1_200_000),
}
"""The request line, and the size of the body."""

CLIENTS_MAX = 8000
BYTES_MAX = 10**9
ARRIVALS_PER_S = 2000
TIMEOUT_S = 120
UNSENT = "unsent: "
"""Begins the outcome of a request that failed by the generator's own fault."""


async def send(port: int, line: str, body: bytes, delay_s: float) -> str:
    """Return the status of one request, and after a failure the end of the response."""
    await asyncio.sleep(delay_s)
    head = (
        f"{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {KEY}\r\n"
        f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
    )
    try:
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            with closing(writer):
                writer.write(head.encode() + body)
                response = await reader.read()
    except OSError as error:
        cause = name_own_error(error)
        return UNSENT + cause if cause else type(error).__name__
    status = response[9:12].decode()
    return status if status == "200" else f"{status} {response[-100:]!r}"


async def send_burst(ports: list[int], count: int, line: str, size: int) -> Counter[str]:
    body = bytes(size)
    requests = [
        send(ports[number % len(ports)], line.format(monotonic()), body, number / ARRIVALS_PER_S)
        for number in range(count)
    ]
    return Counter(await asyncio.gather(*requests))


async def check_health(port: int, burst: asyncio.Task[Counter[str]]) -> float:
    """Return the longest time that `/healthz` took during a burst."""
    slowest_s = 0.0
    while not burst.done():
        started_at = monotonic()
        await send(port, "GET /healthz", b"", 0)
        slowest_s = max(slowest_s, monotonic() - started_at)
        await asyncio.wait([burst], timeout=0.5)
    return slowest_s


async def measure(ports: list[int], arguments: argparse.Namespace) -> bool:
    """Send a burst of each workload, print the statuses, and return True if all are 200.

    The generator's own errors are printed apart. They make the burst too small, so it fails too.
    """
    for _ in range(10):
        await send_burst(ports, 100, f"PUT {OBJECTS}/{{}}", 0)
    failures = 0
    for workload in arguments.workloads:
        line, size = WORKLOADS[workload]
        started_at = monotonic()
        served = 0
        while (elapsed_s := monotonic() - started_at) < 3:
            served += (await send_burst(ports, 30, line, size)).total()
        count = int(
            min(arguments.seconds * served / elapsed_s, CLIENTS_MAX, BYTES_MAX / (size + 1))
        )
        started_at = monotonic()
        burst = asyncio.create_task(send_burst(ports, count, line, size))
        slowest_s = await check_health(ports[0], burst)
        statuses = await burst
        unsent = {key: statuses.pop(key) for key in list(statuses) if key.startswith(UNSENT)}
        print(
            f"  {workload}: {dict(statuses)} in {monotonic() - started_at:.0f} s. "
            f"The slowest health check took {slowest_s:.1f} s.",
            flush=True,
        )
        if unsent:
            print(f"  The generator's own errors, which are not the balancer's: {unsent}")
        failures += count - statuses["200"]
    return not failures


async def check(_: object, arguments: argparse.Namespace) -> None:
    settings = {
        "gossip": {"profile": "lan"},
        "bootstrap": {"buckets": ["docs"]},
        "tls": {"required": False},
    }
    results = []
    for program in arguments.balancers:
        with tempfile.TemporaryDirectory() as folder:
            cluster = BalancedCluster(program, Path(folder), settings=settings)
            cluster.tls_name = "" if arguments.plain else cluster.tls_name
            cluster.balancer.nginx_connections = 2 * CLIENTS_MAX + 2000
            try:
                await cluster.start()
                await cluster.steady()
                ports = [cluster.balancer.ports[8080]]
                if arguments.direct:
                    ports = [node.api for node in cluster.nodes.values()]
                print("direct" if arguments.direct else program, flush=True)
                results.append(asyncio.run(measure(ports, arguments)) and not cluster.tracebacks())
                print(cluster.tracebacks(), end="")
                if arguments.logs:
                    arguments.logs.mkdir(parents=True, exist_ok=True)
                    (arguments.logs / program).write_bytes(cluster.balancer.log.read_bytes())
            finally:
                with redirect_stdout(io.StringIO()):  # It prints the logs.
                    await cluster.close()
    if not all(results):
        raise SystemExit(1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--balancers", nargs="+", choices=BALANCERS, default=list(BALANCERS))
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    parser.add_argument("--seconds", type=float, default=40, help="of work in each burst")
    parser.add_argument("--plain", action="store_true", help="no TLS from the balancer to nodes")
    parser.add_argument("--direct", action="store_true", help="bypass the balancer, to compare")
    parser.add_argument("--logs", type=Path, help="keep the balancers' logs in this directory")
    arguments = parser.parse_args()
    if missing := [name for name in arguments.balancers if not find_program(name)]:
        raise SystemExit(f"Install {' and '.join(missing)} first.")
    raise_file_limit()
    react(check, [arguments])


if __name__ == "__main__":
    main()
