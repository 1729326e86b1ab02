"""Tests that the files of an earlier release are coded after an upgrade."""

import random
from pathlib import Path

import pytest
import pytest_twisted

from tests.support.processes import ROOT, Cluster, until
from tests.support.releases import Release, each_release

pytestmark = [pytest.mark.live, pytest.mark.long]

BUCKET = "/v1/buckets/photos"
CODE = b'{"code": "2+1", "after_s": 0, "force": true}'


@each_release(before="0.4.0")
@pytest_twisted.ensureDeferred
async def test_old_files_are_coded_after_the_upgrade(tmp_path: Path, release: Release) -> None:
    cluster = Cluster(tmp_path, settings={"cluster": {"partitions": 16}})
    rng, code = random.Random(1), release.code
    files = {f"{BUCKET}/objects/{size}": rng.randbytes(size) for size in (2_500_000, 4_000_000)}
    size = sum(map(len, files.values()))

    async def is_coded() -> bool:
        told = (await cluster.ask("n1", "GET", f"{BUCKET}/code")).json()
        return (told.get("coded_bytes"), told.get("waiting_bytes")) == (size, 0)

    async def is_set() -> bool:
        return (await cluster.ask("n1", "PUT", f"{BUCKET}/code", CODE)).status == 200

    try:
        for node in cluster.nodes.values():
            node.code = code
        await cluster.start()
        await cluster.ask("n1", "PUT", BUCKET)
        for path, body in files.items():
            assert (await cluster.ask("n1", "PUT", f"{path}?w=3", body)).status == 200
        for node in cluster.nodes.values():
            node.kill()
            node.code = ROOT
        await cluster.start()
        await until(is_set, "the code is taken")
        await until(is_coded, "the file is coded")
        cluster["n3"].kill()
        for path, body in files.items():
            assert (await cluster.ask("n1", "GET", path)).body == body
            part = await cluster.ask("n2", "GET", path, None, {"Range": "bytes=2000000-2400000"})
            assert part.body == body[2_000_000:2_400_001]
    finally:
        await cluster.close()
