"""What a node does with settings that it was not given, and with a data directory that is gone."""

import shutil
import signal
import socket

import pytest
import pytest_twisted

from tests.support.http import request_bytes
from tests.support.processes import Cluster, free_ports, until

pytestmark = [pytest.mark.live, pytest.mark.long]

FILE = "/v1/buckets/docs/objects/a"
SETTINGS = {"cluster": {"partitions": 16}, "advertise": {"names": ["node"]}}


async def start_with_file(cluster):
    await cluster.start()
    await cluster.steady()
    assert (await cluster.ask("n1", "PUT", "/v1/buckets/docs", b"")).status == 201
    assert (await cluster.ask("n1", "PUT", FILE, b"first")).status == 200

    async def has_memory():
        return all(node.memory_file.exists() for node in cluster.nodes.values())

    await until(has_memory, "the nodes remember their store", 30)


@pytest_twisted.ensureDeferred
async def test_a_single_node_assumes_neither_a_first_start_nor_local_clients(tmp_path):
    s3 = f"127.0.0.1:{free_ports(1)[0]}"
    cluster = Cluster(tmp_path, ["n1"], {**SETTINGS, "listen": {"s3": s3}})
    node = cluster["n1"]
    try:
        await start_with_file(cluster)
        node.kill()
        node.data_dir.rename(tmp_path / "unmounted")
        node.start()
        assert await node.ended() == 1
        assert "n1 has had a store. Mount its disk" in node.log_text()
        (tmp_path / "unmounted").rename(node.data_dir)
        node.conf.write_text(node.conf.read_text().replace("access: local\n", ""))
        node.start()
        await cluster.ready("n1")
        answer = await cluster.ask("n1", "GET", FILE)
        assert (answer.status, "set `access: local`" in answer.json()["detail"]) == (403, True)
        for path in ("/", "/docs/a"):
            answer = await cluster.client.ask("GET", f"http://{s3}{path}")
            assert (answer.status, b"set `access: local`" in answer.body) == (403, True)
    finally:
        await cluster.close()


@pytest_twisted.ensureDeferred
async def test_the_only_seed_loses_nothing_by_a_stall_or_with_its_disk(tmp_path):
    cluster = Cluster(tmp_path, settings=SETTINGS)
    seed = cluster["n1"]
    for node in cluster.nodes.values():
        node.configure([seed.cluster])
    try:
        await start_with_file(cluster)
        seed.send(signal.SIGSTOP)
        with socket.create_connection(("127.0.0.1", seed.api)) as client:
            client.sendall(request_bytes("PUT", FILE, b"abandoned"))
            client.shutdown(socket.SHUT_WR)
            seed.send(signal.SIGCONT)
            client.settimeout(30)
            assert b'"client_left"' in client.makefile("rb").read()
        seed.kill()
        shutil.rmtree(seed.data_dir)
        seed.start()

        async def serves():
            answer = await cluster.ask("n1", "GET", FILE)
            assert answer.status == 503 or answer.body == b"first", answer
            return answer.status == 200

        await until(serves, "n1 rejoins", 60)
    finally:
        await cluster.close()
