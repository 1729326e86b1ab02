"""Stores that collide stay apart if either of the two nodes runs this release."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest
import pytest_twisted

from dynamo.kernel.wire.protocol import JUDGED_MEETINGS, RECONCILED_MERGES
from tests.support.processes import START_S, Cluster, until
from tests.support.releases import Release, each_release

pytestmark = [pytest.mark.live, pytest.mark.long]

FILE = "/v1/buckets/docs/objects/file"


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


@pytest.mark.parametrize(("older", "newer"), [("n1", "n2"), ("n2", "n1")])
@each_release(since=RECONCILED_MERGES, before=JUDGED_MEETINGS)
@pytest_twisted.ensureDeferred
async def test_an_earlier_release_merges_nothing_even_with_consent(
    tmp_path: Path, release: Release, older: str, newer: str
) -> None:
    cluster = Cluster(tmp_path, ("n1", "n2"), seeds=())
    cluster[older].code = release.code
    try:
        await collide(cluster)
        await await_collision(cluster, newer)
        refusal = await cluster.ask(newer, "POST", "/v1/cluster/merge", b'{"keep": "n1"}')
        assert (refusal.status, f"Upgrade {older}" in refusal.json()["detail"]) == (409, True)
        assert list(await cluster.members("n1")) == ["n1"]
        assert (await cluster.ask("n1", "GET", FILE)).body == b"n1"
        await restart(cluster, "n2")
        await cluster.ready("n2")
        for name, other in (("n1", "n2"), ("n2", "n1")):
            assert (await cluster.ask(name, "GET", FILE)).body == name.encode()
            assert (await cluster.ask(name, "GET", f"/v1/buckets/{other}")).status == 404
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()


@each_release(since=JUDGED_MEETINGS)
@pytest_twisted.ensureDeferred
async def test_a_refusal_of_an_earlier_release_outlasts_the_upgrade_until_consent(
    tmp_path: Path, release: Release
) -> None:
    cluster = Cluster(tmp_path, ("n1", "n2"), seeds=())
    cluster["n2"].code = release.code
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
