"""A test that a backup survives the loss of a node's disk while restic writes it."""

import random
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import pytest_twisted

from tests.clients.s3_server import S3Server, run, start_server, wait_for
from tests.support.processes import POLL_S, until

pytestmark = [pytest.mark.live, pytest.mark.slow]

FILES = 10_000
BYTES_MAX = 40_000
PACKS_BEFORE = 10
"""The node fails when restic has stored so many packs, of about fifty."""

BACKUP_S = 600.0
RECOVERY_S = 300.0


@pytest.fixture
def server(authority: object, tmp_path: Path) -> Iterator[S3Server]:
    """Return a cluster for this test alone."""
    made = wait_for(start_server(tmp_path))
    try:
        yield made
        assert made.cluster.tracebacks() == ""
    finally:
        wait_for(made.cluster.close())


def make_files(folder: Path) -> None:
    rng = random.Random(1)
    for number in range(FILES):
        path = folder / f"{number % 100:02}" / f"{number}.bin"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(rng.randbytes(rng.randrange(BYTES_MAX)))


@pytest.mark.parametrize("victim", ["n1", "n2"])
@pytest_twisted.ensureDeferred
async def test_a_backup_is_whole_although_a_node_was_replaced_by_an_empty_one(
    server: S3Server, victim: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Restic talks to n1."""
    make_files(tmp_path / "files")
    for line in server.settings("restic", "backup").splitlines()[1:]:
        name, _, value = line.removeprefix("export ").partition("=")
        monkeypatch.setenv(name, value.strip("'"))
    monkeypatch.setenv("RESTIC_PASSWORD", "secret")
    run("restic", "init")
    backup = subprocess.Popen(["restic", "backup", "--pack-size=4", "files"], cwd=tmp_path)
    try:
        await replace_meanwhile(server, victim, backup)
        assert backup.wait(BACKUP_S) == 0
    finally:
        backup.kill()
    assert "no errors were found" in run("restic", "check", "--read-data")

    # Without another node, what the new one holds has to be right.
    await recovered(server, victim)
    server.cluster["n3"].kill()
    assert "no errors were found" in run("restic", "check", "--read-data")
    run("restic", "restore", "latest", "--target", "back", cwd=tmp_path)
    run("diff", "--recursive", "back/files", "files", cwd=tmp_path)


async def replace_meanwhile(server: S3Server, victim: str, backup: subprocess.Popen[bytes]) -> None:
    """Kill a node in the middle of a backup, and start it again with an empty disk.

    The backup may end before the node is ready again, because two nodes are enough for it.
    """

    async def look() -> bool:
        stored = server.s3.list_objects_v2(Bucket="backup", Prefix="data/")
        return stored["KeyCount"] >= PACKS_BEFORE

    await until(look, "restic stores packs", BACKUP_S, pause=POLL_S)
    node = server.cluster[victim]
    node.kill()
    assert backup.poll() is None, "the backup had ended before the node failed"
    shutil.rmtree(node.data_dir)
    node.start()
    await server.cluster.ready(victim)


async def recovered(server: S3Server, name: str) -> None:
    """Wait until a node has copied everything that it should have."""

    async def look() -> bool:
        seen = await server.cluster.members(name)
        return seen[name]["refill"] is None and not any(m["hints"] for m in seen.values())

    await until(look, f"{name} has recovered", RECOVERY_S)
