"""One member that cannot do its part stops nobody, and serves nothing that is gone."""

from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from dynamo.errors import FileExists, NoSuchBucket, NotReady, QuorumNotMet
from dynamo.kernel.model.bucket import BucketProperties
from sim.faults.faults import FaultInjector
from sim.world.plan import PlannedFault
from sim.world.world import World
from tests.sim.test_access import REFUSED, UNAVAILABLE, KeyCluster, keys_of
from tests.support.sim_probe import FakeOracle
from tests.support.simulated import finish, make_bucket, put, read

pytestmark = pytest.mark.long

FAULTS = ("port_closed", "port_refuses", "calls_blocked", "port_closed calls_blocked", "udp_closed")
DISK_FAULTS = ("disk_filled", "disk_stalled")


def inject(world: World, kinds: str, name: str) -> FaultInjector:
    """Begin faults of one node. Their kinds are separated by blanks."""
    faults = FaultInjector(world, FakeOracle())
    faults.schedule_faults(
        PlannedFault(at=0.0, kind=k, targets=(name,), seconds=999.0) for k in kinds.split()
    )
    world.run_for(0.0)
    return faults


def until(world: World, done: Callable[[], bool], seconds: float) -> None:
    for _ in range(int(seconds * 10)):
        if done():
            return
        world.run_for(0.1)
    raise AssertionError([world.node(name).view.layouts.waits_for() for name in world.running()])


def problems(world: World, name: str) -> dict[str, Any]:
    return {problem.code: problem for problem, _ in world.node(name).self_check.problems()}


def ring_of(world: World, name: str) -> tuple[str, ...]:
    """Return the members of a node's ring, or () while it changes."""
    layout = world.node(name).view.layout
    return layout.names() if layout.stage == "steady" else ()


def founded(members: int, spare: int = 0) -> World:
    """Return a cluster with a few files, and further machines that are not started."""
    world = World(5, members + spare, settings={"cluster": {"partitions": 16}})
    for name in world.names[:members]:
        world.start(name)
    world.run_for(4.0)
    make_bucket(world)
    for number in range(10):
        put(world, "n1", f"k{number}", b"x")
    return world


@pytest.mark.parametrize("kind", [*FAULTS, *DISK_FAULTS, "pause"])
def test_buckets_and_keys_change_within_two_seconds_and_the_bad_member_follows(kind: str) -> None:
    run = KeyCluster(1)
    world = run.world
    faults = inject(world, kind, "n4")

    def timed(work: Coroutine[Any, Any, Any]) -> Any:
        began, result = world.schedule.now, finish(world, work)
        assert world.schedule.now - began < 2.0
        return result

    timed(keys_of(world, "n1").revoke(run.key_id))
    if kind != "pause":
        assert run.ask("n4") in (REFUSED, UNAVAILABLE)
    first, second = world.node("n2").coordinator, world.node("n3").coordinator
    for name in ("at-once", "later"):
        timed(first.put_bucket(name, BucketProperties()))
        timed(second.put_bucket(name, BucketProperties(quorum="strict")))
        timed(first.delete_empty_bucket(name, FileExists(name, "")))
        key = timed(keys_of(world, "n3").make(name, None, create_buckets=False))
        timed(keys_of(world, "n2").revoke(key.id))
        world.run_for(4.0)
    timed(second.delete_bucket("b"))
    if kind == "pause":
        faults.heal()
    with pytest.raises((NoSuchBucket, NotReady, QuorumNotMet)):
        finish(world, world.node("n4").coordinator.find_bucket("b"))
    assert run.ask("n4") in (REFUSED, UNAVAILABLE)
    faults.heal()
    stored = world.node("n1").buckets.digest()
    until(world, lambda: world.node("n4").buckets.digest() == stored, 12.0)
    until(world, lambda: world.node("n4").view.joined, 3.0)
    assert run.ask("n4") == REFUSED


@pytest.mark.parametrize("kind", [*FAULTS, *DISK_FAULTS, "pause"])
def test_a_node_joins_while_a_member_is_bad(kind: str) -> None:
    world = founded(3, 1)
    world.run_for(0.1)  # The last replica is stored.
    faults = inject(world, kind, "n3")
    world.start("n4")
    until(world, lambda: ring_of(world, "n4") == ("n1", "n2", "n3", "n4"), 45.0)
    assert read(world, "n4", "k1") == {b"x"}
    faults.heal()
    until(world, lambda: ring_of(world, "n3") == ring_of(world, "n4"), 15.0)


@pytest.mark.parametrize("kind", ["port_closed", "port_refuses"])
def test_a_node_joins_only_when_its_own_port_is_open(kind: str) -> None:
    """Until then it would own copies that nobody can read. Both sides name the port."""
    world = founded(3, 1)
    world.start("n4")
    faults = inject(world, kind, "n4")
    world.run_for(10.0)
    assert ring_of(world, "n1") == ("n1", "n2", "n3")
    address = str(world.node("n4").config.advertise.cluster)
    assert all(address in problems(world, name)["port_closed"].says for name in ("n1", "n4"))
    faults.heal()
    until(world, lambda: len(ring_of(world, "n1")) == 4, 15.0)


@pytest.mark.parametrize("closed", ["n1", "n3"])
def test_a_first_start_waits_for_a_closed_port_only_if_it_is_that_of_a_seed(closed: str) -> None:
    world = World(5, 3, settings={"cluster": {"partitions": 16}})
    for name in world.names:
        world.start(name)
    faults = inject(world, "port_closed", closed)
    address = world.node(closed).config.advertise.cluster
    if address in world.node("n2").config.cluster.seeds:
        world.run_for(20.0)
        assert f"The seed {address} has not answered" in world.node("n2").view.not_joined_reason()
    else:
        until(world, lambda: len(ring_of(world, "n2")) >= 2 and world.node("n2").view.joined, 20.0)
        finish(world, world.node("n2").coordinator.put_bucket("b", BucketProperties()))
    faults.heal()
    until(world, lambda: all(ring_of(world, n) == tuple(world.names) for n in world.names), 20.0)


def test_the_removal_of_one_of_two_lost_members_names_the_other() -> None:
    world = founded(5)
    for name in ("n4", "n5"):
        world.kill(name)
    world.run_for(8.0)
    n1 = world.node("n1")
    finish(world, n1.changing.remove("n4"))
    world.run_for(3.0)
    assert n1.changing.layouts.missing_members() == ["n5"]
    (removal,) = (p for p, _ in n1.self_check.problems() if p.about == "n4")
    assert removal.says == "The removal of n4 is blocked, because n5 is down too."
    assert [r.command.split()[:4] for r in removal.do if r.command] == [
        ["dynamo", "ring", "remove", "n5"]
    ]
    finish(world, n1.changing.remove("n5"))
    until(world, lambda: ring_of(world, "n1") == ("n1", "n2", "n3"), 10.0)


def test_requests_to_a_paused_member_block_no_layout() -> None:
    """They are given up when it is held dead, long before they would time out."""
    world = founded(5)
    world.kill("n5")
    world.run_for(6.0)
    inject(world, "pause", "n4")
    for number in range(20):
        put(world, f"n{number % 3 + 1}", f"late{number}", b"x")
    changing = world.node("n1").changing
    until(world, lambda: not changing.layouts.is_awaited("n4"), 6.0)
    layout = finish(world, changing.remove("n5"))
    world.run_for(1.5)
    assert {changing.layouts.acked_layout(name) for name in ("n1", "n2", "n3")} == {layout.version}
    assert changing.layouts.missing_members() == ["n4"]
