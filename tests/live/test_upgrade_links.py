"""A node that cannot enforce the limits of a link refuses it."""

from __future__ import annotations

import json

import pytest
import pytest_twisted

from dynamo.kernel.wire.protocol import RELEASE_0_10
from tests.support.processes import Cluster
from tests.support.releases import each_release
from tests.support.scripted_node import run_command

pytestmark = [pytest.mark.live, pytest.mark.needs("linux")]

ADMIN = "the-admin-token-of-the-tests"
NEW_KEY = b'{"id": "app", "secret": "a-long-secret", "create_buckets": true}'
KEY = "app.a-long-secret"
APP = {"Authorization": f"Bearer {KEY}"}


@each_release(since=RELEASE_0_10, before=RELEASE_0_10 + 1)
@pytest_twisted.ensureDeferred
async def test_an_old_node_neither_creates_nor_serves_a_link_with_a_limit(
    tmp_path, release, monkeypatch
):
    settings = {"access": "keys", "cluster": {"admin_token": ADMIN, "partitions": 16}}
    cluster = Cluster(tmp_path, ["new", "old"], settings, token=ADMIN)
    cluster["old"].code = release.code

    def request_link(node, **fields):
        body = json.dumps({"bucket": "box", "key": "a", "method": "PUT", **fields}).encode()
        return cluster.ask(node, "POST", "/v1/links", body, APP)

    async def upload_to_old_node(**limit):
        link = await request_link("new", public_url=cluster.url_for("old"), **limit)
        return await cluster.client.ask("PUT", link.json()["url"], b"large")

    try:
        await cluster.start()
        await cluster.steady()
        assert (await cluster.ask("new", "POST", "/v1/keys", NEW_KEY)).status == 201
        assert (await cluster.ask("new", "PUT", "/v1/buckets/box", b"", APP)).status == 201
        for limit in ({"max_bytes": 1}, {"content_type": "image/png"}):
            assert (await request_link("old", **limit)).code == "bad_body"
            assert (await upload_to_old_node(**limit)).code == "bad_parameter"
        stored = await cluster.ask("old", "GET", "/v1/buckets/box/objects/a", None, APP)
        assert stored.status == 404
        assert (await upload_to_old_node()).status == 200
        monkeypatch.setenv("DYNAMO_KEY", KEY)
        result = run_command("link", "box/a", "--upload", "--max=1kB", url=cluster.url_for("old"))
        assert "Upgrade it first" in result.stderr
    finally:
        await cluster.close()
