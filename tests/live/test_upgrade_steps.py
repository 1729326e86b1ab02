"""`dynamo doctor` names the steps of the checklist that apply to a cluster of the last release."""

from functools import partial

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from tests.support.processes import Cluster
from tests.support.releases import LAST
from tests.support.scripted_node import run_command

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest_twisted.ensureDeferred
async def test_doctor_names_only_the_nodes_and_buckets_that_need_a_step(tmp_path):
    own = {"told": {"access": "open"}}
    cluster = Cluster(tmp_path, ["untold", "told"], {"cluster": {"partitions": 16}}, own)
    for node in cluster.nodes.values():
        node.code = LAST.code

    async def run(*words):
        result = await deferToThread(partial(run_command, *words, url=cluster.url_for("told")))
        assert result.exit_code == 0, result.output
        return " ".join(result.output.split())

    try:
        await cluster.start()
        await cluster.steady()
        await run("bucket", "make", "carts")
        await run("bucket", "make", "photos", "--s3")
        await run("bucket", "make", "gone")
        await run("bucket", "rm", "gone", "--yes")
        doctor = partial(run_command, "doctor", url=cluster.url_for("told"))
        report = " ".join((await deferToThread(doctor)).output.split())
        steps = report.partition("Before the upgrade to")[2]
        assert "The configuration of untold may lack `access`" in steps
        assert "Dynamo-Manage: true" in steps
        assert "Files in carts can have siblings" in steps
        assert [
            word for word in ("secret", "mirror", "backup", "not checked") if word in steps
        ] == []
    finally:
        await cluster.close()
