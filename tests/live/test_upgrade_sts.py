"""Temporary credentials and issuers during and after an upgrade."""

import json
import time
from types import SimpleNamespace
from xml.etree import ElementTree

import pytest
import pytest_twisted

from tests.live.test_upgrade_rollback import require, switch
from tests.live.test_upgrade_storage import backup, running
from tests.support.issuer import key_set, make_token
from tests.support.processes import ROOT, Cluster, free_ports
from tests.support.releases import LAST

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux")]

ADMIN = "the-admin-token-of-the-tests"
KEY = b'{"id": "app", "secret": "a-long-secret", "create_buckets": true}'
PARENT = {"Authorization": "Bearer app.a-long-secret"}


def read_session(response):
    assert response.status == 200, response
    fields = ElementTree.fromstring(response.body).find(".//{*}Credentials")
    return {"Authorization": "Bearer " + ".".join(field.text for field in fields[:3])}


@pytest_twisted.ensureDeferred
async def test_an_issuer_its_sessions_and_its_backup_survive_an_upgrade(tmp_path):
    old = LAST.code
    s3 = f"127.0.0.1:{free_ports(1)[0]}"
    settings = {"access": "keys", "cluster": {"admin_token": ADMIN, "partitions": 8}}
    own = {"n1": {"listen": {"s3": s3}}}
    issuer = {
        "url": "https://localhost/idp",
        "audiences": ["store"],
        "keys": json.dumps(key_set(1)),
    }
    rule = {"issuer": "idp", "claims": {"sub": "ann"}, "key_id": "app"}
    path = "/v1/buckets/box/objects/file"
    clock = SimpleNamespace(wall_ms=lambda: int(1000 * time.time()))
    sessions = []

    def log_in(cluster, subject):
        token = make_token(clock, iss=issuer["url"], sub=subject)
        url = f"http://{s3}/?Action=AssumeRoleWithWebIdentity&WebIdentityToken={token}"
        return cluster.client.ask("POST", url, b"", {})

    async def check_logins(cluster):
        assert (await log_in(cluster, "eve")).status == 403
        sessions.append(read_session(await log_in(cluster, "ann")))
        for name in cluster.nodes:
            for session in sessions:
                assert (await cluster.ask(name, "GET", path, None, session)).body == b"content"

    async with running(Cluster(tmp_path, ["n1", "n2"], settings, own, token=ADMIN), old) as cluster:
        await require(cluster, "POST", "/v1/keys", KEY)
        await require(cluster, "PUT", "/v1/buckets/box", b"", PARENT)
        await require(cluster, "PUT", path, b"content", PARENT)
        await require(cluster, "PUT", "/v1/issuers/idp", json.dumps(issuer).encode())
        await require(cluster, "POST", "/v1/trust-rules", json.dumps(rule).encode())
        await check_logins(cluster)
        await backup(old, "make", tmp_path / "backup", cluster["n1"].url, DYNAMO_ADMIN_TOKEN=ADMIN)
        for name, code in (("n1", ROOT), ("n2", ROOT), ("n1", old)):
            await switch(cluster[name], code)
            await cluster.together()
            await check_logins(cluster)

    sessions.clear()
    (tmp_path / "new").mkdir()
    async with running(Cluster(tmp_path / "new", ["n1"], settings, own, token=ADMIN), ROOT) as new:
        await backup(ROOT, "restore", tmp_path / "backup", new["n1"].url, DYNAMO_ADMIN_TOKEN=ADMIN)
        await check_logins(new)
