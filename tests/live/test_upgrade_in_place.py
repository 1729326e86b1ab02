"""A node whose package is upgraded while it runs can still restart its processes."""

import os
import signal
from pathlib import Path

import pytest
import pytest_twisted

from tests.live.test_hosts import children, running
from tests.support.processes import ROOT, TWISTD, Cluster, until
from tests.support.releases import LAST

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux")]

FILES = {f"/v1/buckets/b/objects/{number}": b"content %d" % number for number in range(16)}


async def kill_and_read_back(cluster: Cluster, index: int) -> None:
    """Each file has one replica, so all can only be read once the process has been restarted."""
    killed = children(cluster["n1"])[index]
    os.kill(killed, signal.SIGKILL)

    async def is_back() -> bool:
        if children(cluster["n1"]).get(index, killed) == killed:
            return False
        for path, body in FILES.items():
            if (await cluster.ask("n1", "GET", path)).body != body:
                return False
        return True

    await until(is_back, f"process {index} serves its files again")


@pytest_twisted.ensureDeferred
async def test_an_old_supervisor_starts_new_processes(tmp_path: Path) -> None:
    settings = {"node": {"processes": 2}, "cluster": {"partitions": 16}, "access": "open"}
    cluster = Cluster(tmp_path, ["n1"], settings)
    cluster["n1"].code = code = LAST.unpack(tmp_path)
    cluster["n1"].command = TWISTD
    async with running(cluster):
        for path, body in FILES.items():
            assert (await cluster.ask("n1", "PUT", path, body)).status == 200
        (code / "dynamo").rename(code / "replaced")
        (code / "dynamo").symlink_to(ROOT / "dynamo")
        for index in (2, 1):
            await kill_and_read_back(cluster, index)
        assert (await cluster.ask("n1", "GET", "/v1/redundancy")).status == 200
