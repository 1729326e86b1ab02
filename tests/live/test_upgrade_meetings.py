"""Stores that collide stay apart if either of the two nodes runs this release."""

import signal
from pathlib import Path

import pytest
import pytest_twisted

from tests.support.processes import START_S, Cluster, until
from tests.support.releases import LAST

pytestmark = [pytest.mark.live, pytest.mark.long]

FILE = "/v1/buckets/docs/objects/file"
SETTINGS = "/v1/buckets/docs/settings"


async def restart(cluster: Cluster, name: str, *seeds: str) -> None:
    node = cluster[name]
    node.send(signal.SIGTERM)
    await node.ended()
    node.configure([cluster[seed].cluster for seed in seeds])
    node.start()


async def collide(cluster: Cluster) -> None:
    """Use both nodes alone, and then give n2 the seed n1."""
    for name, node in cluster.nodes.items():
        node.start()
        await cluster.ready(name)
        for bucket in ("docs", name):
            assert (await cluster.ask(name, "PUT", f"/v1/buckets/{bucket}")).status == 201
        assert (await cluster.ask(name, "PUT", FILE, name.encode())).status == 200
    await restart(cluster, "n2", "n1")


async def await_collision(cluster: Cluster, name: str) -> None:
    async def is_logged() -> bool:
        return "collides with this one" in cluster[name].log_text()

    await until(is_logged, f"{name} reports the collision", START_S)


@pytest_twisted.ensureDeferred
async def test_a_refusal_of_the_last_release_outlasts_the_upgrade_until_consent(
    tmp_path: Path,
) -> None:
    cluster = Cluster(tmp_path, ("n1", "n2"), seeds=())
    cluster["n2"].code = LAST.code
    try:
        await collide(cluster)
        for name in cluster.nodes:
            await await_collision(cluster, name)
        preview = (await cluster.ask("n1", "GET", "/v1/cluster/merge")).json()
        assert "Its buckets: 'docs' and 'n2'." in preview["stores"][1]
        assert (await cluster.ask("n2", "GET", FILE)).status == 503
        cluster["n2"].code = cluster["n1"].code
        await restart(cluster, "n2", "n1")

        async def consent() -> bool:
            response = await cluster.ask("n1", "POST", "/v1/cluster/merge", b'{"keep": "n1"}')
            return response.status == 202

        await until(consent, "n1 has met the upgraded node", START_S)
        await cluster.ready("n2")
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()


async def grow_without_first_node(cluster: Cluster) -> None:
    """Stop n1, whose files expire, and start n2 and n3 with all three as seeds."""
    cluster["n1"].start()
    await cluster.ready("n1")
    assert (await cluster.ask("n1", "PUT", "/v1/buckets/docs")).status == 201
    expiry = b'{"expiry": [{"prefix": "", "days": 1}]}'
    assert (await cluster.ask("n1", "PUT", SETTINGS, expiry)).status == 200
    cluster["n1"].send(signal.SIGTERM)
    await cluster["n1"].ended()
    for node in cluster.nodes.values():
        node.configure([seed.cluster for seed in cluster.nodes.values()])
    for name in ("n2", "n3"):
        cluster[name].start()


@pytest_twisted.ensureDeferred
async def test_a_node_of_the_last_release_founds_no_store_with_one_that_waits(
    tmp_path: Path,
) -> None:
    cluster = Cluster(tmp_path, ("n1", "n2", "n3"), seeds=())
    cluster["n1"].code = cluster["n2"].code = LAST.code
    try:
        await grow_without_first_node(cluster)

        async def is_logged() -> bool:
            silence = f"The seed 127.0.0.1:{cluster['n1'].cluster} has not answered."
            return silence in cluster["n3"].log_text()

        await until(is_logged, "n3 names its silent seed", START_S)
        for name in ("n2", "n3"):
            assert (await cluster.ask(name, "GET", SETTINGS)).status == 503
        cluster["n1"].start()
        for name in cluster.nodes:
            await cluster.ready(name)
            assert (await cluster.ask(name, "GET", SETTINGS)).json()["expiry"]
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()


@pytest_twisted.ensureDeferred
async def test_a_store_that_the_last_release_has_founded_early_waits_for_consent(
    tmp_path: Path,
) -> None:
    cluster = Cluster(tmp_path, ("n1", "n2", "n3"), seeds=())
    cluster["n2"].code = cluster["n3"].code = LAST.code
    try:
        await grow_without_first_node(cluster)
        for name in ("n2", "n3"):
            await cluster.ready(name)
        assert (await cluster.ask("n2", "PUT", "/v1/buckets/docs")).status == 201
        assert (await cluster.ask("n2", "PUT", FILE, b"n2")).status == 200
        cluster["n1"].start()
        await await_collision(cluster, "n1")
        assert not (await cluster.ask("n2", "GET", SETTINGS)).json()["expiry"]
        assert (await cluster.ask("n2", "GET", FILE)).body == b"n2"
        consent = await cluster.ask("n1", "POST", "/v1/cluster/merge", b'{"keep": "n2"}')
        assert consent.status == 202

        async def has_merged() -> bool:
            return (await cluster.ask("n1", "GET", FILE)).body == b"n2"

        await until(has_merged, "n1 serves the file of n2", START_S)
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()
