"""A node whose clock is an hour off writes in buckets where the latest write wins."""

from typing import Any

import pytest

from dynamo.errors import QuorumNotMet
from dynamo.kernel.coordinator.requests import Attempt, PutRequest, RequestOptions, Upload
from sim.world.world import World
from tests.support.cluster import Body
from tests.support.simulated import BUCKET, finish, make_bucket, put, read, start_world

HOUR_S = 3600.0


def cut_off(world: World, name: str, cut: bool) -> None:
    """Cut all links between a node and the others, or repair them."""
    network, node = world.network, [world.hosts[name].machine.ip]
    others = [world.hosts[other].machine.ip for other in world.names if other != name]
    for path in network.paths(node, others) + network.paths(others, node):
        path.cut = cut
        if not cut:
            network.open(path)


def try_to_put(world: World, name: str, attempt: Attempt) -> Any:
    """Write the file "k" as one try of a request that the client repeats."""
    upload, options = Upload(body=Body(b"old"), meta={}), RequestOptions()
    coordinator = world.node(name).coordinator
    return finish(
        world, coordinator.put(PutRequest(BUCKET, "k", upload, options=options, attempt=attempt))
    )


@pytest.mark.parametrize("restarts", [False, True], ids=["runs", "restarts"])
@pytest.mark.long
def test_an_attempt_from_a_clock_that_is_far_ahead_replaces_no_newer_write(
    restarts: bool,
) -> None:
    """The node was cut off. The client has repeated the request through another one since, and has
    then written the file anew."""
    world = start_world(1, 3, cluster={"partitions": 8})
    make_bucket(world, conflicts="latest")
    world.hosts["n3"].wall_clock.jump(HOUR_S)
    if restarts:
        world.kill("n3")
        world.start("n3")
    world.run_for(10)
    cut_off(world, "n3", True)
    with pytest.raises(QuorumNotMet):
        try_to_put(world, "n3", Attempt(b"a write's own id", first=True))
    try_to_put(world, "n1", Attempt(b"a write's own id", first=False))
    put(world, "n1", "k", b"new")
    cut_off(world, "n3", False)
    world.run_for(30)
    assert [read(world, name, "k") for name in world.names] == [{b"new"}] * 3


def test_the_correction_of_all_clocks_is_noticed_within_seconds() -> None:
    world = start_world(1, 3, cluster={"partitions": 8})
    for host in world.hosts.values():
        host.wall_clock.jump(-HOUR_S)
    world.run_for(20)
    for name, host in world.hosts.items():
        cluster = world.node(name).kernel.cluster
        for peer in cluster.view.peers.by_name.values():
            assert abs(peer.clock_offset(host.wall_clock(), world.schedule.now)) < 1
        assert cluster.agreed_clock() == pytest.approx(host.wall_clock(), abs=1)
