"""Errors mean the same to this release as to the last."""

import json
from contextlib import closing

import pytest
import pytest_twisted

from dynamo.client.failure import Failure
from dynamo.client.node_client import REAL_TIME, NodeClient
from dynamo.client.node_list import NodeList
from tests.support.processes import ROOT, Cluster
from tests.support.releases import LAST, run_python
from tests.support.scripted_node import Reply, scripted_node

pytestmark = [pytest.mark.live, pytest.mark.long]

COMPARED_TEXTS = """
from dynamo.kernel.membership.layout.progress import DISK_BLOCKER
from dynamo.kernel.rebalance.partition_pull import DISK_FULL_MESSAGE
from dynamo.kernel.ring.layout.host_disks import SANDBOX_FAULT
print(repr((DISK_BLOCKER, DISK_FULL_MESSAGE, SANDBOX_FAULT)))
"""


def test_the_texts_that_peers_compare_are_unchanged():
    assert run_python(ROOT, "-c", COMPARED_TEXTS) == run_python(LAST.code, "-c", COMPARED_TEXTS)


@pytest_twisted.ensureDeferred
async def test_an_error_has_the_same_subject_on_an_old_node(tmp_path):
    cluster = Cluster(tmp_path, ["new", "old", "n3"], {"cluster": {"partitions": 16}})
    cluster["old"].code = LAST.code

    def check(subject, *request, **options):
        for node in ("new", "old"):
            nodes = NodeList(cluster.url_for(node), None)
            client = NodeClient(nodes, REAL_TIME, keep_errors=True)
            with closing(client), pytest.raises(Failure) as raised:
                client.request(*request, **options)
            assert raised.value.subject == subject, raised.value
            assert json.loads(raised.value.document)["subject"] == subject

    try:
        await cluster.start()
        await cluster.steady()
        assert (await cluster.ask("new", "PUT", "/v1/buckets/box", b"")).status == 201
        check("color", "PUT", "/v1/buckets/box/objects/a?color=red")
        check("color", "POST", "/v1/links", json_body=b'{"color": "red"}')
        check("n9", "GET", "/v1/ring/plan?remove=n9")
        large = {"X-Dynamo-Meta-A": "a" * 30_000}
        check("metadata", "PUT", "/v1/buckets/box/objects/a", headers=large)
        check("force", "PUT", "/v1/buckets/box/code", json_body=b'{"code": "2+1"}')
        with scripted_node() as target:
            target.prepare("GET /copy", *[Reply(403, b"")] * 2)
            remote = {"url": target.url, "only_for": "box/copy"}
            check("key_id", "PUT", "/v1/remotes/far", json_body=json.dumps(remote).encode())
    finally:
        await cluster.close()
