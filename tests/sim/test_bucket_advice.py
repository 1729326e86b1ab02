"""Tests of what the commands say about buckets and files, on a simulated cluster."""

from typing import Any

import attrs
import pytest

from dynamo.api.model import DiskSpace
from sim.clients import requests
from sim.clients.http_client import Response
from tests.support.commanded_cluster import CommandedCluster

pytestmark = pytest.mark.long


def test_commands_name_estimates_and_failing_requests_while_a_node_is_down() -> None:
    cluster = CommandedCluster(4)
    for name in cluster.world.running():
        cluster.world.node(name).kernel.storage.disk.health.space = DiskSpace(10**11, 10**11, name)
    cluster.put("dump", "x" * 9000)
    cluster.run(5)
    assert "Files take 9 kB." in cluster.dynamo("status").stdout
    cluster.lose("n4")
    cluster.run(5)
    status = cluster.dynamo("status").stdout
    assert "Files take ~9 kB." in status
    assert "Buckets: b ~9 kB.\nSizes with ~ are estimates" in status

    assert cluster.dynamo("bucket set b --r 1").stderr == "Bucket b updated.\n"
    result = cluster.dynamo("bucket set b --n 1 --quorum strict")
    assert result.exit_code == 0
    assert "requests fail now in bucket b (reads, writes, listings)" in result.stderr


def test_where_shows_replicas_after_erasure_coding_is_switched_off() -> None:
    cluster = CommandedCluster(4)
    upload = requests.object_request(b"PUT", "b", "film", {}, [], bytes(range(256)) * 5000)
    assert cluster.request(upload).status < 300
    for code, metadata_count in (("2+2 --code-after 0s", 3), ("off", 0)):
        assert cluster.dynamo(f"bucket set b --code {code}").exit_code == 0
        cluster.run(10)
        assert cluster.dynamo("wait").exit_code == 0
        assert cluster.dynamo("where b/film").stdout.count("metadata only") == metadata_count


@pytest.mark.parametrize("failing_call", [0, 1])
def test_status_reports_a_node_that_cannot_list_its_problems(
    failing_call: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = CommandedCluster(2)
    assert cluster.dynamo("wait").exit_code == 0
    request = cluster.exchange

    def exchange(address: Any, data: bytes, timeout_s: float) -> Response:
        response = request(address, data, timeout_s)
        if data.startswith(b"GET /v1/cluster/health"):
            return attrs.evolve(response, status=500)
        if data.startswith(b"GET /v1/problems" + (b" ", b"?")[failing_call]):
            return attrs.evolve(response, status=500)
        return response

    monkeypatch.setattr(cluster, "exchange", exchange)
    status = cluster.dynamo("status")
    assert status.exit_code == 10
    assert f"n{failing_call + 1} failed to list its problems" in status.stdout.splitlines()[0]


def test_a_strict_write_with_one_replica_says_that_it_needs_a_majority() -> None:
    cluster = CommandedCluster(3)
    assert cluster.dynamo("bucket make docs --s3").exit_code == 0
    cluster.lose("n2", "n3")
    response = cluster.request(requests.object_request(b"PUT", "docs", "a", {"w": "1"}, [], b"x"))
    assert response.status == 503
    assert b"The write needs 2 replicas, but only 1 answered" in response.body
    assert b"a strict quorum needs a majority even with w=1" in response.body
