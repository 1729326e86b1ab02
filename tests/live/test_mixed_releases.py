"""Retries and handoffs between a node of this release and one of 0.3.0."""

from __future__ import annotations

import random
import signal
from pathlib import Path

import pytest
import pytest_twisted

from dynamo.kernel.wire.protocol import DEDUPLICATED_RETRIES, HOSTS_AND_FEEDS
from tests.support.processes import Cluster
from tests.support.releases import Release, each_release

pytestmark = [pytest.mark.live, pytest.mark.long]

BODY = random.Random(1).randbytes(1_200_000)


async def check_retries(cluster: Cluster) -> None:
    """A request that one node has stored is known to the other, also after it was replaced."""
    assert (await cluster.ask("n1", "PUT", "/v1/buckets/two", b'{"n": 2, "w": 2}')).status == 201
    for first, second in (("n1", "n2"), ("n2", "n1")):
        path, key = f"/v1/buckets/two/objects/{first}", {"Idempotency-Key": first}
        made = await cluster.ask(first, "PUT", path, b"old", key)
        assert (await cluster.ask(second, "PUT", path, b"old", key)).body == made.body
        assert (await cluster.ask(first, "PUT", path, b"new")).status == 200
        for node in (first, second):
            assert (await cluster.ask(node, "PUT", path, b"old", key)).code == "replaced"
            assert (await cluster.ask(node, "GET", path)).body == b"new"


@each_release(since=HOSTS_AND_FEEDS, before=DEDUPLICATED_RETRIES)
@pytest_twisted.ensureDeferred
async def test_older_node_detects_retries_and_has_corrupt_chunks_replaced(
    tmp_path: Path, release: Release
) -> None:
    cluster = Cluster(tmp_path, ("n1", "n2"))
    older = cluster["n2"]
    older.code = release.code
    try:
        await cluster.start()
        await cluster.steady()
        await check_retries(cluster)
        assert (await cluster.ask("n1", "PUT", "/v1/buckets/one", b'{"n": 1}')).status == 201
        paths = []
        for key in range(30):
            path = f"/v1/buckets/one/objects/{key}"
            if (await cluster.ask("n1", "PUT", path, b"small")).json()["id"].startswith("n2"):
                paths.append(path)
        assert (await cluster.ask("n1", "PUT", paths[0], BODY)).status == 200
        context = (await cluster.ask("n1", "GET", paths[1])).headers["x-dynamo-context"]
        older.send(signal.SIGTERM)
        await older.ended()
        chunks = list(older.data_dir.glob("chunks/??/*"))
        assert len(chunks) == 2
        await cluster.sees("n1", "n2", "dead", "left")
        seen = {"X-Dynamo-Context": context}
        assert (await cluster.ask("n1", "PUT", paths[1], BODY, seen)).status == 200
        for chunk in chunks:
            chunk.write_bytes(chunk.read_bytes()[::-1])
        older.start()
        await cluster.together()
        await cluster.no_hints()
        cluster["n1"].kill()
        assert (await cluster.ask("n2", "GET", paths[1])).body == BODY
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()
