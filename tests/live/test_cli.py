"""Tests of the command `dynamo` with real nodes."""

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from tests.support.balancers import cluster_behind
from tests.support.processes import Cluster

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest_twisted.async_yield_fixture  # type: ignore[untyped-decorator]
async def cluster(balancer: str, tmp_path: Path) -> AsyncIterator[Cluster]:
    running = cluster_behind(balancer, tmp_path)
    try:
        await running.start()
        yield running
    finally:
        await running.close()


async def dynamo(
    cluster: Cluster, *args: str, node: str = "n1", data: bytes = b"", status: int = 0
) -> subprocess.CompletedProcess[bytes]:
    """Run the command, and check its exit status."""
    folder = cluster[node].conf.parent
    env = {**os.environ, **cluster.client_variables(node), "XDG_STATE_HOME": str(folder)}
    command = [sys.executable, "-m", "dynamo.cli", *args]
    run: Any = partial(subprocess.run, command, input=data, capture_output=True, env=env)
    done: subprocess.CompletedProcess[bytes] = await deferToThread(run, cwd=folder, timeout=120)
    assert done.returncode == status, done
    return done


@pytest_twisted.ensureDeferred  # type: ignore[untyped-decorator]
async def test_files_survive_a_killed_node(cluster: Cluster, balancer: str, tmp_path: Path) -> None:
    source = tmp_path / "source"
    (source / "sub").mkdir(parents=True)
    (source / "large").write_bytes(os.urandom(3_000_000))
    (source / "sub" / "späß ☃").write_bytes(b"small")
    await dynamo(cluster, "bucket", "make", "photos")
    await dynamo(cluster, "cp", "-r", "./source", "photos/new")
    await dynamo(cluster, "cp", "-", "photos/new/input", data=b"piped" * 2_000_000)
    await dynamo(cluster, "cp", "-r", "photos/new", "photos/copy")
    cluster["n1"].kill()
    told = await dynamo(cluster, "cp", "-r", "photos/copy", "./back")
    assert b"is not responding. Using" in told.stderr or balancer != "direct"
    (source / "input").write_bytes(b"piped" * 2_000_000)
    assert subprocess.run(["diff", "-r", source, tmp_path / "back"], check=False).returncode == 0
    for other in ("n2", "n3"):
        await cluster.sees(other, "n1", "dead")
    assert b"  down" in (await dynamo(cluster, "where", "photos/new/large")).stdout
    await dynamo(cluster, "rm", "-r", "photos/new", "--yes")
    await dynamo(cluster, "ls", "photos/new", status=3)


@pytest_twisted.ensureDeferred  # type: ignore[untyped-decorator]
async def test_wait_ends_when_a_restarted_node_has_everything(cluster: Cluster) -> None:
    await dynamo(cluster, "wait")
    await dynamo(cluster, "bucket", "make", "photos")
    cluster["n3"].kill()
    for other in ("n1", "n2"):
        await cluster.sees(other, "n3", "dead")
    told = await dynamo(cluster, "status", "--json", status=10)
    liveness = {member["name"]: member["liveness"] for member in json.loads(told.stdout)["members"]}
    assert liveness == {"n1": "alive", "n2": "alive", "n3": "dead"}
    await dynamo(cluster, "cp", "-", "photos/cat", data=b"meow")
    await dynamo(cluster, "wait", "--timeout", "0", status=1)
    cluster["n3"].start()
    await dynamo(cluster, "wait", "--timeout", "60")
    replicas = await cluster.replicas("n1", "photos", "cat")
    assert all(len(replica["versions"]) == 1 for replica in replicas.values())
    await dynamo(cluster, "status")


@pytest_twisted.ensureDeferred  # type: ignore[untyped-decorator]
async def test_a_node_tells_systemd_when_it_serves_clients(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as found:
        found.bind(f"\0{tmp_path}")
        found.settimeout(60)
        monkeypatch.setenv("NOTIFY_SOCKET", f"@{tmp_path}")
        cluster = Cluster(tmp_path, ["n1"])
        try:
            cluster["n1"].start()
            said = await deferToThread(found.recv, 9999)
            assert said.startswith(b"READY=1\n")
            while not said.endswith(b"STATUS=Serving clients."):
                said = await deferToThread(found.recv, 9999)
            assert (await cluster.ask("n1", "GET", "/readyz")).status == 200
            cluster["n1"].send(signal.SIGTERM)
            assert (await deferToThread(found.recv, 9999)).startswith(b"STOPPING=1\n")
        finally:
            await cluster.close()
