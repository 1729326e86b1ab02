"""The Python client on real nodes: concurrent updates, and partition-aware routing."""

import runpy
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from threading import Semaphore

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from dynamo.client import Client, partition_aware, transport
from dynamo.client.balanced_nodes import BalancedNodeList
from tests.support.balancers import BalancedCluster, cluster_behind
from tests.support.processes import ROOT, SMALL_RING, Cluster, until

pytestmark = [pytest.mark.live, pytest.mark.long]

PATIENCE_S = 300


def merge(siblings: list[bytes]) -> bytes:
    return b" ".join(set(b" ".join(siblings).split()))


@pytest_twisted.ensureDeferred
async def test_eight_writers_add_400_items_while_nodes_are_killed(
    balancer: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = cluster_behind(balancer, tmp_path, settings=SMALL_RING)
    finished = Semaphore(0)
    for variable, value in cluster.client_variables().items():
        monkeypatch.setenv(variable, value)
    client = Client(list(dict.fromkeys(map(cluster.url_for, cluster.nodes))))
    items, writers = [b"item%03d" % number for number in range(400)], ThreadPoolExecutor(8)

    def add(item: bytes) -> None:
        try:
            client.update("carts", "alice", lambda old: (old or b"") + b" " + item, merge)
        finally:
            finished.release()

    def wait_for_updates(count: int) -> None:
        assert all(finished.acquire(timeout=PATIENCE_S) for _ in range(count))

    try:
        await cluster.start()
        await cluster.steady()
        await deferToThread(client.create_bucket, "carts")
        # The kills follow the writers' progress, so they interrupt updates on any machine.
        for number, name in enumerate(("n1", "n2", "n3", "n1")):
            updates = writers.map(add, items[number::4])
            await deferToThread(wait_for_updates, 25)
            cluster[name].kill()
            await deferToThread(wait_for_updates, 25)
            cluster[name].start()
            await deferToThread(wait_for_updates, 50)
            await deferToThread(list, updates)
            await cluster.together()
            await cluster.no_hints()
        cart = await deferToThread(client.get, "carts", "alice")
        assert sorted(merge([each.data for each in cart.siblings]).split()) == items
        assert cluster.tracebacks() == ""
    finally:
        await deferToThread(writers.shutdown, cancel_futures=True)
        client.close()
        await cluster.close()


@pytest_twisted.ensureDeferred
async def test_the_example_cart_has_only_the_items_of_its_four_writers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, items = Cluster(tmp_path, ["n1"], seeds=[]), {f"item{n}" for n in range(60)}
    monkeypatch.setenv("NODE", cluster["n1"].url)
    cart = runpy.run_path(str(ROOT / "examples/shopping_cart.py"))
    try:
        await cluster.start()
        assert (await deferToThread(cart["request"], "PUT", cart["BUCKET"]))[0] == 201
        with cart["client"], ThreadPoolExecutor(4) as writers:
            await deferToThread(list, writers.map(cart["add"], items))
            assert (await deferToThread(cart["read_cart"]))[0] == items
    finally:
        await cluster.close()


@pytest.mark.needs("linux", "haproxy")
@pytest_twisted.ensureDeferred
async def test_a_partition_aware_client_reaches_a_node_over_tls(tmp_path, monkeypatch):
    cluster = BalancedCluster("haproxy", tmp_path, ["n1"])
    for variable, value in cluster.client_variables().items():
        monkeypatch.setenv(variable, value)
    for limit in ("REFRESH_S", "PROBE_TIMEOUT_S", "VERIFY_TIMEOUT_S"):
        monkeypatch.setattr(partition_aware, limit, PATIENCE_S)
    monkeypatch.setattr(transport, "CONNECT_TIMEOUT_S", PATIENCE_S)

    async def is_advertised():
        return all((await cluster.ask("n1", "GET", "/v1/buckets/carts/ring")).json()["addresses"])

    try:
        await cluster.start()
        await cluster.steady()
        with Client(partition_aware=True, timeout=PATIENCE_S) as client:
            await deferToThread(client.create_bucket, "carts")
            await until(is_advertised, "the ring lists the node")
            await deferToThread(client.put, "carts", "alice", b"milk")
            cluster.balancer.stop()
            assert (await deferToThread(client.get, "carts", "alice")).data == b"milk"
    finally:
        await cluster.close()


@pytest_twisted.ensureDeferred
async def test_a_stream_in_parts_survives_its_coordinator(tmp_path: Path) -> None:
    cluster = cluster_behind("direct", tmp_path)
    nodes = {node.url: node for node in cluster.nodes.values()}
    path = "/v1/buckets/dumps/parts/db"
    coordinator = nodes[BalancedNodeList(list(nodes), lambda: 0.0).rank(path)[0]]
    part_bytes = 5 * 1024 * 1024
    data = Random(0).randbytes(3 * part_bytes)

    def read_dump() -> Iterator[bytes]:
        yield data[: 2 * part_bytes]
        coordinator.send(signal.SIGKILL)
        yield data[2 * part_bytes :]

    try:
        await cluster.start()
        await cluster.steady()
        with Client(list(nodes)) as client:
            await deferToThread(client.create_bucket, "dumps")
            stored = await deferToThread(
                client.put, "dumps", "db", read_dump(), part_size=part_bytes
            )
            assert stored.etag.endswith("-3")
            assert (await deferToThread(client.get, "dumps", "db")).data == data
    finally:
        await cluster.close()
