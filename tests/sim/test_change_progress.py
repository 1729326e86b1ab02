"""What the cluster reports while it changes is true."""

from typing import Any

import msgspec
import pytest

from dynamo.api.redundancy import FailureTolerance
from dynamo.api.ring import RingChangeJson
from dynamo.cli.diagnosis import describe_tolerance
from dynamo.cli.health import describe_ring_change
from sim.shell import Cluster
from tests.support.replies import build

pytestmark = pytest.mark.long

PARTITIONS = 16


def read_change(cluster: Cluster) -> Any:
    return cluster.ask("/v1/cluster", at="n1")["change"]


def test_partitions_count_as_left_while_their_new_owner_is_paused() -> None:
    cluster = Cluster(4, cluster={"partitions": PARTITIONS})
    cluster.run(5)
    members = cluster.ask("/v1/cluster")["members"]
    owned = {member["name"]: member["partitions"] for member in members}
    gain_of_n2 = PARTITIONS - owned["n2"]
    cluster.ask("/v1/background/transfer/pause", at="n2", method="POST")
    cluster.ask("/v1/cluster/leave", at="n4", method="POST")
    cluster.run(5)
    change = read_change(cluster)
    assert (change["partitions_left"], change["partitions_total"]) == (gain_of_n2, owned["n4"])
    assert (change["paused"], change["seconds_left"]) == (["n2"], None)
    assert describe_ring_change(build(RingChangeJson, change)) == (
        f"n4 is leaving, {gain_of_n2} partitions left. The transfer is paused on n2. "
        "See `dynamo doctor`."
    )
    metrics = b"".join(cluster.world.node("n2").metrics.iter_text())
    assert b"dynamo_transfer_partitions_left %d.0\n" % gain_of_n2 in metrics


def test_data_is_not_called_missing_while_reports_are_outstanding() -> None:
    cluster = Cluster(5, cluster={"partitions": PARTITIONS})
    cluster.put("key", b"body")
    cluster.run(60)
    watch = cluster.world.node("n1").self_check.redundancy
    texts = set()
    cluster.kill("n3")
    for _ in range(60):
        cluster.run(0.25)
        texts.add(
            describe_tolerance(
                build(FailureTolerance, msgspec.to_builtins(watch.tolerance()))
            ).split(". ")[-1]
        )
    assert "Redundancy is not verified yet." in texts
    assert not any("missing" in text for text in texts)

    for name in ("n2", "n4", "n5"):
        cluster.kill(name)
    cluster.run(15)
    assert "missing" in describe_tolerance(
        build(FailureTolerance, cluster.ask("/v1/problems", at="n1")["tolerance"])
    )
