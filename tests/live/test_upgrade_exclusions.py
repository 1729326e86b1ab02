"""After a rollback, the last release restores, continues and prunes a backup with an exclusion."""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest
import pytest_twisted

from tests.live.test_upgrade_rollback import require, switch
from tests.live.test_upgrade_storage import backup, running
from tests.support.processes import ROOT, Cluster
from tests.support.releases import LAST

pytestmark = [pytest.mark.live, pytest.mark.long]

BUCKETS = ("docs", "cache")


@pytest_twisted.ensureDeferred
async def test_the_last_release_loses_nothing_of_a_backup_with_an_exclusion(tmp_path: Path) -> None:
    async def run_backup(code, subcommand, *options):
        await backup(code, subcommand, tmp_path / "backup", cluster["n1"].url, *options)

    async def read_file(bucket):
        return (await cluster.ask("n1", "GET", f"/v1/buckets/{bucket}/objects/key")).body

    settings = {"cluster": {"partitions": 8}}
    async with running(Cluster(tmp_path, ["n1"], settings), ROOT) as cluster:
        for bucket in BUCKETS:
            await require(cluster, "PUT", f"/v1/buckets/{bucket}")
            await require(cluster, "PUT", f"/v1/buckets/{bucket}/objects/key", bucket.encode())
        await run_backup(ROOT, "make")
        before_exclusion = datetime.now(UTC).isoformat(timespec="milliseconds")
        await run_backup(ROOT, "make", "--exclude", "cache")

        await switch(cluster["n1"], LAST.code)
        await cluster.together()
        assert json.loads((await require(cluster, "GET", "/v1/cluster")).body)["last_backup"]
        for bucket in BUCKETS:
            await require(cluster, "DELETE", f"/v1/buckets/{bucket}?purge=true")
        await run_backup(LAST.code, "restore")
        assert await read_file("docs") == b"docs"
        assert (await cluster.ask("n1", "GET", "/v1/buckets/cache")).status == 404

        await run_backup(LAST.code, "make")
        await run_backup(LAST.code, "prune", "--yes")
        await run_backup(LAST.code, "restore", "cache", "--as-of", before_exclusion)
        assert await read_file("cache") == b"cache"
