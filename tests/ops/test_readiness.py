"""Full and read-only disks take a node out of a load balancer, but never the last one."""

from itertools import permutations
from unittest.mock import Mock

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.api.model import DiskSpace
from dynamo.client.balanced_client import READY_TIMEOUT_S
from dynamo.errors import StorageFault, StorageFull
from dynamo.features.multicore.supervisor import HostSupervisor
from dynamo.kernel.storage.disk.files import WriteFault
from dynamo.ops.health.readiness import STAY_S
from dynamo.ops.problems.rules.snapshot import ServiceLevel
from sim.clients.http_client import request_bytes
from tests.support.cluster import API_PORT
from tests.support.operated_fleet import OperatedFleet
from tests.support.s3 import S3Cluster

FULL = StorageFull()
READ_ONLY = WriteFault("A chunk cannot be written: Read-only file system.")
GONE = StorageFault("The disk that was mounted at /data is gone.")


def inject(s3: S3Cluster, **faults: StorageFault | None) -> None:
    for name, fault in faults.items():
        if fault is not None:
            s3.cluster.nodes[name].kernel.storage.disk.health.record_fault("chunks", fault)


def is_ready(s3: S3Cluster, name: str) -> bool:
    statuses = {s3.ask("GET", "/readyz", at=name, port=API_PORT).status}
    statuses.add(s3.ask("GET", "/minio/health/ready", at=name).status)
    assert statuses in ({200}, {503})
    return statuses == {200}


def list_ready(s3: S3Cluster) -> list[str]:
    return [name for name in s3.cluster.nodes if is_ready(s3, name)]


@pytest.mark.parametrize(("fault", "code"), [(FULL, "disk_full"), (READ_ONLY, "disk_fails")])
def test_a_single_node_stays_ready_and_names_its_fault(fault, code) -> None:
    s3 = S3Cluster(1)
    inject(s3, n1=fault)
    assert is_ready(s3, "n1")
    assert f'"problem":"{code}"'.encode() in s3.ask("GET", "/readyz", port=API_PORT).body
    paths = ("/minio/health/cluster/read", "/minio/health/cluster")
    assert [s3.ask("GET", path).status for path in paths] == [200, 503]
    metric = f'dynamo_problems{{code="{code}",severity="bad"}} 1'
    assert metric.encode() in s3.ask("GET", "/metrics", port=API_PORT).body


@pytest.mark.parametrize(
    ("faults", "ready"),
    [
        ((FULL, READ_ONLY, None), ["n3"]),
        ((FULL, READ_ONLY, FULL), ["n1", "n3"]),
        ((READ_ONLY, READ_ONLY, GONE), ["n1", "n2"]),
    ],
)
def test_the_nodes_that_can_do_most_are_ready(faults, ready) -> None:
    s3 = S3Cluster(3)
    inject(s3, **dict(zip(s3.cluster.nodes, faults, strict=True)))
    assert list_ready(s3) == ready


def test_nodes_that_fill_up_in_turn_do_not_rely_on_what_they_knew() -> None:
    s3 = S3Cluster(3)
    for name, ready in (("n1", ["n2", "n3"]), ("n2", ["n3"]), ("n3", ["n1", "n2", "n3"])):
        inject(s3, **{name: FULL})
        assert list_ready(s3) == ready


@pytest.mark.parametrize("state", ["dead", "frozen", "draining", "without S3"])
def test_a_healthy_member_counts_only_while_it_takes_clients(state) -> None:
    s3 = S3Cluster(3)
    inject(s3, n1=FULL, n2=FULL)
    assert not is_ready(s3, "n1")
    if state == "dead":
        s3.cluster.nodes["n3"].kill()
    elif state == "frozen":
        s3.cluster.nodes["n3"].self_check.processes.topics["readiness"] = lambda _: Deferred()
    elif state == "draining":
        s3.cluster.nodes["n3"].self_check.is_stopping = True
    else:
        peer = s3.cluster.nodes["n1"].view.peers.by_name["n3"]
        peer.info = replace(peer.info, s3="")
    asked_at = s3.reactor.seconds()
    assert is_ready(s3, "n1")
    assert s3.reactor.seconds() - asked_at < READY_TIMEOUT_S


def test_a_full_node_without_a_quorum_is_not_ready() -> None:
    s3 = S3Cluster(3)
    for name in ("n2", "n3"):
        s3.cluster.nodes[name].kill()
    s3.cluster.pass_time(15)
    inject(s3, n1=FULL)
    assert not is_ready(s3, "n1")


def test_a_node_leaves_once_another_has_recovered() -> None:
    s3 = S3Cluster(2)
    inject(s3, n1=FULL, n2=FULL)
    assert is_ready(s3, "n1")
    health = s3.cluster.nodes["n2"].kernel.storage.disk.health
    health.record_passed_check(DiskSpace(10**12, 10**12), 0, float("inf"))
    s3.cluster.pass_time(STAY_S)
    assert list_ready(s3) == ["n2"]


@pytest.mark.long
def test_a_host_can_do_as_much_as_its_best_process_and_the_commands_still_complain() -> None:
    cluster = OperatedFleet(1, 3, rebuild_after=None, with_disks=1)

    def fill_and_probe(*names: str) -> int:
        for name in names:
            cluster.world.hosts[name].drive.full = True
        cluster.run(6)
        return cluster.request(request_bytes(b"GET", b"/readyz", [], b""), "n3").status

    assert fill_and_probe("n3") == 200
    assert fill_and_probe(*(name for name in cluster.world.hosts if name.startswith("n3"))) == 503
    assert fill_and_probe(*cluster.world.hosts) == 200
    assert "is full." in cluster.say("status", 11)
    assert "is full." in cluster.say("wait --timeout 1", 1)


def test_the_supervisor_gives_the_clients_to_the_processes_that_can_do_most() -> None:
    for levels in permutations((ServiceLevel.NONE, ServiceLevel.READS, ServiceLevel.DELETES)):
        workers = [Mock(is_ready=False, has_listeners=True, service_level=n) for n in levels]
        supervisor = Mock(
            children=dict(enumerate(workers)), _client_workers=workers.copy, _lanes=Mock(count=2)
        )
        HostSupervisor.assign_listeners(supervisor)
        lanes = [worker.send_command.call_args.args[0].lanes for worker in workers]
        assert lanes == [(0, 1) if level is ServiceLevel.DELETES else () for level in levels]


def test_the_advice_for_a_read_only_disk_does_not_end_the_reads() -> None:
    s3 = S3Cluster(1)
    inject(s3, n1=READ_ONLY)
    problem = s3.cluster.nodes["n1"].self_check.readiness_problem()
    assert "cannot start" in problem.means
    assert not any("Restart" in remedy.text for remedy in problem.do)
