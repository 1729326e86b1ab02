"""Test of a node that joins a cluster of 24 members."""

from collections import Counter
from typing import Any

import pytest

from dynamo.kernel.peers.remote import RemoteReplica
from dynamo.kernel.wire.node_info import NodeInfo
from sim.world.world import World

pytestmark = pytest.mark.long

MEMBERS = 24
SETTINGS: dict[str, dict[str, Any]] = {"cluster": {"partitions": 64}, "gossip": {"profile": "lan"}}


def settled(world: World, members: int) -> bool:
    """Return True if all nodes use one steady layout with this many members."""
    views = [world.node(name).view for name in world.present_nodes()]
    layout = views[0].layout
    return layout.stage == "steady" and all(
        view.layout == layout and view.joined and len(view.ring.members) == members
        for view in views
    )


def until_settled(world: World, members: int, seconds: float) -> None:
    end = world.schedule.now + seconds
    while not settled(world, members):
        assert world.schedule.now < end, f"not settled within {seconds:g} s"
        world.run_for(0.1)


def test_a_join_to_a_large_cluster_settles_soon_and_with_few_messages(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = World(3, MEMBERS + 1, founders=MEMBERS, settings=SETTINGS)
    for name in world.present_nodes():
        world.start(name)
    until_settled(world, MEMBERS, 10)
    world.run_for(3)
    asked: Counter[str] = Counter()
    told: list[NodeInfo] = []
    hello = RemoteReplica.hello

    async def counted(self: RemoteReplica, timeout: float, *, requester: str = "") -> NodeInfo:
        asked[requester] += 1
        told.append(await hello(self, timeout, requester=requester))
        return told[-1]

    monkeypatch.setattr(RemoteReplica, "hello", counted)
    world.absent.clear()
    joiner = world.names[-1]
    world.start(joiner)
    until_settled(world, MEMBERS + 1, 10)
    assert MEMBERS <= asked[joiner] <= 2 * MEMBERS
    assert sum(asked.values()) <= 5 * MEMBERS
    assert max(len(said.actors) + len(said.seen) for said in told) <= 2, "of the requester alone"
    node = world.node("n1")
    assert len(node.identity.info().actors) == MEMBERS, "with no requester: of all"
