"""A minority stores private files in a deleted bucket, whose name another key has taken."""

import base64
import json

import pytest

from dynamo.client.failure import EXIT_USAGE, EXIT_WARNING
from dynamo.kernel.repair import isolated_files
from sim.clients.erasure_coding import CHUNK_BYTES
from sim.clients.http_client import request_bytes
from sim.shell import Cluster
from tests.features.erasure_coding.cluster import content
from tests.support.commanded_cluster import SECRET, CommandedCluster
from tests.support.rebuild_fleet import RebuildScenarioCluster
from tests.support.s3 import ADMIN

FILES = {f"payslip{number}": b"private" for number in range(6)}
LARGE = content(4 * CHUNK_BYTES)
ADMIN_AUTHORIZATION = f"Bearer {ADMIN}"


class KeyedCluster(CommandedCluster):
    """Five nodes that require access keys."""

    def __init__(self):
        self.transcript = ""
        settings = {"partitions": 8, "secret": SECRET, "admin_token": ADMIN}
        Cluster.__init__(self, 5, access="keys", cluster=settings, tls={"required": False})

    def _make_bucket(self):
        self.run(20)
        _, self.owner = self.make_key("owner")
        assert self.call("PUT /v1/buckets/docs", authorization=self.owner).status == 201

    def _send(self, node, method, target, headers, *more):
        """Add the admin token, because the simulated network has no TLS."""
        headers = {**headers, "Authorization": ADMIN_AUTHORIZATION}
        return super()._send(node, method, target, headers, *more)

    def make_key(self, name):
        """Return the id of a new key, and its `Authorization` header."""
        body = json.dumps({"name": name, "create_buckets": True}).encode()
        key = json.loads(self.call("POST /v1/keys", body).body)
        return key["id"], "Basic " + base64.b64encode(
            f"{key['id']}:{key['secret']}".encode()
        ).decode()

    def call(self, line, body=b"", *, at="n1", authorization=ADMIN_AUTHORIZATION):
        headers = [(b"Authorization", authorization.encode())] if authorization else []
        return self.request(request_bytes(*line.encode().split(), headers, body), at)

    def replace_bucket_beside_late_writes(self, creator=ADMIN_AUTHORIZATION, query=""):
        """Return the links to n4 and n5, which stay cut."""
        ips = [host.machine.ip for host in self.world.hosts.values()]
        links = list(self.world.network.links_both_ways(ips[:3], ips[3:]))
        for link in links:
            link.cut = True
        self.run(15)
        assert self.call(f"DELETE /v1/buckets/docs?recursive=true{query}").status < 300
        created = self.call("PUT /v1/buckets/docs", b'{"public":"list"}', authorization=creator)
        assert created.status == 201
        self.run(3)
        for name, body in FILES.items():
            line = f"PUT /v1/buckets/docs/objects/{name}"
            assert self.call(line, body, at="n4", authorization=self.owner).status < 300
        return links

    def reconnect(self, links):
        for link in links:
            self.world.network.open(link)
        self.run(45)

    def count_set_aside(self):
        pages = (self.call("GET /v1/aside", at=host).body for host in self.world.names)
        return [json.loads(page)["count"] for page in pages]

    def list_public(self):
        paths = {key: f"GET /v1/buckets/docs/objects/{key}" for key in FILES}
        return [k for k, path in paths.items() if self.call(path, authorization="").status != 404]


@pytest.mark.parametrize("query", ["", "&purge=true"])
def test_late_writes_become_public_only_after_the_operator_is_told(query):
    cluster = KeyedCluster()
    other_id, other = cluster.make_key("other")
    cluster.reconnect(cluster.replace_bucket_beside_late_writes(other, query))
    assert cluster.list_public() == []

    status = cluster.dynamo("status")
    assert status.exit_code == EXIT_WARNING, status.output
    assert "n4 has set aside 6 files" in status.output
    assert "dynamo aside restore n4" in cluster.dynamo("doctor").output
    refusal = cluster.dynamo("aside restore n4")
    assert (refusal.exit_code, cluster.list_public()) == (EXIT_USAGE, [])
    warning = f"The bucket docs belongs to the access key {other_id}. It is public. Clients"
    assert warning in " ".join(refusal.output.split())
    for host in cluster.world.names:
        assert cluster.dynamo(f"aside restore {host} --yes").exit_code == 0, cluster.transcript
    assert cluster.list_public() == list(FILES)
    assert "set aside" not in cluster.dynamo("status").output

    if not query:  # The replicas that hints have delivered must not turn up at the purge.
        assert (
            cluster.call("DELETE /v1/buckets/docs/objects/payslip0", authorization=other).status
            < 300
        )
        assert cluster.dynamo("bucket purge docs --yes").exit_code == 0, cluster.transcript
        cluster.run(45)
        assert "set aside" not in cluster.dynamo("status").output


def test_a_restart_repeats_the_scan_that_a_hint_has_outdated(monkeypatch):
    monkeypatch.setattr(isolated_files, "KEYS_AT_ONCE", 1)  # Only a long scan is recorded.
    cluster = KeyedCluster()
    for name in FILES:
        line = f"PUT /v1/buckets/docs/objects/old-{name}"
        assert cluster.call(line, b"old", authorization=cluster.owner).status < 300
    links = cluster.replace_bucket_beside_late_writes()
    for host in cluster.world.names[:3]:
        assert cluster.call("POST /v1/background/reaper/pause", at=host).status < 300
    cluster.reconnect(links)
    for host in cluster.world.names[:3]:
        cluster.kill(host)
        cluster.start(host)
        assert cluster.call("POST /v1/background/reaper/resume", at=host).status < 300
    cluster.run(10)
    counts = cluster.count_set_aside()
    assert cluster.dynamo("bucket purge docs --yes").exit_code == 0, cluster.transcript
    cluster.run(10)
    assert cluster.count_set_aside() == counts


class CodedCluster(RebuildScenarioCluster, CommandedCluster):
    transcript = ""


@pytest.mark.long
def test_an_erasure_coded_late_write_outlasts_the_purge_of_its_bucket():
    cluster = CodedCluster(1, 7, rebuild_after=None)
    cluster.create_bucket(1, "b")
    assert cluster.dynamo("bucket set b --code 2+1 --code-after 0s --force").exit_code == 0
    ring = cluster.view(1).ring
    bucket_id = cluster.world.node("n1").records.buckets.get("b").bucket_id
    owners = ring.owners(ring.partition(bucket_id, b"k"), 3)
    other = cluster.members_except(*owners)[0]
    links = cluster.cut_off(owners)
    cluster.run(15)
    assert cluster.dynamo("bucket rm b --purge --yes", other).exit_code == 0, cluster.transcript
    cluster.create_bucket(int(other[1:]), "b")
    cluster.run(3)
    cluster.put(int(owners[0][1:]), "b/k", LARGE)
    records = cluster.world.node(owners[0]).records
    cluster.wait_until(lambda: records.read(bucket_id, b"k").versions[0].coded, "Not encoded")
    cluster.reconnect(links)
    cluster.run(90)
    assert cluster.get(1, "b/k").status == 404
    assert cluster.dynamo(f"aside restore {owners[0]} --yes").exit_code == 0, cluster.transcript
    assert cluster.get(1, "b/k").body == LARGE
