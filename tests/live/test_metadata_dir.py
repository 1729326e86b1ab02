"""Real nodes with their databases on an SSD, which fills up or is lost."""

import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import pytest_twisted

from dynamo.features.disks.folders import probe_folder
from dynamo.kernel.redundancy.rules.failure_domains import FailureDomains
from dynamo.kernel.storage.disk.files import bytes_free
from dynamo.kernel.storage.disk.label import read_label
from dynamo.kernel.storage.salvage.inspection import inspect_data_file
from tests.kernel.storage.test_metadata_dir import Member
from tests.live.test_hosts import running
from tests.support.processes import Cluster, until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux")]

MIB = 1 << 20


@pytest.fixture
def mount() -> Iterator[Callable[[Path, int], Path]]:
    folders = []

    def mount(folder: Path, size: int) -> Path:
        folder.mkdir(parents=True)
        command = ["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", folder]
        if subprocess.run(command, check=False, capture_output=True).returncode:
            pytest.skip("this user cannot mount")
        folders.append(folder)
        return folder

    yield mount
    for folder in reversed(folders):
        subprocess.run(["umount", "-l", folder], check=True)


def fill(folder: Path, free_bytes: int) -> None:
    with (folder / f"filler-{free_bytes}").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, bytes_free(str(folder)) - free_bytes)


async def wait_for_problem(cluster: Cluster, code: str) -> str:
    async def look() -> str:
        problems = (await cluster.ask("n1", "GET", "/v1/problems")).json()["problems"]
        return next((problem["says"] for problem in problems if problem["code"] == code), "")

    return await until(look, code, 60)


async def store(cluster: Cluster, files: dict[str, bytes]) -> None:
    for key, body in files.items():
        assert (await cluster.ask("n1", "PUT", f"/v1/buckets/b/objects/{key}", body)).status == 200


@pytest_twisted.ensureDeferred
async def test_a_full_ssd_is_named_and_allows_deletes(tmp_path: Path, mount) -> None:
    ssd, hdd = mount(tmp_path / "ssd", 200 * MIB), mount(tmp_path / "hdd", 20_000 * MIB)
    settings = {"node": {"data_dir": str(hdd), "metadata_dir": str(ssd)}}
    async with running(Cluster(tmp_path, ["n1"], settings)) as cluster:
        await store(cluster, {"small": b"small", "large": os.urandom(MIB)})
        (node,) = (await cluster.ask("n1", "GET", "/v1/cluster")).json()["members"]
        assert (node["disk"]["size"], node["disk"]["metadata_size"]) == (20_000 * MIB, 200 * MIB)
        fill(ssd, 80 * MIB)
        assert f"metadata disk of n1, at {ssd}," in await wait_for_problem(
            cluster, "metadata_fills"
        )
        assert b"dynamo_metadata_free_bytes" in (await cluster.ask("n1", "GET", "/metrics")).body
        fill(ssd, 0)
        assert "metadata disk" in await wait_for_problem(cluster, "disk_full")
        for body in (b"small", os.urandom(MIB)):
            refusal = await cluster.ask("n1", "PUT", "/v1/buckets/b/objects/new", body)
            assert (refusal.status, b"metadata disk is full" in refusal.body) == (507, True)
        for key in ("small", "large"):
            assert (await cluster.ask("n1", "DELETE", f"/v1/buckets/b/objects/{key}")).status < 300
            assert (await cluster.ask("n1", "GET", f"/v1/buckets/b/objects/{key}")).status == 404


@pytest_twisted.ensureDeferred
async def test_a_disk_at_chunks_is_measured_and_weighted(tmp_path: Path, mount) -> None:
    data_dir = mount(tmp_path / "n1", 110 * MIB)
    hdd = mount(data_dir / "chunks", 400 * MIB)
    async with running(Cluster(tmp_path, ["n1"])) as cluster:
        assert probe_folder(str(data_dir)).size == 400 * MIB
        fill(hdd, 100 * MIB)
        assert "The disk of n1 has only 3" in await wait_for_problem(cluster, "disk_fills")


def test_nodes_that_share_only_their_ssd_fail_together(tmp_path: Path, mount) -> None:
    ssd = mount(tmp_path / "ssd", 200 * MIB)
    devices = {}
    for name in ("n1", "n2"):
        with Member(mount(tmp_path / name, 200 * MIB), ssd, name).running() as disk:
            devices[name] = disk.health.devices
    assert FailureDomains.from_devices(devices).shared == (("n1", "n2"),)


@pytest_twisted.ensureDeferred
async def test_a_start_notes_parity_and_a_crash_hides_no_older_ssd(tmp_path: Path) -> None:
    (ssd := tmp_path / "ssd").mkdir()
    async with running(Cluster(tmp_path, ["n1"], {"node": {"metadata_dir": str(ssd)}})) as cluster:
        node = cluster["n1"]

        async def has_noted() -> bool:
            tasks = (await cluster.ask("n1", "GET", "/v1/background")).json()["tasks"]
            return any(task["name"] == "parity_notes" and task["done"] >= 256 for task in tasks)

        await until(has_noted, "the first pass has ended", 60)
        node.send(signal.SIGSTOP)
        snapshot = shutil.copytree(ssd, tmp_path / "snapshot")
        node.send(signal.SIGCONT)
        await store(cluster, {"new": os.urandom(MIB)})
        old_commit = inspect_data_file(str(next(snapshot.glob("*/data.mdb")))).commit

        async def is_labelled() -> bool:
            return bool(label := read_label(node.data_dir)) and label.commit > old_commit

        await until(is_labelled, "the label follows the commit", 30)
        node.send(signal.SIGKILL)
        await node.ended()
        shutil.copytree(snapshot, ssd, dirs_exist_ok=True)
        node.start()
        assert (await node.ended(), "is older than" in node.log_text()) == (1, True)


def list_chunks(folder: Path) -> dict[str, int]:
    return {path.name: path.stat().st_ino for path in folder.glob("**/chunks/??/*")}


@pytest_twisted.ensureDeferred
async def test_a_node_with_a_new_ssd_keeps_the_chunks_of_all_its_processes(tmp_path: Path) -> None:
    own = {name: {"node": {"metadata_dir": str(tmp_path / f"{name}-ssd")}} for name in ("n1", "n2")}
    own["n1"]["node"]["processes"] = 2
    for settings in own.values():
        Path(settings["node"]["metadata_dir"]).mkdir()
    files = {str(n): os.urandom(200_000 if n % 2 else 200) for n in range(30)}
    async with running(Cluster(tmp_path, list(own), own=own)) as cluster:
        node, ssd = cluster["n1"], tmp_path / "n1-ssd"
        await store(cluster, files)

        async def is_recorded() -> bool:
            return len(list(node.data_dir.rglob("replicated"))) == 2

        await until(is_recorded, "both processes know of their replicas", 60)
        node.send(signal.SIGTERM)
        await node.ended()
        chunks = list_chunks(node.data_dir)
        assert (len(chunks), len(list(tmp_path.glob("n1-ssd/*/data.mdb")))) == (15, 2)
        shutil.rmtree(ssd)
        node.start()
        assert await node.ended() == 1
        assert f"{node.data_dir}/process-2/accept_loss" in node.log_text()
        ssd.mkdir()
        node.start()

        async def has_recovered() -> bool:
            member = (await cluster.members("n2"))["n1"]
            is_logged = "has finished its recovery" in node.log_text()
            return is_logged and (member["refill"], member["objects"]) == (None, len(files))

        await until(has_recovered, "both processes have recovered", 90)
        await cluster.ready("n1")
        for key, body in files.items():
            assert (await cluster.ask("n1", "GET", f"/v1/buckets/b/objects/{key}")).body == body
        assert list_chunks(node.data_dir) == chunks
