"""What `dynamo doctor` says about a rollback is true of the real releases."""

from __future__ import annotations

import json
import signal
from functools import partial
from itertools import product

import pytest
import pytest_twisted
import yaml
from twisted.internet.threads import deferToThread

from dynamo.features.rollback.rules import SETTINGS
from dynamo.kernel.wire.protocol import IDENTITY_POLICIES, RELEASE_0_6
from dynamo.text.releases import release_sort_key
from tests.live.test_upgrade_storage import backup as run_backup
from tests.live.test_upgrade_storage import running
from tests.support.processes import ROOT, Cluster, until
from tests.support.releases import RELEASES, each_release, old_nodes, run_python
from tests.support.scripted_node import run_command

pytestmark = [pytest.mark.live, pytest.mark.long]

BUCKET = "/v1/buckets/photos"
TOKEN = "k3Jd9sQ0vXb7Lm2Pz8Rt5Yw1Nc4Hf6Ga"
LIST_SETTINGS = """
from msgspec.structs import fields
from dynamo.config import Config
for section in fields(Config):
    for name in getattr(section.type, "__struct_fields__", ()):
        if section.name != "proxies":
            print(f"{section.name}.{name}")
"""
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


async def command(cluster, *arguments):
    result = await deferToThread(run_command, *arguments, url=cluster["n1"].url)
    return " ".join(result.stdout.split())


async def read_report(cluster, unchecked):
    """Return the rollback report if exactly these members are unchecked, otherwise None."""
    report = (await require(cluster, "GET", "/v1/rollback")).json()
    return report if list(report["unchecked"]) == unchecked else None


def test_each_setting_is_attributed_to_the_release_that_added_it():
    current = run_python(ROOT, "-c", LIST_SETTINGS).split()
    for release in RELEASES[1:]:
        known = run_python(release.code, "-c", LIST_SETTINGS).split()
        later = {
            name
            for added_in, names in SETTINGS.items()
            for name in names
            if release_sort_key(added_in) > release_sort_key(release.name)
        }
        assert {each for each in current if not later & {each, each.split(".")[0]}} == set(known)


@old_nodes
@pytest_twisted.ensureDeferred
async def test_the_named_release_runs_and_its_predecessor_does_not(tmp_path):
    code = {release.name: release.code for release in RELEASES}
    cluster = Cluster(tmp_path, ["n1"], {"cluster": {"partitions": 8}})
    node = cluster["n1"]
    configuration = node.conf.read_text()

    async def check(oldest, predecessor):
        assert f"can run this cluster is {oldest}." in await command(
            cluster, "doctor", "--rollback"
        )
        await switch(node, code[predecessor])
        assert await node.ended() != 0
        for each in dict.fromkeys([code.get(oldest, ROOT), ROOT]):
            await switch(node, each)
            await cluster.ready("n1")
            assert (await require(cluster, "GET", f"{BUCKET}/objects/key")).body == b"content"

    async with running(cluster, ROOT):
        await require(cluster, "PUT", BUCKET, b'{"conflicts": "latest", "quorum": "strict"}')
        await require(cluster, "PUT", f"{BUCKET}/objects/key", b"content")
        await check("0.1.0", "first")
        await require(cluster, "PUT", f"{BUCKET}/objects/once", b"", {"If-None-Match": "*"})
        await check("0.2.0", "0.1.0")

        await require(cluster, "PUT", "/v1/buckets/logs")
        await require(cluster, "PUT", "/v1/buckets/logs/objects/key", b"")
        await require(cluster, "DELETE", "/v1/buckets/logs")
        await require(cluster, "POST", "/v1/deleted-buckets/logs/undelete")
        assert (await command(cluster, "bucket", "ls")).count("(undeleted)") == 1
        await check("0.5.0", "0.4.0")
        await command(cluster, "bucket", "rm", "--purge", "--yes", "logs")

        await require(cluster, "GET", f"{BUCKET}/changes")
        await require(cluster, "PUT", f"{BUCKET}/objects/changed", b"")
        await check("0.3.0", "0.2.0")
        for section, oldest, predecessor in (
            ({"tls": {"required": True}}, "0.4.0", "0.3.0"),
            ({"http": {}}, "0.6.0", "0.5.0"),
        ):
            node.conf.write_text(json.dumps(yaml.safe_load(configuration) | section))
            await check(oldest, predecessor)
        node.conf.unlink()
        assert "is unknown. note n1 cannot read its configuration" in await command(
            cluster, "doctor", "--rollback"
        )


@each_release(since=IDENTITY_POLICIES)
@pytest_twisted.ensureDeferred
async def test_policies_a_retained_bucket_and_a_backup_survive_an_upgrade(tmp_path, release):
    old = release.code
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
        await require(cluster, "DELETE", "/v1/buckets/logs", None, owner)
        await backup(old, cluster, "make")

        unable_to_report = ["n2"] if release.protocol < RELEASE_0_6 else []
        for name, unchecked in (("n1", unable_to_report), ("n2", [])):
            await switch(cluster[name], ROOT)
            await cluster.together()
            await check_policy(cluster)
            report = await until(partial(read_report, cluster, unchecked), f"{name} is checked")
            assert report["oldest_release"] == (None if unchecked else "0.5.0")
            codes = {each["code"] for each in report["obstacles"] if each["needs"] == "0.5.0"}
            assert codes == {"identity_policies", "retained_buckets"}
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
