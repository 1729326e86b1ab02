"""Test of a running node whose data directory loses folders, or is moved away."""

import os
from pathlib import Path

import pytest
import pytest_twisted

from tests.kernel.storage.test_missing_directories import remove_empty_folders
from tests.support.processes import Cluster, until

pytestmark = [pytest.mark.live, pytest.mark.long]

LARGE = os.urandom(200_000)
OBJECT = "/v1/buckets/b/objects/"


@pytest_twisted.ensureDeferred
async def test_a_node_reports_a_missing_data_directory_and_works_again_once_it_is_back(
    tmp_path: Path,
) -> None:
    """Without its data directory, it refuses writes and tells clients, the operator and its log.

    If only empty folders are missing, it works as before.
    """
    cluster = Cluster(tmp_path, ["n1"])
    try:
        await cluster.start()
        await cluster.ask("n1", "PUT", "/v1/buckets/b")
        remove_empty_folders(cluster["n1"].data_dir)
        assert (await cluster.ask("n1", "PUT", OBJECT + "1", LARGE)).status == 200
        assert (await cluster.ask("n1", "GET", "/readyz")).status == 200

        cluster["n1"].data_dir.rename(tmp_path / "away")
        for body in (b"small", LARGE):
            assert (await cluster.ask("n1", "PUT", OBJECT + "2", body)).status >= 500
        ready = await cluster.ask("n1", "GET", "/readyz")
        assert (ready.status, ready.json()["problem"]) == (503, "disk_fails")
        told = (await cluster.ask("n1", "GET", "/v1/problems")).json()["problems"][0]
        assert (told["code"], told["severity"], told["about"]) == ("disk_fails", "bad", "n1")
        metrics = (await cluster.ask("n1", "GET", "/metrics")).body.decode()
        assert 'dynamo_problems{code="disk_fails",severity="bad"}' in metrics
        assert 'dynamo_disk_faults_total{part="store"} 0.0' not in metrics

        async def logged() -> bool:
            return "The disk of n1 is failing" in cluster["n1"].log_text()

        await until(logged, "the log says that the disk fails")
        (tmp_path / "away").rename(cluster["n1"].data_dir)
        assert (await cluster.ask("n1", "PUT", OBJECT + "2", LARGE)).status == 200
        cluster["n1"].kill()
        cluster["n1"].start()
        await cluster.ready("n1")
        for key in "12":
            assert (await cluster.ask("n1", "GET", OBJECT + key)).body == LARGE
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()
