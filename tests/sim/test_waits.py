"""Tests that a ring change ends although a disk recovers or nodes restart meanwhile."""

import pytest
from twisted.internet.defer import Deferred

from dynamo.errors import DynamoError
from sim.world.world import World
from tests.sim.test_lost_disk import Bodies, fill, lose, refilling, world_of
from tests.support.simulated import finish, finish_all, put, reading

pytestmark = pytest.mark.long

GONE = "n2"
END_S = 120.0
"""A change of a few hundred small files takes seconds."""


def remove(world: World, name: str = GONE) -> None:
    """Ask for the removal of a node until it is accepted, as an operator would."""
    for _ in range(20):
        try:
            finish(world, world.node("n1").changing.remove(name, force=True))
        except DynamoError:
            world.run_for(1)
        else:
            return
    raise AssertionError("it is never accepted")


def ended(world: World) -> bool:
    """Return True if all running nodes use one steady layout without the removed node."""
    views = [world.node(name).view for name in world.running()]
    return len({view.layout for view in views}) == 1 and all(
        view.joined
        and view.layout.stage == "steady"
        and not view.layout.has_member(GONE)
        and view.layouts.acked_version == view.layout.version
        for view in views
    )


def until_ended(world: World) -> None:
    deadline = world.schedule.now + END_S
    why = [world.node(name).changing.layouts.waits_for() for name in world.running()]
    assert world.schedule.run_while(lambda: not ended(world), deadline), why


def check(world: World, expected: Bodies) -> None:
    """Check that all recoveries end, and that reads return everything."""
    deadline = world.schedule.now + END_S
    assert world.schedule.run_while(lambda: refillers(world) != [], deadline), refillers(world)
    running = world.running()
    asked = [(key, running[i % len(running)]) for i, key in enumerate(sorted(expected))]
    told = finish_all(world, [reading(world, name, key, r=2) for key, name in asked])
    for (key, name), seen in zip(asked, told, strict=True):
        assert seen == expected[key], (key, name)


def refillers(world: World) -> list[str]:
    return [name for name in world.running() if refilling(world, name)]


def test_a_dead_member_can_be_removed_while_another_recovers_its_disk() -> None:
    world = world_of(1)
    expected = fill(world)
    world.kill(GONE)
    lose(world, "n4")
    world.run_for(20)
    assert refilling(world, "n4"), f"{GONE} may hold what no other member does"
    state = world.node("n4").background.disk_recovery.puller.state
    assert "it is permanently lost, remove it with `dynamo ring remove" in state.waits_for
    remove(world)
    until_ended(world)
    check(world, expected)


@pytest.mark.parametrize("apart", [0.0, 8.0])
def test_a_removal_ends_although_all_nodes_are_restarted(apart: float) -> None:
    """They restart at once or one after another.

    The dead member's machine is off, so its peers get no answer at all.
    """
    world = world_of(2)
    expected = fill(world)
    world.cut_power(GONE)
    world.run_for(8)
    remove(world)
    staying = world.running()
    for name in staying:
        world.kill(name)
        world.run_for(apart)
        if apart:
            world.start(name)
    for name in staying if not apart else ():
        world.start(name)
    until_ended(world)
    check(world, expected)


def test_a_node_that_lost_nothing_does_not_recover_its_disk() -> None:
    """This holds although a peer that could report lost data is silent during the start.

    The peer is asked again later.
    """
    world = world_of(3)
    expected = fill(world)
    silent = world.hosts["n5"].machine
    for name in ("n3", "n4"):
        world.kill(name)
        silent.pause()
        world.start(name)
        for _ in range(60):
            world.run_for(0.1)
            assert not refilling(world, name)
        assert world.node(name).view.joined
        rollback = world.node(name).view.readiness.rollback
        assert rollback is not None
        assert rollback.has_renewed_epoch, "one was asked, and did not answer"
        silent.resume()
        world.run_for(5)
    for name in world.names:
        world.kill(name)
    for name in world.names:
        world.start(name)
    for _ in range(100):
        world.run_for(0.1)
        assert refillers(world) == []
    check(world, expected)


def test_a_restored_disk_recovers_as_soon_as_a_peer_reports_the_loss() -> None:
    """Until then, strict reads do not rely on this disk alone."""
    world = world_of(4, 3)
    world.kill("n1")
    old = world.hosts["n1"].drive.snapshot()
    world.start("n1")
    world.run_for(5)
    world.kill("n3")
    world.run_for(8)
    put(world, "n1", "k", b"x", w=2)
    world.kill("n1")
    world.hosts["n1"].drive.roll_back(old)
    knows = world.hosts["n2"].machine
    knows.pause()
    world.start("n3")
    world.start("n1")
    world.run_for(2)
    # The read gets no answer for as long as n1 has not given up on the silent member.
    waiting = Deferred.fromCoroutine(reading(world, "n1", "k", r=2))
    view = world.node("n1").view
    assert view.is_suspected("n2")
    assert world.schedule.run_while(lambda: view.is_suspected("n2"), world.schedule.now + 10)
    assert not waiting.called
    assert not refilling(world, "n1")
    knows.resume()
    deadline = world.schedule.now + 10
    assert world.schedule.run_while(lambda: not refilling(world, "n1"), deadline)
    check(world, {"k": {b"x"}})
