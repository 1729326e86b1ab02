"""Upgrades of a cluster with several disks, erasure-coded and compressed files, and a backup."""

import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from tests.support.processes import ROOT, Cluster, until
from tests.support.releases import LAST, run_python

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux")]

CODED, REPLICATED = "/v1/buckets/coded", "/v1/buckets/replicated"
SETTINGS = {"cluster": {"partitions": 16}, "node": {"compress": True}}
COMPRESSED_MAGIC = b"\x50\x2a\x4d\x18"


@asynccontextmanager
async def running(cluster: Cluster, code: Path) -> AsyncIterator[Cluster]:
    for node in cluster.nodes.values():
        node.code = code
    try:
        await cluster.start()
        await cluster.steady()
        yield cluster
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()


async def wait_for_disks(cluster: Cluster) -> None:
    async def are_healthy() -> bool:
        views = [(await cluster.members(name))["n1"] for name in cluster.nodes]
        return all([d["state"] for d in n1.get("disks", ())] == ["well"] * 2 for n1 in views)

    await until(are_healthy, "both disks of n1 are healthy")
    await cluster.steady()


async def store(cluster: Cluster, files: dict[str, bytes], label: str) -> None:
    """Add files to the cluster and to `files`, and wait for erasure coding."""
    rng = Random(label)
    added = {
        f"{CODED}/objects/{label}-random": rng.randbytes(2_500_000),
        f"{CODED}/objects/{label}-text": rng.randbytes(1_500_000).hex().encode(),
        f"{REPLICATED}/objects/{label}-small": label.encode(),
        **{
            f"{REPLICATED}/objects/{label}-{n}": rng.randbytes(70_000).hex().encode()
            for n in range(24)
        },
    }
    for path, body in added.items():
        answer = await cluster.ask("n2", "PUT", path, body)
        assert answer.status == 200, answer
    files |= added
    size = sum(len(body) for path, body in files.items() if path.startswith(CODED))

    async def is_coded() -> bool:
        status = (await cluster.ask("n2", "GET", f"{CODED}/code")).json()
        return (status.get("coded_bytes"), status.get("waiting_bytes")) == (size, 0)

    await until(is_coded, "the files are erasure-coded", pause=0.5)
    await cluster.no_hints()


async def check(cluster: Cluster, node: str, files: dict[str, bytes]) -> None:
    for path, body in files.items():
        whole = await cluster.ask(node, "GET", path)
        assert (path, whole.status, whole.body == body) == (path, 200, True)
        end = await cluster.ask(node, "GET", path, headers={"Range": "bytes=-1000"})
        assert end.body == body[-1000:], path


async def restart(cluster: Cluster, name: str, code: Path) -> None:
    node = cluster[name]
    node.send(signal.SIGTERM)
    await node.ended()
    node.code = code
    node.start()
    await cluster.together()
    await wait_for_disks(cluster)


async def backup(
    code: Path, subcommand: str, folder: Path, url: str, *options: str, **variables: str
) -> None:
    await deferToThread(
        run_python,
        code,
        *("-m", "dynamo.cli", "backup", subcommand, str(folder), *options),
        DYNAMO_NODE=url,
        DYNAMO_BACKUP_PASSPHRASE="seven words nobody else has ever said",
        XDG_CONFIG_HOME=str(folder.parent),
        XDG_STATE_HOME=str(folder.parent),
        **variables,
    )


@pytest_twisted.ensureDeferred
async def test_disks_coded_and_compressed_files_and_a_backup_survive_an_upgrade(
    tmp_path: Path,
) -> None:
    old, saved, files = LAST.code, tmp_path / "backup", dict[str, bytes]()
    disks = [tmp_path / "a", tmp_path / "b"]
    for disk in disks:
        disk.mkdir()
    own = {"n1": {"node": {"disks": [str(disk) for disk in disks]}}}
    cluster = Cluster(tmp_path, settings=SETTINGS, own=own)
    async with running(cluster, old):
        await wait_for_disks(cluster)
        for bucket in (CODED, REPLICATED):
            assert (await cluster.ask("n2", "PUT", bucket)).status == 201
        scheme = b'{"code": "2+1", "after_s": 0, "force": true}'
        assert (await cluster.ask("n2", "PUT", f"{CODED}/code", scheme)).status == 200
        await store(cluster, files, "old")
        await backup(old, "make", saved, cluster["n2"].url)
        backed_up = dict(files)

        await restart(cluster, "n1", ROOT)
        await store(cluster, files, "mixed")
        for name in ("n2", "n3"):
            await check(cluster, name, files)
            await restart(cluster, name, ROOT)
        # Now every read needs the disks of n1.
        cluster["n3"].kill()
        await check(cluster, "n1", files)
        # The earlier release still opens a directory that this one has used.
        await restart(cluster, "n3", old)
        cluster["n2"].kill()
        await check(cluster, "n3", files)

        async with running(Cluster(tmp_path, ["new"], seeds=[]), ROOT) as new:
            for subcommand in ("check", "restore"):
                await backup(ROOT, subcommand, saved, new["new"].url)
            await check(new, "new", backed_up)

    chunks = [path for disk in disks for path in disk.glob("**/chunks/??/*")]
    assert any(path.read_bytes().startswith(COMPRESSED_MAGIC) for path in chunks)
