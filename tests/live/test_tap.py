"""Tests of `twistd dynamo` as an operator uses it."""

import os
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from dynamo.node import raise_open_files
from tests.support.processes import Cluster

pytestmark = [pytest.mark.live, pytest.mark.long]

ROOT = Path(__file__).parents[2]
TWISTD = [sys.executable, "-c", "from twisted.scripts.twistd import run; run()"]
LISTEN = "listen: {api: 127.0.0.1:8001, cluster: 127.0.0.1:7001}\n"


def twistd(*arguments: str, cwd: Path) -> subprocess.CompletedProcess[str]:
    """Run twistd to its end."""
    return subprocess.run(
        [*TWISTD, *arguments],
        cwd=cwd,
        env={**os.environ, "PYTHONPATH": str(ROOT), "COLUMNS": "80"},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


@pytest.mark.parametrize("options", [["-n"], []], ids=["foreground", "daemon"])
def test_an_invalid_file_gives_one_line_of_error_and_status_1(
    tmp_path: Path, options: list[str]
) -> None:
    """Nothing else is printed, and no pid or log file is written. This also holds for a daemon."""
    (tmp_path / "bad.yaml").write_text(LISTEN + "cluster: {partitions: 1000}\n")
    done = twistd(*options, "dynamo", "--conf", "bad.yaml", cwd=tmp_path)
    assert done.stderr == (
        "bad.yaml, line 2: cluster.partitions: 1000 is not a power of two; use e.g. 512 or 1024\n"
    )
    assert (done.returncode, done.stdout) == (1, "")
    assert [path.name for path in tmp_path.iterdir()] == ["bad.yaml"]


def test_a_missing_file_gives_one_line_of_error_and_status_1(tmp_path: Path) -> None:
    """The option is missing, or the file that it names."""
    done = twistd("-n", "dynamo", cwd=tmp_path)
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr == (
        "twistd dynamo: --conf is missing; give the node's YAML file, "
        "e.g. twistd -n dynamo --conf node.yaml. `dynamo init` writes one\n"
    )
    done = twistd("-n", "dynamo", "--conf", "none.yaml", cwd=tmp_path)
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr == (
        "none.yaml: cannot be read (No such file or directory); "
        "give the path of a node's YAML file\n"
    )


def test_an_option_of_twistd_behind_the_plugin_gives_one_line_of_error(tmp_path: Path) -> None:
    done = twistd("dynamo", "--conf", "node.yaml", "-n", cwd=tmp_path)
    assert (done.returncode, done.stdout) == (1, "")
    assert "options of twistd come before the word dynamo" in done.stderr


@pytest_twisted.ensureDeferred
async def test_node_serves_new_clients_without_linux_specific_features(
    tmp_path: Path,
) -> None:
    """macOS has Twisted use `select`, which ends at descriptor 1023. The BSDs lack ENODATA."""
    raise_open_files()
    cluster = Cluster(tmp_path, ["n1"], seeds=[])
    node = cluster["n1"]
    node.command = [
        *TWISTD[:2],
        f"import errno; del errno.ENODATA; {TWISTD[2]}",
        "--reactor=select",
    ]

    def connect_often() -> None:
        with ExitStack() as kept:
            for _ in range(1100):
                client = kept.enter_context(socket.create_connection(("127.0.0.1", node.api), 30))
                client.sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
                assert client.recv(999).startswith(b"HTTP/1.1 200")

    try:
        await cluster.start()
        await deferToThread(connect_often)
        assert "accepts only 512 client connections" in node.log.read_text()
    finally:
        await cluster.close()


def test_help_explains_the_program_and_shows_a_command_to_copy(tmp_path: Path) -> None:
    done = twistd("dynamo", "--help", cwd=tmp_path)
    assert done.returncode == 0
    assert "--conf" in done.stdout
    assert "leaderless" in done.stdout
    assert "twistd -n dynamo --conf node.yaml" in " ".join(done.stdout.split())


def test_twistd_lists_the_plugin(tmp_path: Path) -> None:
    """This works in any folder, and prints no errors."""
    done = twistd("--help", cwd=tmp_path)
    assert "One node of a leaderless, S3-compatible object store" in done.stdout
    assert done.stderr == ""
