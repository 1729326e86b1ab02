"""A decommission keeps its progress across a restart, unless the restart may have lost data."""

import pytest
from twisted.internet.task import deferLater

from dynamo.api.ring import RingChangeJson
from dynamo.cli.health import describe_ring_change
from dynamo.kernel.rebalance import drain
from sim.shell import Cluster
from tests.support.replies import build

pytestmark = pytest.mark.long

FILES = 10
RECORD_S = 5


@pytest.fixture
def cluster(monkeypatch) -> Cluster:
    """Return a cluster in which each record takes `RECORD_S` to verify."""
    confirm = drain.BulkVerifier.confirm

    async def confirm_slowly(verifier, owner, records, *, latest):
        await deferLater(cluster.world.node("n3").background.transfer.puller.clock, RECORD_S)
        return await confirm(verifier, owner, records, latest=latest)

    monkeypatch.setattr(drain, "RECORDS_MAX", 1)
    monkeypatch.setattr(drain.BulkVerifier, "confirm", confirm_slowly)
    cluster = Cluster(3, cluster={"partitions": 16})
    return cluster


def verify_half(cluster: Cluster) -> None:
    for number in range(FILES):
        cluster.put(f"k{number}", b"body")
    cluster.world.schedule.wait(cluster.world.node("n3").changing.leave(force=True))
    while read_change(cluster)["records_verified"] < FILES // 2:
        cluster.run(1)


def read_change(cluster: Cluster) -> dict:
    return cluster.ask("/v1/cluster", at="n2")["change"]


def finish(cluster: Cluster) -> None:
    cluster.run(2 * FILES * RECORD_S)
    assert read_change(cluster) is None
    assert all(cluster.get(f"k{number}", at="n1").siblings for number in range(FILES))


@pytest.mark.parametrize(("ending", "down_s"), [("stop", 0), ("kill", 0), ("kill", 12)])
def test_the_restart_of_an_owner_loses_no_progress(cluster, ending, down_s) -> None:
    verify_half(cluster)
    getattr(cluster, ending)("n1")
    cluster.run(down_s)
    cluster.start("n1")
    cluster.run(2 * RECORD_S)
    change = read_change(cluster)
    assert change["records_verified"] > FILES // 2
    assert change["restart_reason"] == ""
    finish(cluster)


@pytest.mark.parametrize("damage", ["snapshot", "empty disk"])
def test_the_status_names_an_owner_that_has_lost_data(cluster, damage) -> None:
    drive = cluster.world.hosts["n1"].drive
    snapshot = drive.snapshot_live()
    verify_half(cluster)
    cluster.kill("n1")
    if damage == "snapshot":
        drive.roll_back(snapshot)
    else:
        drive.wipe()
    cluster.start("n1")
    cluster.run(3 * RECORD_S)
    change = read_change(cluster)
    assert change["records_verified"] < FILES // 2
    assert "The verification started over, because " in describe_ring_change(
        build(RingChangeJson, change)
    )
    finish(cluster)


def test_the_status_names_the_restart_of_the_leaving_node(cluster) -> None:
    verify_half(cluster)
    cluster.stop("n3")
    cluster.start("n3")
    cluster.run(2 * RECORD_S)
    assert describe_ring_change(build(RingChangeJson, read_change(cluster))).endswith(
        "because n3 has restarted."
    )
    finish(cluster)
