"""The links and idempotency keys that clients got from an earlier release stay valid."""

import json
from urllib.parse import urlsplit

import pytest
import pytest_twisted

from tests.live.test_upgrade_rollback import TOKEN, require, upgrade_at_once
from tests.live.test_upgrade_storage import running
from tests.support.processes import Cluster
from tests.support.releases import each_release

pytestmark = [pytest.mark.live, pytest.mark.long]

BUCKET = "/v1/buckets/box"
FILE = f"{BUCKET}/objects/a"


@each_release(since="0.1.0")
@pytest_twisted.ensureDeferred
async def test_a_link_still_allows_only_its_own_request(tmp_path, release):
    settings = {"access": "keys", "cluster": {"admin_token": TOKEN, "partitions": 8}}
    async with running(Cluster(tmp_path, ["n1"], settings, token=TOKEN), release.code) as cluster:
        fields = b'{"name": "app", "create_buckets": true}'
        key = (await require(cluster, "POST", "/v1/keys", fields)).json()
        owner = {"Authorization": f"Bearer {key['id']}.{key['secret']}"}
        await require(cluster, "PUT", BUCKET, None, owner)
        links = {}
        for method in ("PUT", "GET"):
            fields = json.dumps({"bucket": "box", "key": "a", "method": method}).encode()
            link = (await require(cluster, "POST", "/v1/links", fields, owner)).json()
            links[method] = cluster.url_for(
                "n1", "{0.path}?{0.query}".format(urlsplit(link["url"]))
            )

        await upgrade_at_once(cluster)
        assert (await cluster.client.ask("PUT", links["PUT"], b"content")).status == 200
        assert (await cluster.client.ask("PUT", links["GET"], b"other")).status == 403
        assert (await cluster.client.ask("GET", links["GET"])).body == b"content"


@each_release(since="0.3.0")
@pytest_twisted.ensureDeferred
async def test_a_retry_is_detected_also_after_its_file_was_replaced(tmp_path, release):
    key = {"Idempotency-Key": "once"}
    settings = {"cluster": {"partitions": 8}}
    async with running(Cluster(tmp_path, ["n1"], settings), release.code) as cluster:
        await require(cluster, "PUT", BUCKET)
        stored = (await require(cluster, "PUT", FILE, b"old", key)).json()

        await upgrade_at_once(cluster)
        assert (await require(cluster, "PUT", FILE, b"old", key)).json()["id"] == stored["id"]
        await require(cluster, "PUT", FILE, b"new")
        assert (await cluster.ask("n1", "PUT", FILE, b"old", key)).code == "replaced"
        assert (await require(cluster, "GET", FILE)).body == b"new"
