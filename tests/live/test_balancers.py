"""Tests of conf/nginx and conf/haproxy with the real programs, in front of three nodes."""

from __future__ import annotations

from pathlib import Path
from signal import SIGKILL, SIGTERM

import pytest
import pytest_twisted

from tests.support.balancers import (
    BUCKET,
    SHIPPED,
    WAIT_S,
    FormLoad,
    running_balancer,
)
from tests.support.cluster import body_of
from tests.support.processes import Client, Cluster

pytestmark = [pytest.mark.live, pytest.mark.long]


async def check_requests_pass_unchanged(client: Client, url: str) -> None:
    """Check a large body, a name that proxies like to rewrite, and the client's idempotency key."""
    objects, body = f"{url}/v1/buckets/{BUCKET}/objects", body_of(3_000_000)
    for sent in (body, b"a retry changes nothing"):
        put = await client.ask("PUT", f"{objects}/a//b", sent, {"Idempotency-Key": "1"}, WAIT_S)
        assert put.status < 300, put
    assert (await client.ask("GET", f"{objects}/a//b", seconds=WAIT_S)).body == body
    assert (await client.ask("GET", f"{objects}/a/b", seconds=WAIT_S)).status == 404


@pytest.mark.parametrize(
    "program", [pytest.param(name, marks=pytest.mark.needs("linux", name)) for name in SHIPPED]
)
@pytest_twisted.ensureDeferred
async def test_no_request_fails_while_the_nodes_restart_in_turn(
    tmp_path: Path, program: str
) -> None:
    # The profile "local" would declare a node dead that only waits for a busy processor.
    settings = {"gossip": {"profile": "lan"}, "limits": {"request_timeout": 30}}
    cluster = Cluster(tmp_path, settings=settings)
    try:
        await cluster.start()
        await cluster.steady()
        async with running_balancer(program, cluster, tmp_path) as url:
            load = FormLoad(cluster, url)
            await load.run([SIGKILL, SIGKILL, SIGTERM], requests_while_down=40)
            assert load.failures == []
            await cluster.together()
            await check_requests_pass_unchanged(cluster.client, url)
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()
