"""Idle connections that the other node has lost, which only the next request shows."""

import pytest

from sim.faults.network import LinkFaultInjector
from sim.shell import Cluster
from sim.world.plan import PlannedFault

LARGE = bytes(100_000)


@pytest.mark.parametrize("first", ["read", "write", "chunk"])
@pytest.mark.long
def test_a_request_reaches_a_node_that_has_just_had_a_power_cut(first: str) -> None:
    """It is back before anybody suspects it."""
    cluster = Cluster(3)
    cluster.put("k", "old", at="n1", w=3)
    cluster.run(1)
    cluster.world.cut_power("n3")
    cluster.start("n3")
    cluster.run(1)
    body = {"read": b"old", "write": b"new", "chunk": LARGE}[first]
    if first != "read":
        cluster.put("k", body, at="n1", w=3)
    assert cluster.get("k", at="n1", r=3).siblings == [body]


def test_command_reaches_a_process_that_lost_its_connections() -> None:
    cluster = Cluster(1, processes=2)
    cluster.run(5)
    cluster.ask("/v1/background/handoff/pause", method="POST")
    lost = PlannedFault(at=0, kind="half_open", targets=("n1/2", "n1"), seconds=0)
    assert LinkFaultInjector(cluster.world).begin(0, lost) == ""
    assert cluster.ask("/v1/background/handoff/resume", method="POST")["state"] != "paused"
