"""A compaction on a really full disk loses no file, and takes no space from clients."""

import os
import shutil
import subprocess
from contextlib import closing, suppress
from itertools import count

import pytest
import pytest_twisted

from dynamo.kernel.storage.disk.disk import PREALLOCATED_BYTES, RESERVE_BYTES
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.disk.transaction import frees_space
from tests.live.test_compaction import BUCKET, SMALL, send_all
from tests.live.test_disk_faults import mount  # noqa: F401
from tests.live.test_upgrade_rollback import require
from tests.live.test_upgrade_storage import running
from tests.support.cluster import body_of
from tests.support.compaction import compact, write
from tests.support.processes import ROOT, SMALL_RING, Cluster, NoAnswer, until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux")]

MIB = 1 << 20
HURRY = "/v1/background/compaction/hurry"
KEPT = range(0, 200, 2)


@pytest.fixture
def disk(tmp_path, mount):  # noqa: F811
    """The disk of n1. Another one is mounted at `other`."""
    for name in ("n1", "other"):
        mount("tmpfs", tmp_path / name)
    leave_free(tmp_path / "n1", 500 * MIB)
    return tmp_path / "n1"


def leave_free(disk, free_bytes):
    size = shutil.disk_usage(disk).used + free_bytes
    subprocess.run(["mount", "-o", f"remount,size={size}", disk], check=True)


def fill(disk):
    with suppress(OSError), (disk / "other-program.log").open("ab", buffering=0) as file:
        while True:
            file.write(bytes(MIB))


@pytest.mark.parametrize("route", ["home", "optional", "spare"])
@pytest.mark.parametrize("moment", ["during", "after"])
def test_deletes_work_if_another_program_fills_the_disk(route, moment, disk):
    store = disk / "store"
    with closing(LmdbEngine(store, preallocated_bytes=PREALLOCATED_BYTES)) as engine:
        write(engine, {("bodies", b"%03d" % n): SMALL for n in range(200)})
        write(engine, {("bodies", b"%03d" % n): None for n in range(20, 200)})
        leave_free(disk, (90 if route == "optional" else 30) * MIB)
        if route == "spare":
            (store / "spare").symlink_to(disk.with_name("other"))
            compact(engine, uses_spare=True)
        between_steps = (lambda: fill(disk)) if moment == "during" else lambda: None
        compact(engine, 6 * MIB, is_optional=route == "optional", between_steps=between_steps)
        fill(disk)
        tombstones = frees_space(lambda txn: txn.put("graves", b"all", bytes(15 * MIB)))
        assert engine.commit([tombstones]) == [None]


async def store_and_delete(cluster, numbers, deleted_numbers):
    await require(cluster, "PUT", BUCKET)
    assert set(await send_all(cluster, "PUT", numbers, SMALL)) == {200}
    assert max(await send_all(cluster, "DELETE", deleted_numbers)) < 300


async def check_files(cluster):
    for number in KEPT:
        assert (await require(cluster, "GET", f"{BUCKET}/objects/{number}")).body == SMALL
    listing = (await require(cluster, "GET", f"{BUCKET}/objects")).json()["objects"]
    assert sorted(int(entry["key"]) for entry in listing) == list(KEPT)


async def find_advice(cluster, code):
    async def list_commands():
        problems = (await require(cluster, "GET", "/v1/problems")).json()["problems"]
        return [problem["do"][0]["command"] for problem in problems if problem["code"] == code]

    return (await until(list_commands, f"n1 reports {code}"))[0]


async def await_files(cluster):
    """Wait until n1 serves. On a full disk, it does not report that it is ready."""

    async def is_serving():
        return (await cluster.ask("n1", "GET", f"{BUCKET}/objects/0")).status == 200

    await until(is_serving, "n1 serves")


async def lend_spare(cluster, disk):
    """Fill the disk of a node whose small files are half deleted, and stop it with a spare."""
    await store_and_delete(cluster, range(200), range(1, 200, 2))
    leave_free(disk, 10 * MIB)
    advice = await find_advice(cluster, "compaction_blocked")
    cluster["n1"].kill()
    subprocess.run(
        advice.replace("DIRECTORY", str(disk.with_name("other"))), shell=True, check=True
    )


async def hurry_until(cluster, is_done):
    async def hurry():
        with suppress(NoAnswer):
            await cluster.ask("n1", "POST", HURRY)
        return is_done()

    await until(hurry, "the compaction ends")


async def is_killed_at(step, cluster):
    node = cluster["n1"]
    log_start = len(node.log_text())
    node.fork_options.setup = ["tests.live.compaction_child:kill_after_step", step]
    node.start()
    node.fork_options.setup = ()
    await hurry_until(
        cluster, lambda: not node.running or "Compacted" in node.log_text()[log_start:]
    )
    return not node.running


@pytest_twisted.ensureDeferred
async def test_the_advice_frees_the_space_although_the_node_is_killed_at_any_step(tmp_path, disk):
    cluster = Cluster(tmp_path, ["n1"], SMALL_RING)
    node, data_file, spare = cluster["n1"], disk / "store/data.mdb", tmp_path / "other"
    async with running(cluster, ROOT):
        await lend_spare(cluster, disk)
        old_bytes = data_file.stat().st_size
        shutil.copytree(disk / "store", tmp_path / "store", symlinks=True)

        def is_compacted():
            return not data_file.is_symlink() and data_file.stat().st_size < 0.7 * old_bytes

        async def has_no_unfinished_copy():
            markers = spare.glob("*/unfinished")
            return not any(marker.with_name("data.mdb").exists() for marker in markers)

        for step in count():
            if is_killed := await is_killed_at(step, cluster):
                node.start()
            await await_files(cluster)
            await check_files(cluster)
            await hurry_until(cluster, is_compacted)
            await check_files(cluster)
            await until(has_no_unfinished_copy, "the unfinished copy is deleted")
            if not is_killed:
                break
            node.kill()
            for folder in (disk / "store", *spare.iterdir()):
                shutil.rmtree(folder)
            leave_free(disk, 100 * MIB)
            shutil.copytree(tmp_path / "store", disk / "store", symlinks=True)
            leave_free(disk, 10 * MIB)
        assert step > 15
        subprocess.run(await find_advice(cluster, "compaction_leftover"), shell=True, check=True)
        assert os.listdir(spare) == []


@pytest_twisted.ensureDeferred
async def test_a_missing_spare_is_named_and_accepting_its_loss_deletes_nothing(tmp_path, disk):
    cluster = Cluster(tmp_path, ["n1"], SMALL_RING)
    node, data_file = cluster["n1"], disk / "store/data.mdb"
    async with running(cluster, ROOT):
        await lend_spare(cluster, disk)
        with closing(LmdbEngine(disk / "store")) as engine:
            compact(engine, uses_spare=True)
        spare_file = data_file.readlink()
        spare_file.parent.rename(unmounted := tmp_path / "other/unmounted")
        (disk / "store/data.mdb.compacting").mkdir()
        node.start()
        assert await node.ended() != 0
        for advice in (f"links to {spare_file}", "Mount its disk", f"touch {disk}/accept_loss"):
            assert advice in node.log_text()

        leave_free(disk, 200 * MIB)
        (disk / "accept_loss").touch()
        node.start()
        await cluster.ready("n1")
        unmounted.rename(spare_file.parent)
        archive = disk / "store/damaged-1"
        assert {"data.mdb.compacting", "spare-copies"} < set(os.listdir(archive))
        assert not (disk / "store/spare-copies").exists(), "the node would advise deleting it"

        node.kill()
        (archive / "data.mdb").replace(data_file)
        node.start()
        await await_files(cluster)
        await check_files(cluster)


@pytest.mark.parametrize("processes", [1, 2])
@pytest_twisted.ensureDeferred
async def test_a_compaction_gives_its_space_to_an_upload(processes, tmp_path, disk):
    cluster = Cluster(tmp_path, ["n1"], {**SMALL_RING, "node": {"processes": processes}})
    async with running(cluster, ROOT):
        # Each copy takes 36 MiB and frees 15 MiB, which is less than the upload leaves.
        await store_and_delete(cluster, range(850 * processes), range(250 * processes))
        leave_free(disk, RESERVE_BYTES + 60 * MIB)

        async def is_copying():
            return list(disk.glob("**/data.mdb.compacting/data.mdb"))

        video = body_of(36 * MIB)
        await until(is_copying, "a compaction begins", pause=0.005)
        await require(cluster, "PUT", f"{BUCKET}/objects/video", video)
