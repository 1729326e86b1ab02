"""A real node whose disk cannot be read, and an operator who follows the advice."""

import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
import pytest_twisted

from tests.live.test_disks import disk, has_disks
from tests.live.test_hosts import running
from tests.support.cluster import body_of
from tests.support.processes import SMALL_RING, TWISTD, Cluster, until

pytestmark = [pytest.mark.live, pytest.mark.long]

BODY, FILE = body_of(200_000), "/v1/buckets/big/objects/film"


@pytest_twisted.ensureDeferred
async def test_a_removal_waits_for_an_unreadable_file_and_a_salvage_repairs_it(tmp_path: Path):
    cluster = Cluster(tmp_path, ["n1"], SMALL_RING)
    a, b, copy = (tmp_path / n for n in ("a", "b", "copy"))
    node = cluster["n1"]
    node.command = TWISTD
    a.mkdir(), b.mkdir()

    async def read_status() -> dict:
        return (await cluster.ask("n1", "GET", "/v1/cluster")).json()

    async def replace(old: Path, new: Path) -> None:
        status, said = await disk(cluster, "replace", "n1", old, new, "--force", "--yes")
        assert status == 0, said
        (member,) = (await read_status())["members"]
        staying = [each["folder"] for each in member["disks"] if each["state"] != "leaving"]
        assert staying == [str(new)], "the change is visible as soon as the command ends"

    async def is_named() -> bool:
        return "'big/film' cannot be copied" in json.dumps((await read_status())["change"])

    async with running(cluster):
        await cluster.ask("n1", "PUT", "/v1/buckets/big")
        await cluster.ask("n1", "PUT", FILE, BODY)
        await replace(node.data_dir, a)
        await has_disks(cluster, "well")
        shutil.copytree(a, copy, ignore=shutil.ignore_patterns("tmp", "label", "*.new"))

        (chunk,) = a.glob("chunks/??/*")
        chunk.unlink()
        chunk.symlink_to(chunk)  # Not even root can read this.
        await replace(a, b)
        await until(is_named, "the change names the file", 90)

        chunk.unlink()
        await has_disks(cluster, "well")
        assert os.listdir(a) == []
        assert (await cluster.ask("n1", "GET", FILE)).status >= 500, "listed, but unreadable"

        assert f"dynamo disk salvage n1 {copy}" in (await disk(cluster, "add", "n1", copy))[1]
        status, said = await disk(cluster, "salvage", "n1", copy)
        assert (status, "Salvaged 1 chunk" in said) == (0, True), said
        assert (await cluster.ask("n1", "GET", FILE)).body == BODY


@pytest.mark.needs("linux")
@pytest_twisted.ensureDeferred
async def test_a_copied_disk_works_and_a_salvage_names_the_files_lost_with_it(tmp_path: Path):
    cluster = Cluster(tmp_path, ["n1"], SMALL_RING)
    a, old, new = (tmp_path / name for name in ("a", "old", "new"))
    node = cluster["n1"]
    node.command = TWISTD
    a.mkdir()
    files = {f"film{number}": BODY[number:] for number in range(24)}

    async def unmount(to: Path) -> None:
        node.send(signal.SIGTERM)
        await node.ended()
        a.rename(to), a.mkdir()
        node.start()
        await cluster.ready("n1", 90)

    async def find_unreadable() -> set[str]:
        read = {k: await cluster.ask("n1", "GET", f"/v1/buckets/big/objects/{k}") for k in files}
        return {key for key in files if read[key].body != files[key]}

    async with running(cluster):
        await cluster.ask("n1", "PUT", "/v1/buckets/big")
        assert (await disk(cluster, "add", "n1", a, "--force", "--yes"))[0] == 0
        await has_disks(cluster, "well", "well")
        for key, body in files.items():
            await cluster.ask("n1", "PUT", f"/v1/buckets/big/objects/{key}", body)

        await unmount(old)
        subprocess.run(["cp", "-a", f"{old}/.", new], check=True)
        new.rename(a)
        await has_disks(cluster, "well", "well")
        assert await find_unreadable() == set()

        await unmount(new)
        status, said = await disk(cluster, "remove", "n1", a, "--accept-loss", "--force", "--yes")
        assert status == 0, said
        await has_disks(cluster, "well")
        status, said = await disk(cluster, "salvage", "n1", new)
        named = {key for key in files if f"Not salvaged: big/{key}\n" in said}
        assert (status, named) == (1, await find_unreadable()), said
