"""A real node that gets disks, misses one, and gives them up, through the command."""

import os
import signal
import sys
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.utils import getProcessOutputAndValue

from tests.live.test_hosts import Writers, running
from tests.support.processes import TWISTD, Cluster, until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux")]


async def disk(cluster: Cluster, *words: str | Path) -> tuple[int, str]:
    """Run `dynamo disk`, and return its exit status and all that it has printed."""
    command = ["-m", "dynamo.cli", "disk", *map(str, words), "--node", cluster["n1"].url]
    out, error, status = await getProcessOutputAndValue(sys.executable, command, os.environ)
    return status, (out + error).decode()


async def has_disks(cluster: Cluster, *states: str) -> None:
    async def look() -> bool:
        told = (await cluster.ask("n1", "GET", "/v1/cluster")).json()
        (node,) = told["members"]
        is_up = all(process["liveness"] == "alive" for process in node.get("processes", ()))
        found = tuple(disk["state"] for disk in node.get("disks", ()))
        return is_up and told["change"] is None and found == states

    await until(look, f"the disks are {states}", 90)


@pytest_twisted.ensureDeferred
async def test_a_lone_node_keeps_all_files_while_its_disks_change(tmp_path: Path) -> None:
    cluster, (a, b) = Cluster(tmp_path, ["n1"]), (tmp_path / "a", tmp_path / "b")
    node = cluster["n1"]
    node.command = TWISTD
    a.mkdir(), b.mkdir()
    async with running(cluster):
        writers = Writers(cluster, ["n1"])
        writers.start()
        await writers.more(60)
        await writers.stop()
        assert "use --force" in (await disk(cluster, "add", "n1", a))[1]
        assert (await disk(cluster, "add", "n1", a, "--force", "--yes"))[0] == 0
        await has_disks(cluster, "well", "well")

        node.send(signal.SIGTERM)
        await node.ended()
        a.rename(tmp_path / "away"), a.mkdir()
        node.start()
        await cluster.ready("n1", 90)
        assert "is not mounted" in (await disk(cluster, "list"))[1]
        status, said = await disk(cluster, "remove", "n1", a, "--yes", "--force")
        assert (status, "It has the only copy" in said) == (1, True)
        (tmp_path / "away").rename(a)  # This fails unless the folder is empty.

        async def has_responded() -> bool:
            """Just after a start, gossip presumes that the disk's process is up."""
            return (await cluster.ask("n1", "GET", "/v1/redundancy")).json()["state"] == "healthy"

        await until(has_responded, "the disk has reported its files", 90)
        await has_disks(cluster, "well", "well")

        for words in (("replace", "n1", a, b, "--force"), ("remove", "n1", node.data_dir)):
            status, said = await disk(cluster, *words, "--yes")
            assert status == 0, said
        await has_disks(cluster, "well")
        assert os.listdir(a) == []
        await writers.check("n1")
