"""Tests that a node keeps serving others while a few dozen clients flood it."""

import contextlib
import os
import re
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted

from tests.support.processes import ASK_S, TWISTD, Cluster

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux", "prlimit")]

MIB = 1 << 20
OBJECTS = "/v1/buckets/b/objects"
BUSY_S = 2.0
"""CPU time that the node may spend before it answers. A flood that blocks it takes far more."""
CHECKS = 60
"""Health checks that a node has to answer during a flood."""


@contextlib.asynccontextmanager
async def alone(folder: Path, files: int = 0, **settings: Any) -> AsyncIterator[Cluster]:
    """Start one node with a bucket.

    It may open `files` files, and begins with half of this limit. 0 stands for the usual limit.
    """
    cluster = Cluster(folder, ["n1"], settings=settings, seeds=[])
    if files:
        cluster["n1"].command = ["prlimit", f"--nofile={files // 2}:{files}", *TWISTD]
    try:
        await cluster.start()
        assert (await cluster.ask("n1", "PUT", "/v1/buckets/b")).status == 201
        yield cluster
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()


@pytest_twisted.async_yield_fixture(scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    """One node with the usual settings."""
    async with alone(tmp_path_factory.mktemp("floods")) as made:
        yield made


class Crowd:
    """Many connections to one port, which a test controls by hand."""

    def __init__(self, stack: ExitStack, port: int, count: int) -> None:
        self.clients = []
        for _ in range(count):
            client = stack.enter_context(
                socket.create_connection(("127.0.0.1", port), timeout=ASK_S)
            )
            client.setblocking(False)
            self.clients.append(client)

    def send(self, data: bytes) -> None:
        """Send as much on each connection as the kernel takes at once."""
        for client in self.clients:
            with contextlib.suppress(BlockingIOError, ConnectionError):
                client.send(data)


async def slowest(cluster: Cluster, meanwhile: Callable[[], None]) -> float:
    """Send health checks, and call `meanwhile` before each. Return the most CPU time that the node
    spent during one."""
    longest = 0.0
    for _ in range(CHECKS):
        meanwhile()
        began = cpu_seconds(cluster)
        assert (await cluster.ask("n1", "GET", "/healthz")).status == 200
        longest = max(longest, cpu_seconds(cluster) - began)
    return longest


def cpu_seconds(cluster: Cluster) -> float:
    """Return the node's CPU time. Unlike wall time, other processes do not add to it."""
    fields = Path(f"/proc/{cluster['n1'].pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def memory(cluster: Cluster) -> int:
    """Return the largest amount of memory that the node ever used."""
    text = Path(f"/proc/{cluster['n1'].pid}/status").read_text()
    found = re.search(r"VmHWM:\s+(\d+) kB", text)
    assert found is not None
    return int(found[1]) * 1024


def put(size: int, name: str = "slow") -> bytes:
    return f"PUT {OBJECTS}/{name} HTTP/1.1\r\nHost: n1\r\nContent-Length: {size}\r\n\r\n".encode()


@pytest_twisted.ensureDeferred
async def test_slow_uploads_do_not_block_other_clients(cluster: Cluster) -> None:
    with ExitStack() as stack:
        crowd = Crowd(stack, cluster["n1"].api, 60)
        crowd.send(put(10 * MIB) + bytes(100_000))
        for number in range(5):
            crowd.send(bytes(1000))
            path, began = f"{OBJECTS}/{number}", cpu_seconds(cluster)
            stored = await cluster.ask("n1", "PUT", path, bytes(3 * MIB))
            assert stored.status == 200
            assert cpu_seconds(cluster) - began < BUSY_S


@pytest_twisted.ensureDeferred
async def test_pipelined_requests_do_not_block_other_clients(cluster: Cluster) -> None:
    """They ask for expensive pages, and their clients never read the responses."""
    with ExitStack() as stack:
        crowd = Crowd(stack, cluster["n1"].api, 20)
        request = b"GET /v1/repair HTTP/1.1\r\nHost: n1\r\n\r\n"
        assert await slowest(cluster, lambda: crowd.send(request * 500)) < BUSY_S


@pytest_twisted.ensureDeferred
async def test_request_heads_that_arrive_slowly_do_not_block_other_clients(
    cluster: Cluster,
) -> None:
    with ExitStack() as stack:
        crowd = Crowd(stack, cluster["n1"].api, 100)
        crowd.send(b"GET / HTTP/1.1\r\nHost: n1\r\n" + b"a:b\r\n" * 6000)
        assert await slowest(cluster, lambda: crowd.send(b"a")) < BUSY_S / 2


@pytest.mark.parametrize("secret", ["s", None])
@pytest_twisted.ensureDeferred
async def test_unknown_peers_on_the_cluster_port_use_little_memory(
    tmp_path: Path, secret: str | None
) -> None:
    async with alone(tmp_path, cluster={"secret": secret}) as cluster:
        before = memory(cluster)
        with ExitStack() as stack:
            crowd = Crowd(stack, cluster["n1"].cluster, 60)
            head = b"POST /peer/ops HTTP/1.1\r\nHost: n1\r\nContent-Length: 16777216\r\n\r\n"
            crowd.send(head)
            await slowest(cluster, lambda: crowd.send(bytes(MIB)))
        assert memory(cluster) - before < (20 if secret else 150) * MIB


@pytest_twisted.ensureDeferred
async def test_idle_connections_do_not_keep_new_clients_out(tmp_path: Path) -> None:
    """The node raises its own limit of open files.

    When it is reached, the connection that was idle for longest is closed.
    """
    async with alone(tmp_path, files=256) as cluster:
        with ExitStack() as stack:
            Crowd(stack, cluster["n1"].api, 400)
            await cluster.client.close()
            for number in range(20):
                stored = await cluster.ask("n1", "PUT", f"{OBJECTS}/{number}", bytes(100_000))
                assert stored.status == 200
            text = (await cluster.ask("n1", "GET", "/metrics")).body.decode()
        assert 'dynamo_connections_limit{port="api"} 128.0' in text
        for gauge in ("queue_length", "queue_wait_seconds", "limit"):
            assert f"\ndynamo_admission_{gauge} " in text


@pytest_twisted.ensureDeferred
async def test_stalled_clients_use_a_limited_amount_of_memory(tmp_path: Path) -> None:
    """Some uploads stall below one chunk, and some clients do not read their downloads."""
    async with alone(tmp_path, limits={"memory_bytes": 64 * MIB}) as cluster:
        large = bytes(range(256)) * (32 * MIB // 256)
        assert (await cluster.ask("n1", "PUT", f"{OBJECTS}/large", large)).status == 200
        before = memory(cluster)
        with ExitStack() as stack:
            uploads = Crowd(stack, cluster["n1"].api, 150)
            uploads.send(put(MIB) + bytes(MIB - 1000))
            downloads = Crowd(stack, cluster["n1"].api, 150)
            downloads.send(f"GET {OBJECTS}/large HTTP/1.1\r\nHost: n1\r\n\r\n".encode())
            await slowest(cluster, lambda: None)
            answer = await cluster.ask("n1", "GET", f"{OBJECTS}/large")
            assert answer.body == large
        assert memory(cluster) - before < 150 * MIB
