"""Tests that real nodes find differences between their disks and become equal."""

import re
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_twisted

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.record import Record, make_draft
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from tests.support.disk import build_records
from tests.support.memory_chunks import MemoryChunks
from tests.support.processes import Cluster, until

pytestmark = pytest.mark.live

BUCKET = "b"
INTERVAL = {"repair": {"interval": 2.0}}


@pytest_twisted.async_yield_fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    started = Cluster(tmp_path, settings=INTERVAL)
    try:
        await started.start()
        yield started
    finally:
        await started.close()


def add(folder: Path, keys: list[str], body: bytes) -> None:
    """Write these objects into the store of a node that is not running."""
    engine = LmdbEngine(folder / "store")
    records = build_records(engine, MemoryChunks())
    bucket_id = Bucket(BUCKET, 1).bucket_id
    many = []
    for key in keys:
        made = make_draft(write=key.encode()[:16], size=len(body), etag="e", body=body)
        record = Record().put(made, actor="elsewhere", stamp=1 << 16, context={})
        many.append((bucket_id, key.encode(), record, False))
    for start in range(0, len(many), 1000):
        outcomes: list[object] = []
        records.merge_all(many[start : start + 1000]).addBoth(outcomes.append)
        assert isinstance(outcomes[0], list), outcomes
    engine.close()


async def metric(cluster: Cluster, name: str) -> int:
    """Return the sum of a counter over all nodes."""
    total = 0
    for node in cluster.nodes:
        text = (await cluster.ask(node, "GET", "/metrics")).body.decode()
        found = re.search(rf"^dynamo_{name} ([0-9.e+]+)$", text, re.MULTILINE)
        assert found, name
        total += int(float(found[1]))
    return total


async def all_equal(cluster: Cluster, since: str = "") -> bool:
    """Return True if every node has found every partition equal after `since`."""
    for node in cluster.nodes:
        told = (await cluster.ask(node, "GET", "/v1/repair")).json()["partitions"]
        assert len(told) == 1024
        if not all((p["last_equal"] or "") > since and p["differing"] == 0 for p in told):
            return False
    return True


@pytest.mark.long
@pytest_twisted.ensureDeferred
async def test_anti_entropy_finds_a_few_missing_keys_among_many(cluster: Cluster) -> None:
    """Its cost depends on the number of missing keys, not on the number of keys."""
    assert (await cluster.ask("n1", "PUT", f"/v1/buckets/{BUCKET}")).status == 201
    common = [f"common/{i}" for i in range(3000)]
    for number, node in enumerate(cluster.nodes.values()):
        node.kill()
        await node.ended()
        mine = [f"only/{i}" for i in range(30) if i % 3 == number]
        add(node.data_dir, [*common, *mine], b"x" * 1024)
    for node in cluster.nodes.values():
        node.start()
    await cluster.together()
    await until(lambda: all_equal(cluster), "all partitions are equal", 60)
    for i in range(30):
        replicas = await cluster.replicas("n1", BUCKET, f"only/{i}")
        assert all(r["context"] == {"elsewhere": 1} for r in replicas.values()), replicas
        assert all(r["last_exchange"] for r in replicas.values())
    assert 60 <= await metric(cluster, "antientropy_keys_repaired_total") <= 90
    assert await metric(cluster, "antientropy_keys_read_total") <= 90
    assert await metric(cluster, "antientropy_keys_listed_total") <= 500
    assert await metric(cluster, "antientropy_exchanges_total") >= 3 * 1024
    assert cluster.tracebacks() == ""


@pytest.mark.long
@pytest_twisted.ensureDeferred
async def test_a_node_whose_disk_was_replaced_gets_everything_back(cluster: Cluster) -> None:
    """Nobody has to read the files for this. Large bodies and tombstones come back, too."""
    assert (await cluster.ask("n1", "PUT", f"/v1/buckets/{BUCKET}")).status == 201
    path = f"/v1/buckets/{BUCKET}/objects"
    large = b"large" * 300_000
    for i in range(40):
        assert (await cluster.ask("n1", "PUT", f"{path}/{i}", b"%d" % i)).status in (200, 201)
    await cluster.ask("n1", "PUT", f"{path}/large", large)
    await cluster.ask("n2", "DELETE", f"{path}/7")
    await cluster.no_hints()
    cluster["n3"].kill()
    await cluster["n3"].ended()
    shutil.rmtree(cluster["n3"].data_dir)
    cluster["n3"].start()
    await cluster.together()

    async def whole() -> bool:
        told = (await cluster.members("n3"))["n3"]
        # A tombstone is no object, and may come last.
        return told["objects"] == 40 and told["refill"] is None

    await until(whole, "n3 has all objects and tombstones", 60)
    got = await cluster.ask("n3", "GET", f"{path}/large?r=1")
    assert got.body == large
    held = await cluster.replicas("n1", BUCKET, "7")
    assert held["n3"]["versions"] == []

    async def is_equal() -> bool:
        held = await cluster.replicas("n1", BUCKET, "7")
        return held["n3"]["context"] == held["n1"]["context"]

    # Once n3 has the tombstone, the owners may purge it, and one of them is first.
    await until(is_equal, "n3 knows of the delete as much as n1")
    assert cluster.tracebacks() == ""
