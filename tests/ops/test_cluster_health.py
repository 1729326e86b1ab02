"""The verdict of `status`, `doctor`, `wait` and the console is the same through one address."""

import json
import os
from socket import gaierror
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.api.problem_reports import merge_reports
from dynamo.api.problems import BaseProblemJson
from dynamo.client.network_errors import NetworkError
from dynamo.errors import StorageFault
from dynamo.features.erasure_coding.rules.problems import fragments_orphaned
from dynamo.kernel.peers.peer_link import PeerLink
from dynamo.ops.health.messages import HealthRead
from dynamo.ops.problems.rules.snapshot import Problem
from sim.clients.http_client import request_bytes
from tests.support.commanded_cluster import CommandedCluster
from tests.support.operated_fleet import OperatedFleet
from tests.support.replies import build

pytestmark = pytest.mark.long

HEALTH = b"/v1/cluster/health"


class BalancedFleet(OperatedFleet):
    """Commands reach only n1, unless `reaches_members`."""

    reaches_members = False

    def __init__(self, size=3, rebuild_after=None, **options):
        super().__init__(1, size, rebuild_after=rebuild_after, **options)
        assert self.say("wait", 0).endswith("All nodes are healthy.")

    def _send(self, node, *arguments):
        if not self.reaches_members and f"//{self.world.address('n1')[0]}:" not in node:
            raise NetworkError(gaierror(), is_sent=False)
        return super()._send(node, *arguments)

    def kernel(self, name):
        return self.world.node(name).kernel

    def fill_disk(self, name):
        self.world.hosts[name].drive.full = True

    def break_disk(self, name, error):
        disk = self.kernel(name).storage.disk
        disk.health.record_fault("store", StorageFault(error))

    def expire_certificate(self, name):
        certificate = SimpleNamespace(expires=0, reload_error="")
        self.world.node(name).self_check.examiner.certificates["other nodes"] = certificate

    def freeze_disk(self, name):
        self.world.hosts[name].drive.stalled = True
        self.kernel(name).storage.disk.check = Deferred


FAULTS = {
    "full": (lambda c: c.fill_disk("n3"), 11, "disk full"),
    "dead or read-only": (lambda c: c.break_disk("n3", "Input/output error"), 11, "disk failing"),
    "frozen disk": (lambda c: c.freeze_disk("n3"), 11, "disk hung"),
    "expired certificate": (lambda c: c.expire_certificate("n3"), 11, "certificate expired"),
    "stopped": (lambda c: c.stop("n3"), 10, "stopped"),
    "frozen node": (lambda c: c.pause("n3"), 10, "down"),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_one_address_gives_the_same_verdict_as_all(fault):
    inject, status, state = FAULTS[fault]
    cluster = BalancedFleet()
    inject(cluster)
    cluster.run(20)
    headlines = []
    for cluster.reaches_members in (False, True):
        output = cluster.say("status", status)
        assert f"n3 z1 {state}" in output
        headlines.append(output.partition(" NODE ")[0])
        for line in ("doctor", "doctor --json"):
            assert "n3" in cluster.say(line, status)
        assert "n3" in cluster.say("wait --timeout 1", int(fault != "expired certificate"))
    assert headlines[0] == headlines[1]


def test_wait_names_the_disk_that_rejects_the_pending_hints():
    cluster = BalancedFleet()
    cluster.say("bucket make docs", 0)
    cluster.fill_disk("n3")
    upload = request_bytes(b"PUT", b"/v1/buckets/docs/objects/file", [], b"text")
    assert cluster.request(upload, "n1").status == 200
    cluster.run(10)
    assert "for other nodes. n3 is not ready. The disk" in cluster.say("wait --timeout 1", 1)


def test_a_node_that_has_just_frozen_is_reported_within_five_seconds():
    cluster = BalancedFleet()
    cluster.reaches_members = True
    cluster.pause("n3")
    started_at = cluster.time
    assert "n3" in cluster.say("doctor", 10)
    assert cluster.time - started_at < 5


def test_a_node_without_a_report_is_never_healthy():
    cluster = BalancedFleet()
    cluster.kernel("n3").replica.local.handlers[HealthRead] = lambda request: Deferred()
    assert "n3 z1 unknown" in cluster.say("status", 10)
    assert "The health of n3 is unknown." in cluster.say("wait --timeout 1", 1)


def test_a_host_reports_for_all_its_processes():
    cluster = BalancedFleet(with_disks=1)
    cluster.fill_disk("n3/2")
    cluster.run(6)
    assert "of n3 is full." in cluster.say("status", 11)
    assert "healthy" not in cluster.say("wait --timeout 1").replace("not healthy", "")


def test_the_headline_adds_up_the_orphaned_fragments():
    cluster = BalancedFleet()
    for name in ("n2", "n3"):
        source = SimpleNamespace(problems=[fragments_orphaned(name, 1, 20_000)].copy)
        cluster.world.node(name).self_check.features.append(source)
    assert "40 kB of fragments" in cluster.say("status", 10).partition(" NODE ")[0]


def test_wait_ends_but_calls_no_node_healthy_whose_disk_is_filling():
    cluster = BalancedFleet()
    problem = Problem("disk_fills", "warn", "n3", "The disk of n3 has only 41 MB left.", "")
    cluster.world.node("n3").self_check.features.append(SimpleNamespace(problems=[problem].copy))
    assert cluster.say("wait", 0).endswith(f"All nodes are up. {problem.says}")


def test_wait_repeats_each_warning_of_status():
    cluster = BalancedFleet()
    codes = ("node_slow", "clock_off", "certificate_ends", "future_code")
    problems = [Problem(code, "warn", "n3", f"n3 has {code}.", "") for code in codes]
    cluster.world.node("n3").self_check.features.append(SimpleNamespace(problems=problems.copy))
    output = cluster.say("wait", 0)
    assert "healthy" not in output
    assert all(problem.says in output for problem in problems)


def test_audit_misses_an_evicted_node_only_for_a_period_in_which_it_was_up():
    cluster = BalancedFleet(4, rebuild_after=5)
    cluster.fail("n4")
    cluster.await_ring(cluster.members_except("n4"))
    assert "Its log was not searched." in cluster.say("audit --since 2s", 0)
    assert "The entries of n4 are missing" in cluster.say("audit --since 1h", 75)


def test_clusters_of_the_same_name_greet_with_different_ids():
    clusters = [CommandedCluster(1, seed=seed) for seed in (1, 2)]
    ids = [cluster.ask("/v1/cluster")["cluster_id"] for cluster in clusters]
    assert ids == [cluster.ask("/")["cluster_id"] for cluster in clusters]
    assert ids[0] != ids[1]


def test_only_a_client_that_accepts_it_gets_an_earlier_report():
    cluster = BalancedFleet()
    cluster.break_disk("n3", "Input/output error")
    for headers, state in ([(b"Cache-Control", b"max-age=5")], "ready"), ([], "not_ready"):
        response = cluster.request(request_bytes(b"GET", HEALTH, headers), "n1")
        assert json.loads(response.body)["nodes"][2]["state"] == state


def test_a_request_for_another_node_is_refused():
    cluster = BalancedFleet(4)
    for path in (b"/v1/cluster/leave", b"/v1/background/scrub/pause"):
        request = request_bytes(b"POST", path, [(b"Dynamo-Node", b"n%32")], b"{}")
        assert json.loads(cluster.request(request, "n1").body)["code"] == "other_node"
        assert cluster.request(request, "n2").status < 300


def test_ten_consoles_cause_no_more_peer_requests_than_one(monkeypatch):
    cluster = CommandedCluster(int(os.environ.get("CONSOLE_TEST_MEMBERS", "4")))
    assert cluster.dynamo("wait").exit_code == 0
    calls = []
    send = PeerLink.request

    def record(link, method, path, *arguments, **options):
        calls.append(path)
        return send(link, method, path, *arguments, **options)

    def count_requests(consoles):
        """Count for 15 s, in which each console has its stream and reads the capacity once."""
        calls.clear()
        for _ in range(consoles):
            stream = request_bytes(b"GET", b"/v1/events", [])
            cluster.http_client.send(cluster.world.address("n1"), stream, timeout_s=14.9)
        end = cluster.time + 18
        for _ in range(consoles):
            cluster.request(
                request_bytes(b"GET", b"/v1/room", [(b"Cache-Control", b"max-age=15")]), "n1"
            )
            cluster.run(1)
        cluster.run(end - cluster.time)
        return calls.count("/peer/ops"), calls.count("/peer/hello?for=n1")

    for name in cluster.world.names:
        runner = cluster.world.node(name).kernel.background.runner
        for task in runner.names:
            runner.pause(task)
    cluster.run(5)
    monkeypatch.setattr(PeerLink, "request", record)
    batches, handshakes = zip(*map(count_requests, (0, 1, 10)), strict=True)
    print(f"With 0, 1 and 10 consoles: {batches} batches and {handshakes} handshakes")
    assert 0 == batches[0] < batches[2] <= batches[1]
    # Gossip causes single handshakes at random times. A console would cause one with each peer.
    assert handshakes[2] - handshakes[1] < len(cluster.world.names) - 1


def test_the_outage_of_one_node_is_attributed_to_it():
    outage = build(BaseProblemJson, code="quorum_lost", about="n2", says="Only 1 node is up.")
    (problem,) = merge_reports([], {"n2": [outage]}, ("n1", "n2"))
    assert problem.says == "n2 reports: Only 1 node is up."
    own = replace(outage, about="n1")
    assert merge_reports([own], {"n2": [outage]}, ("n1", "n2")) == [own]
