"""Tests that the diagnosis agrees with real requests, and that its advice works."""

import re
from contextlib import suppress

import pytest

from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.redundancy.rules.participants import Participants
from sim.clients import requests
from sim.clients.http_client import request_bytes
from sim.combined.plan import draw
from sim.run import run
from tests.mutants.first_violation import Found, stopping_at_the_first
from tests.support.commanded_cluster import CommandedCluster
from tests.support.random_seeds import find_seed, self_test

pytestmark = pytest.mark.long

KEYS = [f"f{number}" for number in range(20)]
AS_BY_S3 = BucketProperties(conflicts="latest", quorum="strict")


@pytest.mark.parametrize("seed", [1, 4, 5])
def test_the_diagnosis_agrees_with_requests(seed: int) -> None:
    outcome = run(draw(seed, "diagnosis"))
    assert [violation.message for violation in outcome.tally.violations] == []
    assert outcome.faults["diagnose"], "No request has failed."


@self_test
def test_a_run_notices_a_wrong_diagnosis(monkeypatch: pytest.MonkeyPatch) -> None:
    def describe_violation(seed: int) -> str:
        with suppress(Found), stopping_at_the_first() as violations:
            run(draw(seed, "diagnosis"))
        return violations[0][1] if violations else ""

    with monkeypatch.context() as patch:
        patch.setattr(Participants, "spare_for_read", lambda self, quorum: 1)
        seed = find_seed(lambda seed: "but the diagnosis is" in describe_violation(seed))
    assert describe_violation(seed) == ""


def count_readable(cluster: CommandedCluster) -> int:
    gets = (requests.object_request(b"GET", "docs", key, {}, []) for key in KEYS)
    return sum(cluster.request(get).body == b"text" for get in gets)


def test_two_of_six_nodes_down_are_one_message_whose_relief_works() -> None:
    cluster = CommandedCluster(6)
    assert cluster.request(requests.put_bucket("docs", AS_BY_S3)).status == 201
    for key in KEYS:
        assert (
            cluster.request(requests.object_request(b"PUT", "docs", key, {}, [], b"text")).status
            < 300
        )
    assert cluster.dynamo("wait").exit_code == 0
    line = "1 node may stop without failing requests. Data survives the loss of 2 nodes."
    assert line in cluster.dynamo("status").stdout
    cluster.lose("n6")
    status = cluster.dynamo("status").stdout
    assert "n6 is down. All data is still available." in status
    assert "may fail if another node stops. Data survives the loss of 1 more node." in status

    cluster.lose("n5")
    cluster.run(5)
    assert count_readable(cluster) < len(KEYS)
    report = cluster.dynamo("doctor")
    (message,) = re.findall(r"^(?:bad|warn|note) .*", report.stdout.split("Rollback")[0], re.M)
    assert re.fullmatch(
        r"bad +In bucket 'docs', about \d+ % of reads and writes fail, and listings fail\. "
        r"n5 and n6 are down\.",
        message,
    )
    assert (report.exit_code, "still" in report.stdout) == (11, False)
    assert message[6:] in cluster.dynamo("status").stdout.splitlines()[0]
    ready = cluster.ask("/readyz")
    assert ready["unavailable_buckets"] == {kind: ["docs"] for kind in ready["failing"]}
    assert (ready["status"], ready["failing"]) == ("ready", ["read", "write", "list"])
    metrics = cluster.request(request_bytes(b"GET", b"/metrics", [])).body
    assert b'dynamo_bucket_unavailable{bucket="docs",operation="list"} 1' in metrics
    assert b"dynamo_redundancy_availability_spare -1" in metrics

    relief, undo = re.findall(r"^ +dynamo (bucket set .*)", report.stdout, re.M)
    assert cluster.dynamo(relief).exit_code == 0
    assert count_readable(cluster) == len(KEYS)
    assert cluster.dynamo("ls docs/").stdout.count("\n") >= len(KEYS)
    assert "% of writes fail. n5" in cluster.dynamo("status").stdout
    assert cluster.dynamo(undo).exit_code == 0
    assert cluster.ask("/v1/buckets/docs")["r"] is None
