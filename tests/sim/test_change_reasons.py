"""A ring change that waits names the present reason."""

import pytest
from twisted.internet.task import deferLater

from dynamo.api.ring import RingChangeJson
from dynamo.cli.health import describe_ring_change
from dynamo.errors import NotReady
from dynamo.kernel.rebalance import drain
from sim.shell import Cluster
from tests.support.replies import build

pytestmark = pytest.mark.long


def test_a_paused_transfer_is_reported_only_while_its_node_is_up() -> None:
    cluster = Cluster(4, cluster={"partitions": 16})

    def reasons() -> str:
        return " ".join(cluster.ask("/v1/cluster", at="n1")["change"]["waits_for"])

    cluster.run(5)
    for name in ("n1", "n2"):
        cluster.ask("/v1/background/transfer/pause", at=name, method="POST")
    cluster.world.schedule.wait(cluster.world.node("n4").changing.leave(force=False))
    cluster.run(5)
    assert "n2: The task transfer is paused." in reasons()
    cluster.kill("n2")
    cluster.run(15)
    assert "n1: The task transfer is paused." in reasons()
    assert "n2: " not in reasons()


def test_a_slow_drain_shows_its_progress_and_is_blocked_only_once_it_is_stuck(monkeypatch) -> None:
    read_back = drain.CopyVerifier.read_back

    async def confirm_nothing(verifier, owner, records, *, latest):
        await deferLater(cluster.world.node("n3").background.transfer.puller.clock, 10)
        return []

    async def refuse_the_first(verifier, merge, owners):
        if merge.key == b"k0":
            raise NotReady("Its disk has failed.")
        return await read_back(verifier, merge, owners)

    monkeypatch.setattr(drain, "RECORDS_MAX", 1)
    monkeypatch.setattr(drain.BulkVerifier, "confirm", confirm_nothing)
    monkeypatch.setattr(drain.CopyVerifier, "read_back", refuse_the_first)
    cluster = Cluster(3, cluster={"partitions": 16})

    def blocked() -> list[str]:
        problems = cluster.ask("/v1/problems", at="n1")["problems"]
        return [problem["says"] for problem in problems if problem["code"] == "change_waits"]

    for number in range(10):
        cluster.put(f"k{number}", b"body")
    cluster.world.schedule.wait(cluster.world.node("n3").changing.leave(force=True))
    for _ in range(17):
        cluster.run(5)
        assert blocked() == []
    change = cluster.ask("/v1/cluster", at="n1")["change"]
    assert (change["records_verified"], change["records_left"]) == (7, 3)
    assert describe_ring_change(build(RingChangeJson, change)).startswith(
        "n3 is leaving, 3 records left to verify, about "
    )
    for _ in range(20):
        cluster.run(5)
        reasons = blocked()
    assert "k0' cannot be handed over: Its disk has failed." in " ".join(reasons)
