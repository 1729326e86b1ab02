"""What `dynamo doctor` says about a rollback is true of the last release."""

import json
import signal
from functools import partial
from itertools import product

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from tests.live.test_upgrade_storage import backup as run_backup
from tests.live.test_upgrade_storage import running
from tests.support.processes import ROOT, Cluster, gather, until
from tests.support.releases import LAST
from tests.support.scripted_node import run_command

pytestmark = [pytest.mark.live, pytest.mark.long]

BUCKET = "/v1/buckets/photos"
TOKEN = "k3Jd9sQ0vXb7Lm2Pz8Rt5Yw1Nc4Hf6Ga"
POLICY = {
    "Version": "2012-10-17",
    "Statement": [
        {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::photos/*"},
        {"Effect": "Deny", "Action": "s3:*", "Resource": "arn:aws:s3:::photos/private"},
    ],
}


async def require(cluster, method, path, body=None, headers=None):
    answer = await cluster.ask("n1", method, path, body, headers or {})
    assert answer.status < 300, answer
    return answer


async def switch(node, code):
    if node.running:
        node.send(signal.SIGTERM)
        await node.ended()
    node.code = code
    node.start()


async def upgrade_at_once(cluster):
    """Stop all nodes, and start them with this release."""
    for node in cluster.nodes.values():
        node.send(signal.SIGTERM)
        node.code = ROOT
    await gather(node.ended() for node in cluster.nodes.values())
    await cluster.start()


async def command(cluster, *arguments):
    result = await deferToThread(run_command, *arguments, url=cluster["n1"].url)
    return " ".join(result.stdout.split())


async def read_complete_report(cluster):
    report = (await require(cluster, "GET", "/v1/rollback")).json()
    return None if report["unchecked"] else report


@pytest_twisted.ensureDeferred
async def test_the_named_release_runs_a_cluster_that_this_one_has_created(tmp_path):
    path = f"{BUCKET}/objects/key"
    settings = {"cluster": {"partitions": 8}, "access": "open"}
    async with running(Cluster(tmp_path, ["n1"], settings), ROOT) as cluster:
        await require(cluster, "PUT", BUCKET, b'{"conflicts": "latest", "quorum": "strict"}')
        await require(cluster, "PUT", path, b"content", {"If-None-Match": "*"})
        report = await command(cluster, "doctor", "--rollback")
        assert f"can run this cluster is {LAST.name}." in report
        for code in (LAST.code, ROOT):
            await switch(cluster["n1"], code)
            await cluster.ready("n1")
            assert (await require(cluster, "GET", path)).body == b"content"


@pytest_twisted.ensureDeferred
async def test_policies_a_retained_bucket_and_a_backup_survive_an_upgrade(tmp_path):
    old = LAST.code
    settings = {"access": "keys", "cluster": {"partitions": 8, "admin_token": TOKEN}}

    async def backup(code, cluster, subcommand):
        await run_backup(
            code, subcommand, tmp_path / "backup", cluster["n1"].url, DYNAMO_ADMIN_TOKEN=TOKEN
        )

    async def make_key(cluster, **fields):
        key = (await require(cluster, "POST", "/v1/keys", json.dumps(fields).encode())).json()
        return key["id"], {"Authorization": f"Bearer {key['id']}.{key['secret']}"}

    async def check_policy(cluster):
        for name, (key, status) in product(cluster.nodes, [("public", 200), ("private", 403)]):
            answer = await cluster.ask(name, "GET", f"{BUCKET}/objects/{key}", None, reader)
            assert answer.status == status, answer

    async with running(Cluster(tmp_path, ["n1", "n2"], settings, token=TOKEN), old) as cluster:
        _, owner = await make_key(cluster, name="owner", create_buckets=True)
        reader_id, reader = await make_key(cluster, name="reader")
        await require(cluster, "PUT", f"/v1/keys/{reader_id}/policy", json.dumps(POLICY).encode())
        for name in ("photos", "logs"):
            await require(cluster, "PUT", f"/v1/buckets/{name}", None, owner)
        for path in ("photos/objects/public", "photos/objects/private", "logs/objects/key"):
            await require(cluster, "PUT", f"/v1/buckets/{path}", b"content", owner)
        await require(cluster, "DELETE", "/v1/buckets/logs?recursive=true", None, owner)
        await backup(old, cluster, "make")

        for name in cluster.nodes:
            await switch(cluster[name], ROOT)
            await cluster.together()
            await check_policy(cluster)
            report = await until(partial(read_complete_report, cluster), f"{name} is checked")
            assert report["oldest_release"] == LAST.name
        await require(cluster, "POST", "/v1/deleted-buckets/logs/undelete")

        await switch(cluster["n1"], old)
        await cluster.together()
        await check_policy(cluster)
        assert (
            await require(cluster, "GET", "/v1/buckets/logs/objects/key", None, owner)
        ).body == b"content"

    (tmp_path / "new").mkdir()
    async with running(Cluster(tmp_path / "new", ["n1"], settings, token=TOKEN), ROOT) as new:
        await backup(ROOT, new, "restore")
        await check_policy(new)
