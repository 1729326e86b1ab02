"""A rebuilt node on loopback that leaves `access` unset, as behind a load balancer."""

import shutil
from contextlib import suppress
from pathlib import Path

import pytest
import pytest_twisted
import yaml

from tests.support.processes import POLL_S, TWISTD, Cluster, NoAnswer, until
from tests.support.releases import LAST

pytestmark = pytest.mark.live

FILE = "/v1/buckets/docs/objects/private"
SETTINGS = {
    "access": "keys",
    "bootstrap": {"key_id": "root", "key_secret": "root-secret", "buckets": ["docs"]},
}


async def check_replacement(cluster: Cluster, processes: int) -> None:
    node = cluster["n2"]

    async def is_denied() -> bool:
        with suppress(NoAnswer):
            status = (await cluster.client.ask("GET", node.url + FILE)).status
            assert status in (403, 503)
            return status == 403
        return False

    try:
        for name in cluster.nodes:
            cluster[name].start()
        for name in cluster.nodes:
            await cluster.ready(name)
        assert (await cluster.ask("n1", "PUT", FILE, b"private")).status == 200
        node.kill()
        shutil.rmtree(node.data_dir)
        values = yaml.safe_load(node.conf.read_text())
        values["node"]["processes"] = processes
        node.conf.write_text(yaml.safe_dump({k: v for k, v in values.items() if k not in SETTINGS}))
        node.command = TWISTD
        node.start()
        await until(is_denied, "n2 requires keys", pause=POLL_S)
        await cluster.ready("n2")
        assert (await cluster.ask("n2", "GET", FILE)).body == b"private"
        assert "Add `access: keys` to its configuration." in node.log_text()
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()


@pytest.mark.parametrize("processes", [1, pytest.param(2, marks=pytest.mark.long)])
@pytest_twisted.ensureDeferred
async def test_a_rebuilt_node_restarts_with_keys(tmp_path: Path, processes: int) -> None:
    own = {"n2": {"node": {"processes": 1}}}  # This reserves ports for further processes.
    cluster = Cluster(tmp_path, ("n1", "n2"), SETTINGS, own, token="root.root-secret")
    await check_replacement(cluster, processes)


@pytest.mark.long
@pytest_twisted.ensureDeferred
async def test_a_rebuilt_node_learns_of_keys_from_the_last_release(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, ("n1", "n2"), SETTINGS, token="root.root-secret")
    cluster["n1"].code = LAST.code
    await check_replacement(cluster, 1)
