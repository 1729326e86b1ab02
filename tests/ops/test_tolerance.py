"""The tolerated failures count only members that can serve, and a shared disk once."""

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.api.model import DiskSpace
from dynamo.errors import StorageFault, StorageFull
from tests.support.commanded_cluster import CommandedCluster

pytestmark = pytest.mark.long

SPACE = DiskSpace(10**11, 10**11)


@pytest.fixture
def cluster() -> CommandedCluster:
    cluster = CommandedCluster(3)
    assert cluster.dynamo("bucket make docs").exit_code == cluster.dynamo("wait").exit_code == 0
    return cluster


def read_figures(cluster: CommandedCluster) -> tuple[int, int]:
    tolerance = cluster.ask("/v1/problems")["tolerance"]
    return tolerance["durability"], tolerance["availability"]


@pytest.mark.parametrize(("fault", "durability"), [("full", 2), ("dead", 1), ("hung", 1)])
def test_a_member_that_cannot_write_does_not_count(
    cluster: CommandedCluster, fault: str, durability: int
) -> None:
    disk = cluster.world.node("n3").kernel.storage.disk
    if fault == "hung":
        disk.check = Deferred
        cluster.run(16)
    else:
        disk.health.record_fault("check", StorageFull() if fault == "full" else StorageFault("EIO"))
    assert read_figures(cluster) == (durability, 0)
    cluster.lose("n2")
    report = cluster.dynamo("doctor").stdout
    assert "all writes fail. n2 is down.\n" in report
    assert "Nothing can be written to n3." in report
    assert "dynamo bucket set" not in report  # It needs the votes of two disks.
    assert "requests already fail." in report


def test_a_member_counts_again_as_soon_as_it_is_ready(cluster: CommandedCluster) -> None:
    node = cluster.world.node("n3")
    node.kernel.storage.disk.health.record_fault("check", StorageFull())
    assert read_figures(cluster) == (2, 0)
    node.kernel.storage.disk.health.record_passed_check(SPACE, 0, cluster.time)
    assert read_figures(cluster) == (2, 1)
    node.self_check.is_stopping = True
    assert read_figures(cluster) == (2, 0)


def test_read_errors_promise_nothing_but_prove_no_outage(cluster: CommandedCluster) -> None:
    for name in ("n2", "n3"):
        health = cluster.world.node(name).kernel.storage.disk.health
        health.record_fault("chunks", StorageFault("EIO"))
    assert read_figures(cluster) == (0, 0)


def share_a_disk(cluster: CommandedCluster, *names: str) -> None:
    for name in names:
        cluster.world.node(name).kernel.storage.disk.health.space = replace(SPACE, id="system")


def test_a_shared_disk_is_named_and_changes_no_exit_status(cluster: CommandedCluster) -> None:
    share_a_disk(cluster, "n1", "n2", "n3")
    line = (
        "1 node may stop without failing requests. Data survives the loss of 2 nodes. "
        "n1, n2 and n3 share a disk. If it fails, data may be lost."
    )
    for command in ("status", "doctor"):
        result = cluster.dynamo(command)
        assert (result.exit_code, line in result.stdout) == (0, True)
    assert cluster.dynamo("wait").exit_code == 0
    assert cluster.ask("/v1/problems")["problems"] == []
    assert cluster.ask("/v1/redundancy")["spare"] == 2
    assert read_figures(cluster) == (0, 0)

    cluster.lose("n3")
    assert (
        "Requests may fail if another node stops. Data survives the loss of 1 more node. "
        "n1 and n2 share a disk. If it fails, data may be lost."
    ) in cluster.dynamo("status").stdout


@pytest.mark.parametrize(
    ("size", "options", "figures"),
    [
        (1, "", (0, 0)),
        (3, "--n 1", (0, 0)),
        (3, "--quorum strict --w 3", (2, 0)),
        (4, "--quorum strict", (2, 1)),
        (4, "--code 3+1 --force", (1, 1)),
    ],
)
def test_a_shared_disk_does_not_change_how_many_nodes_may_stop(
    size: int, options: str, figures: tuple[int, int]
) -> None:
    cluster = CommandedCluster(size)
    for command in ("bucket make docs", f"bucket set docs {options or '--n 3'} --yes", "wait"):
        result = cluster.dynamo(command)
        assert result.exit_code == 0, result.output
    assert read_figures(cluster) == figures
    line = cluster.dynamo("status").stdout.splitlines()[1]
    share_a_disk(cluster, *cluster.world.running())
    cluster.run(6)
    shared_line = cluster.dynamo("status").stdout.splitlines()[1]
    assert shared_line.startswith(line)
    assert shared_line.endswith("If it fails, data may be lost.") == (size > 1)
