"""Tests that the commands in the documents work, in the order in which a reader meets them.

Only blocks that are marked as `sh` are run. Each page has a new cluster.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from tests.support.processes import ROOT, Cluster

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("curl")]

BLOCK = re.compile(r"^```sh\n(.*?)^```$", re.MULTILINE | re.DOTALL)
PAGES = ("docs/guides/cli.md",)


@pytest.mark.parametrize("page", PAGES)
@pytest_twisted.ensureDeferred
async def test_the_commands_of_a_page_work(tmp_path: Path, page: str) -> None:
    script = "".join(BLOCK.findall((ROOT / page).read_text()))
    assert script
    work = tmp_path / "work"
    (work / "pictures").mkdir(parents=True)
    for name in ("README.md", "cat.jpg", "pictures/dog.jpg"):
        (work / name).write_text(f"This is {name}.\n")
    cluster = Cluster(tmp_path)
    env = {
        **os.environ,
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "DYNAMO_NODE": cluster["n1"].url,
        "XDG_STATE_HOME": str(tmp_path),
    }
    for number, node in enumerate(cluster.nodes.values(), 1):
        script = script.replace(f"http://localhost:800{number}", node.url)
        script = script.replace(f"localhost:800{number}", node.url)

    def run() -> subprocess.CompletedProcess[str]:
        # With `-e`, the first command that fails ends the script.
        return subprocess.run(
            ["bash", "-ex", "-o", "pipefail", "-c", script],
            cwd=work,
            env=env,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
            timeout=120,
        )

    try:
        await cluster.start()
        await cluster.steady()
        done = await deferToThread(run)
        assert done.returncode == 0, done.stdout
        assert '"status":4' not in done.stdout  # curl succeeds with any answer.
        assert '"status":5' not in done.stdout
    finally:
        await cluster.close()
