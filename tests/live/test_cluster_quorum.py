"""Tests of three real nodes of which some are down: what succeeds, and how the rest fails."""

import os
import signal
import socket
from collections.abc import AsyncIterator

import pytest
import pytest_twisted

from tests.support.processes import ASK_S, NO_TIMEOUT, Cluster, until

pytestmark = [pytest.mark.live, pytest.mark.long]

MIB = 1 << 20
LARGE = os.urandom(24 * MIB)


@pytest_twisted.async_yield_fixture(scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    """Three nodes. Each test leaves them running and complete."""
    made = Cluster(tmp_path_factory.mktemp("quorum"), settings=NO_TIMEOUT)
    try:
        await made.start()
        yield made
        assert made.tracebacks() == ""
    finally:
        await made.close()


async def key_not_at(cluster: Cluster, bucket: str, node: str) -> tuple[str, list[str]]:
    """Return a key that `node` does not own, and the key's owners."""
    for number in range(100):
        told = await cluster.ask(node, "GET", f"/v1/ring/{bucket}/key{number}")
        if node not in told.json()["preference"]:
            return f"key{number}", told.json()["preference"]
    raise AssertionError(f"{node} owns all keys")


@pytest_twisted.ensureDeferred
async def test_a_download_continues_when_the_replica_it_comes_from_dies(cluster: Cluster) -> None:
    """The client gets all bytes from the other replica, and does not notice."""
    await cluster.ask("n1", "PUT", "/v1/buckets/two", b'{"n": 2, "r": 1, "w": 2}')
    key, holders = await key_not_at(cluster, "two", "n1")
    path = f"/v1/buckets/two/objects/{key}"
    assert (await cluster.ask("n1", "PUT", path, LARGE)).status == 200
    assert set(holders) == {"n2", "n3"}

    async def held_by_its_owners_alone() -> bool:
        held = await cluster.replicas("n1", "two", key)
        return {name for name, replica in held.items() if replica["versions"]} == set(holders)

    # If an owner was late, n1 is its fallback until the handoff.
    await until(held_by_its_owners_alone, "only the owners hold it")
    for holder in holders:
        with socket.create_connection(
            ("127.0.0.1", cluster["n1"].api), timeout=ASK_S
        ) as connection:
            request = f"GET {path} HTTP/1.1\r\nHost: n1\r\nConnection: close\r\n\r\n"
            connection.sendall(request.encode())
            got = bytearray(connection.recv(MIB))
            cluster[holder].kill()
            while piece := connection.recv(MIB):
                got += piece
        head, _, body = bytes(got).partition(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200 ")
        assert body == LARGE
        cluster[holder].start()
        await cluster.together()
    assert (await cluster.ask("n1", "DELETE", path)).status == 204


@pytest_twisted.ensureDeferred
async def test_one_node_of_three_rejects_requests_that_need_two(cluster: Cluster) -> None:
    """They get status 503 with the number of replicas.

    Requests with R=1 or W=1 succeed, and the other nodes get these writes when they are back.
    """
    path = "/v1/buckets/left/objects"
    await cluster.ask("n1", "PUT", "/v1/buckets/left")
    assert (await cluster.ask("n1", "PUT", f"{path}/before?w=3", b"before")).status == 200
    for name in ("n2", "n3"):
        cluster[name].kill()
    for name in ("n2", "n3"):
        await cluster.sees("n1", name, "dead")

    ready = await cluster.ask("n1", "GET", "/readyz")
    assert (ready.status, "n2 and n3" in ready.json()["detail"]) == (503, True)
    assert ready.headers["retry-after"] == "1"
    assert (await cluster.ask("n1", "GET", "/healthz")).status == 200
    for method, key, body in (("PUT", "new", b"x"), ("GET", "before", None)):
        refused = await cluster.ask("n1", method, f"{path}/{key}", body)
        assert (refused.status, refused.code) == (503, "quorum_not_met")
        assert "needs 2 replicas" in refused.json()["detail"]
    refused = await cluster.post("n1", "/create/file/", name="f", bucket="left", file=b"x")
    assert (refused.status, refused.json()["status"]) == (503, "Failure")

    assert (await cluster.ask("n1", "GET", f"{path}/before?r=1")).body == b"before"
    assert (await cluster.ask("n1", "PUT", f"{path}/alone?w=1", b"alone")).status == 200
    assert (await cluster.ask("n1", "GET", f"{path}/alone?r=1")).body == b"alone"

    for name in ("n2", "n3"):
        cluster[name].start()
    await cluster.together()
    await cluster.no_hints()
    for name in cluster.nodes:
        assert (await cluster.ask(name, "GET", f"{path}/alone?r=1")).body == b"alone"


@pytest_twisted.ensureDeferred
async def test_requests_end_within_their_timeout_when_two_of_three_nodes_hang(
    cluster: Cluster,
) -> None:
    """When the two nodes go on, everything works as before."""
    path = "/v1/buckets/hang/objects/k"
    await cluster.ask("n1", "PUT", "/v1/buckets/hang")
    assert (await cluster.ask("n1", "PUT", f"{path}?w=3", b"one")).status == 200
    for name in ("n2", "n3"):
        cluster[name].send(signal.SIGSTOP)
    try:
        for method, body in (("PUT", b"two"), ("GET", None)):
            refused = await cluster.ask("n1", method, f"{path}?timeout=1", body)
            assert (method, refused.status) == (method, 503)
    finally:
        for name in ("n2", "n3"):
            cluster[name].send(signal.SIGCONT)
    await cluster.together()
    await cluster.no_hints()
    for name in cluster.nodes:
        # The write that got status 503 may still have taken effect, but then at all nodes.
        assert (await cluster.ask(name, "GET", f"{path}?r=3")).body in (b"one", b"two")
