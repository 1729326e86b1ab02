"""The last release gives an observer's key only its other permissions."""

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from tests.live.test_upgrade_rollback import TOKEN, require, switch
from tests.live.test_upgrade_storage import running
from tests.support.processes import ROOT, Cluster
from tests.support.releases import LAST
from tests.support.scripted_node import run_command

pytestmark = [pytest.mark.live, pytest.mark.long]

SECRET = "a-long-secret"


@pytest_twisted.ensureDeferred
async def test_an_observer_keeps_only_its_grants_after_a_rollback(tmp_path):
    settings = {"access": "keys", "cluster": {"partitions": 8, "admin_token": TOKEN}}

    async def dynamo(line, key=""):
        env = {"DYNAMO_KEY": f"{key}.{SECRET}"} if key else {"DYNAMO_ADMIN_TOKEN": TOKEN}
        result = await deferToThread(run_command, *line.split(), url=cluster["n1"].url, env=env)
        return result.exit_code, " ".join(result.output.split())

    async def list_allowed(key):
        headers = {"Authorization": f"Bearer {key}.{SECRET}"}
        paths = ("cluster", "audit", "keys", "buckets/own/objects", "buckets/other/objects")
        return [
            path
            for path in paths
            if (await cluster.ask("n1", "GET", f"/v1/{path}", None, headers)).status == 200
        ]

    async def restart(code):
        await switch(cluster["n1"], code)
        await cluster.ready("n1")

    async with running(Cluster(tmp_path, ["n1"], settings, token=TOKEN), ROOT) as cluster:
        for name in ("own", "other"):
            await require(cluster, "PUT", f"/v1/buckets/{name}")
        for key in ("kept", "changed"):
            await dynamo(f"key make {key} --id {key} --secret {SECRET} --observe --read own")
        assert "REPLICAS" in (await dynamo("status", "kept"))[1]
        _, report = await dynamo("doctor --rollback", "kept")
        assert f"can run this cluster is {LAST.name}." in report
        assert "keep only their other permissions: changed and kept." in report

        await restart(LAST.code)
        assert await list_allowed("kept") == ["buckets/own/objects"]
        declaration = tmp_path / "keys.yaml"
        declaration.write_text("keys: {kept: {observe: false}}")
        for line, key, reason in (
            ("status", "kept", "needs the admin token"),
            (f"apply {declaration}", "", "too old for `observe`"),
            (f"apply --check {declaration}", "", "too old for --check"),
            ("key make new --observe", "", "runs an older release"),
        ):
            status, output = await dynamo(line, key)
            assert (status != 0, reason in output) == (True, True), output
        await require(cluster, "PUT", "/v1/keys/changed/expiry", b'{"expires": "1d"}')

        await restart(ROOT)
        assert await list_allowed("kept") == ["cluster", "audit", "buckets/own/objects"]
        assert await list_allowed("changed") == ["buckets/own/objects"]
        await dynamo("key allow changed --observe")
        assert await list_allowed("changed") == await list_allowed("kept")
