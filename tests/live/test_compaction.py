"""Real nodes return the space of deleted small files, and keep their identity."""

import shutil
import subprocess
from itertools import count

import pytest
import pytest_twisted

from tests.live.test_disk_faults import mount  # noqa: F401
from tests.live.test_upgrade_rollback import require, switch
from tests.live.test_upgrade_storage import running
from tests.support.cluster import body_of
from tests.support.processes import ROOT, SMALL_RING, Cluster, gather, until
from tests.support.releases import LAST

pytestmark = [pytest.mark.live, pytest.mark.long]

BUCKET = "/v1/buckets/thumbs"
SMALL = body_of(60_000)


async def send_all(cluster, method, numbers, body=None):
    """Send a request for each file, eight at a time. Return the statuses."""
    statuses = []
    for start in range(0, len(numbers), 8):
        paths = [f"{BUCKET}/objects/{number}" for number in numbers[start : start + 8]]
        answers = await gather(cluster.ask("n1", method, path, body) for path in paths)
        statuses += [answer.status for answer in answers]
    return statuses


async def await_compaction(node):
    async def has_compacted():
        return "Compacted the database" in node.log_text()

    await until(has_compacted, f"{node.name} compacts", 120)


@pytest.mark.needs("linux")
@pytest_twisted.ensureDeferred
async def test_large_files_get_the_space_of_the_small_files_that_filled_a_disk(tmp_path, mount):  # noqa: F811
    mount("tmpfs", tmp_path / "n1")
    subprocess.run(["mount", "-o", "remount,size=150M", tmp_path / "n1"], check=True)
    cluster = Cluster(tmp_path, ["n1"], SMALL_RING)
    async with running(cluster, ROOT):
        await require(cluster, "PUT", BUCKET)
        statuses = await send_all(cluster, "PUT", range(1500), SMALL)
        assert statuses[-1] == 507
        stored = [number for number, status in enumerate(statuses) if status == 200]
        assert max(await send_all(cluster, "DELETE", stored)) < 300
        await await_compaction(cluster["n1"])

        async def store_next():
            body = body_of(len(SMALL) * len(stored) // 10 + (number := next(numbers)))[number:]
            answer = await cluster.ask("n1", "PUT", f"{BUCKET}/objects/large{number}", body)
            return answer.status == 200

        numbers = count()
        for _ in range(8):
            await until(store_next, "a tenth of the freed space is used", 30)


@pytest_twisted.ensureDeferred
async def test_the_last_release_tells_a_compacted_store_from_a_restored_one(tmp_path):
    cluster = Cluster(tmp_path, ["n1", "n2"], SMALL_RING)
    node = cluster["n1"]
    data_file, snapshot = node.data_dir / "store/data.mdb", tmp_path / "snapshot"

    async def restart(code):
        await switch(node, code)
        await cluster.ready("n1")
        await cluster.steady()
        assert (await require(cluster, "GET", f"{BUCKET}/objects/0?r=2")).body == SMALL

    async def is_restore_noticed():
        return "was reset to an earlier state: it" in node.log_text()

    async with running(cluster, LAST.code):
        await require(cluster, "PUT", BUCKET)
        assert set(await send_all(cluster, "PUT", range(160), SMALL)) == {200}
        assert max(await send_all(cluster, "DELETE", range(1, 160))) < 300
        await restart(ROOT)
        await require(cluster, "POST", "/v1/background/compaction/hurry")
        await await_compaction(node)
        assert data_file.stat().st_size < 2 << 20
        await restart(ROOT)
        await restart(LAST.code)
        assert not await is_restore_noticed()
        assert "copied or moved" not in node.log_text()

        node.kill()
        await node.ended()
        shutil.copyfile(data_file, snapshot)
        await restart(ROOT)
        assert set(await send_all(cluster, "PUT", range(1, 20), SMALL)) == {200}
        node.kill()
        await node.ended()
        shutil.copyfile(snapshot, data_file)
        await restart(ROOT)
        await until(is_restore_noticed, "n1 learns that it was restored")
