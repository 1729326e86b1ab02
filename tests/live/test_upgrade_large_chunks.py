"""Tests that files with large chunks stay readable through an upgrade and a rollback."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
import pytest_twisted

from dynamo.kernel.coordinator.bodies.uploads import (
    CHUNK_BYTES,
    LARGE_BODY_BYTES,
    LARGE_CHUNK_BYTES,
)
from dynamo.kernel.wire.protocol import LARGE_CHUNKS, RELEASE_0_9
from tests.support.processes import ROOT, START_S, Cluster, until
from tests.support.releases import Release, each_release

pytestmark = [pytest.mark.live, pytest.mark.long]

BUCKET = "/v1/buckets/images"
CODE = b'{"code": "2+1", "after_s": 0, "force": true}'


@each_release(since=RELEASE_0_9, before=LARGE_CHUNKS)
@pytest_twisted.ensureDeferred
async def test_large_files_survive_an_upgrade_and_a_rollback(tmp_path: Path, release: Release):
    cluster = Cluster(tmp_path, settings={"cluster": {"partitions": 16}})
    rng = random.Random(1)
    files: dict[str, bytes] = {}

    async def switch(code: Path, *names: str) -> None:
        for name in names:
            cluster[name].kill()
            cluster[name].code = code
            cluster[name].start()
        await cluster.together()

    async def store(key: str) -> int:
        """Store a large file, and return the size of the largest chunk in the cluster."""
        path = f"{BUCKET}/objects/{key}"
        files[path] = rng.randbytes(LARGE_BODY_BYTES + 5)
        assert (await cluster.ask("n1", "PUT", f"{path}?w=3", files[path])).status == 200
        return max(chunk.stat().st_size for chunk in tmp_path.glob("**/chunks/??/*"))

    async def check_files(name: str) -> None:
        for path, body in files.items():
            for start in (70_000, 3_000_000, LARGE_CHUNK_BYTES - 9):
                headers = {"Range": f"bytes={start}-{start + 4095}"}
                answer = await cluster.ask(name, "GET", path, None, headers)
                assert answer.status == 206, answer.body
                assert answer.body == body[start : start + 4096]
            assert (await cluster.ask(name, "GET", path)).body == body

    async def is_upgraded() -> bool:
        return bool((await cluster.ask("n1", "GET", "/v1/limits")).json()["multipart"])

    async def is_coded() -> bool:
        told = (await cluster.ask("n1", "GET", f"{BUCKET}/code")).json()
        size = sum(map(len, files.values()))
        return (told.get("coded_bytes"), told.get("waiting_bytes")) == (size, 0)

    async def knows_all() -> bool:
        return all((await cluster.ask("n1", "GET", f"{BUCKET}/ring")).json()["addresses"])

    try:
        cluster["n3"].code = release.code
        await cluster.start()
        await cluster.ask("n1", "PUT", BUCKET)
        assert await store("during") == CHUNK_BYTES
        await check_files("n3")
        await switch(ROOT, "n3")
        await until(is_upgraded, "all nodes run this release")
        assert await store("after") == LARGE_CHUNK_BYTES
        await switch(release.code, "n3")
        await check_files("n3")
        assert (await cluster.ask("n1", "PUT", f"{BUCKET}/code", CODE)).status == 200
        await until(is_coded, "both releases have built their fragments", 3 * START_S)
        await switch(release.code, "n1", "n2")
        await check_files("n2")
        # The old release awaits no fragment from a member before their handshake.
        await until(knows_all, "n1 has greeted all members")
        cluster["n3"].kill()
        await check_files("n1")
    finally:
        await cluster.close()
