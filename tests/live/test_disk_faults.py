"""Real nodes on damaged files, and on disks that are full or have a bad sector.

Tests that need a file system of their own are skipped where it cannot be mounted.
"""

import os
import resource
import shutil
import signal
import subprocess
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from itertools import count
from pathlib import Path
from random import Random

import pytest
import pytest_twisted

from dynamo.kernel.storage.disk.lmdb_pages import PAGE_BYTES
from tests.support.damage import overwrite, page_with
from tests.support.prerequisites import require
from tests.support.processes import TWISTD, Cluster, NoAnswer, gather, until

pytestmark = [pytest.mark.live, pytest.mark.needs("linux")]

OBJECT = "/v1/buckets/b/objects/"
FILES = {f"{n}": Random(n).randbytes([100, 20_000, 200_000][n % 3]) for n in range(24)}
Mount = Callable[[str, Path], None]


@pytest.fixture
def mount(tmp_path: Path) -> Iterator[Mount]:
    """A function that mounts a small file system of some kind. Its image is the file `image`."""
    mounted: list[Path] = []

    def make(kind: str, folder: Path) -> None:
        folder.mkdir(parents=True)
        image = tmp_path / "image"
        commands: list[list[str | Path]] = [["mount", "-t", kind, "-o", "size=120M", kind, folder]]
        if kind != "tmpfs":
            require(f"mkfs.{kind}")
            commands = [
                ["truncate", "-s", "300M", image],
                [f"mkfs.{kind}", "-q", image],
                ["mount", "-o", "loop", image, folder],
            ]
        try:
            for command in commands:
                subprocess.run(command, check=True, capture_output=True)
        except OSError, subprocess.CalledProcessError:
            pytest.skip(f"{kind} cannot be mounted here")
        mounted.append(folder)

    yield make
    for folder in mounted:
        subprocess.run(["umount", "-l", folder], check=True)
    (tmp_path / "image").unlink(missing_ok=True)


@asynccontextmanager
async def filled(folder: Path, *names: str) -> AsyncIterator[Cluster]:
    """Run a cluster in which each node has all `FILES`. No log may have a traceback in the end."""
    cluster = Cluster(folder, names)
    try:
        await cluster.start()
        await cluster.steady()
        await cluster.ask("n1", "PUT", "/v1/buckets/b")
        puts = [cluster.ask("n1", "PUT", f"{OBJECT}{k}?w={len(names)}", FILES[k]) for k in FILES]
        assert {answer.status for answer in await gather(puts)} == {200}
        yield cluster
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()


async def restart(cluster: Cluster, name: str) -> None:
    cluster[name].kill()
    cluster[name].start()
    await cluster.ready(name)


async def logs(cluster: Cluster, name: str, text: str) -> None:
    async def look() -> bool:
        return text in cluster[name].log_text()

    await until(look, f"{name} logs {text!r}")


async def has_all_alone(cluster: Cluster, name: str) -> None:
    """Wait until a node has recovered, and read all files from it while the others are dead."""
    await logs(cluster, name, "has finished its recovery")
    for other in set(cluster.nodes) - {name}:
        cluster[other].kill()
    for key, body in FILES.items():
        assert (await cluster.own_copy(name, OBJECT + key)).body == body


async def problems(cluster: Cluster, name: str) -> dict[str, str]:
    told = (await cluster.ask(name, "GET", "/v1/problems")).json()["problems"]
    return {problem["code"]: problem["severity"] for problem in told}


@pytest_twisted.ensureDeferred
async def test_member_recovers_in_process_from_a_truncated_store(
    tmp_path: Path,
) -> None:
    async with filled(tmp_path, "n1", "n2", "n3") as cluster:
        data = cluster["n3"].data_dir / "store" / "data.mdb"
        os.truncate(data, data.stat().st_size // 3)
        for key in FILES:
            with suppress(NoAnswer):
                await cluster.ask("n3", "GET", OBJECT + key)
        await logs(cluster, "n3", "The damaged file is kept in")
        await has_all_alone(cluster, "n3")
        assert cluster["n3"].running
        assert (await problems(cluster, "n3"))["store_rebuilt"] == "note"


@pytest.mark.long
@pytest_twisted.ensureDeferred
async def test_a_founder_without_seeds_finds_its_cluster_after_its_store_was_emptied(
    tmp_path: Path,
) -> None:
    async with filled(tmp_path, "n1", "n2") as cluster:
        cluster["n1"].send(signal.SIGTERM)
        await cluster["n1"].ended()
        cluster["n1"].configure([])
        os.truncate(cluster["n1"].data_dir / "store" / "data.mdb", 0)
        await restart(cluster, "n1")
        await has_all_alone(cluster, "n1")


@pytest.mark.long
@pytest_twisted.ensureDeferred
async def test_a_single_node_names_the_file_on_a_bad_sector_and_serves_the_rest(
    tmp_path: Path, mount: Mount
) -> None:
    """btrfs refuses to read a block whose checksum is wrong, as a disk does with a bad sector."""
    mount("btrfs", tmp_path / "n1")
    async with filled(tmp_path, "n1") as cluster:
        data, image = cluster["n1"].data_dir / "store" / "data.mdb", tmp_path / "image"
        cluster["n1"].kill()
        os.truncate(data, data.stat().st_size + (8 << 20))  # The start must not read every page.
        os.sync()
        for at in page_with(image, FILES["22"][10_000:10_020]):
            overwrite(image, at, bytes(PAGE_BYTES))
        with data.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        await restart(cluster, "n1")
        with suppress(NoAnswer):
            await cluster.ask("n1", "GET", OBJECT + "22")
        await logs(cluster, "n1", "It has lost the only copy of 1 file.")
        assert "SIGBUS" in cluster["n1"].log_text()
        await cluster.ready("n1")
        assert (data.with_name("damaged-1") / "lost-files.txt").read_text() == "lost\tb/22\n"
        for key, body in FILES.items():
            answer = await cluster.ask("n1", "GET", OBJECT + key)
            assert answer.status == 503 if key == "22" else answer.body == body


def fill_up(folder: Path) -> None:
    for number, size in enumerate([1 << 20, 1 << 16, 4096, 4096]):
        with suppress(OSError), (folder / f"dump{number}").open("wb", buffering=0) as file:
            while file.write(bytes(size)):
                pass
        os.sync()


@pytest.mark.parametrize(
    "kind", ["tmpfs", *(pytest.param(kind, marks=pytest.mark.long) for kind in ("ext4", "btrfs"))]
)
@pytest_twisted.ensureDeferred
async def test_on_a_disk_that_another_program_fills_a_node_starts_reads_and_deletes(
    tmp_path: Path, mount: Mount, kind: str
) -> None:
    mount(kind, tmp_path / "n1")
    async with filled(tmp_path, "n1") as cluster:
        fill_up(tmp_path / "n1")
        assert (await cluster.ask("n1", "GET", OBJECT + "1")).body == FILES["1"]
        cluster["n1"].kill()
        cluster["n1"].start()

        async def reads() -> bool:
            return (await cluster.ask("n1", "GET", OBJECT + "2")).body == FILES["2"]

        await until(reads, "n1 reads")
        assert (await cluster.ask("n1", "PUT", OBJECT + "new", b"x")).status == 507
        # Together they need more pages than are free inside the store's file.
        for number in range(150):
            made = await cluster.ask("n1", "PUT", f"/v1/buckets/{number:03}{'b' * 60}")
            assert made.status in (200, 201), made
        for key in FILES:
            assert (await cluster.ask("n1", "DELETE", OBJECT + key)).status in (200, 204)


@pytest.mark.long
@pytest_twisted.ensureDeferred
async def test_a_member_fetches_its_chunks_again_if_their_directory_is_gone(tmp_path: Path) -> None:
    async with filled(tmp_path, "n1", "n2") as cluster:
        chunks = cluster["n2"].data_dir / "chunks"
        before = sorted(chunks.glob("??/*"))
        cluster["n2"].kill()
        shutil.rmtree(chunks)
        await restart(cluster, "n2")

        async def is_back() -> bool:
            return sorted(chunks.glob("??/*")) == before

        await until(is_back, "the chunks are back")


@pytest.mark.long
@pytest_twisted.ensureDeferred
async def test_an_older_store_beside_newer_chunks_costs_no_file(tmp_path: Path) -> None:
    async with filled(tmp_path, "n1") as cluster:
        store, late = cluster["n1"].data_dir / "store", bytes(range(256)) * 1000
        cluster["n1"].kill()
        shutil.copytree(store, tmp_path / "older")
        await restart(cluster, "n1")
        assert (await cluster.ask("n1", "PUT", OBJECT + "late", late)).status == 200
        cluster["n1"].kill()
        store.rename(tmp_path / "newer")
        (tmp_path / "older").rename(store)
        await restart(cluster, "n1")
        await logs(cluster, "n1", "No record references 1 chunks")
        cluster["n1"].kill()
        shutil.rmtree(store)
        (tmp_path / "newer").rename(store)
        await restart(cluster, "n1")
        assert (await cluster.ask("n1", "GET", OBJECT + "late")).body == late


@pytest.mark.long
@pytest_twisted.ensureDeferred
async def test_node_runs_with_limited_virtual_address_space(tmp_path: Path) -> None:
    async with filled(tmp_path, "n1") as cluster:
        cluster["n1"].command = ["sh", "-c", 'ulimit -v 2000000; exec "$@"', "sh", *TWISTD]
        await restart(cluster, "n1")
        assert (await cluster.ask("n1", "PUT", OBJECT + "new", FILES["2"])).status == 200
        assert (await cluster.ask("n1", "GET", OBJECT + "1")).body == FILES["1"]


@pytest.mark.long
@pytest.mark.parametrize("size", [50_000, 1 << 20], ids=["database", "chunk"])
@pytest_twisted.ensureDeferred
async def test_a_limit_on_the_size_of_files_is_named(size: int, tmp_path: Path) -> None:
    async with filled(tmp_path, "n1") as cluster:
        limit = 1_000_000
        resource.prlimit(cluster["n1"].pid, resource.RLIMIT_FSIZE, (limit, limit))
        numbers = count()

        async def is_named() -> bool:
            number = next(numbers)
            await cluster.ask("n1", "PUT", f"{OBJECT}new{number}", Random(number).randbytes(size))
            problems = (await cluster.ask("n1", "GET", "/v1/problems")).json()["problems"]
            assert "disk_fails" not in {problem["code"] for problem in problems}
            return any("file size limit" in problem["means"] for problem in problems)

        await until(is_named, "the limit is reported")
        assert (await cluster.ask("n1", "GET", OBJECT + "1")).body == FILES["1"]
