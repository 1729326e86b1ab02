"""Test that a node whose disk was restored from a backup issues no dot a second time (I5)."""

import pytest

from dynamo.kernel.storage.row_codec import RECORD_ROWS
from sim.world.world import World
from tests.support.simulated import make_bucket, put, start_world

VICTIM = "n1"


def dots(world: World) -> dict[tuple[bytes, str, int], set[bytes]]:
    """Return every dot on any disk, with the bodies of its versions."""
    found: dict[tuple[bytes, str, int], set[bytes]] = {}
    for host in world.hosts.values():
        for table in ("records", "held"):
            for row, data in host.drive.view().scan(table, b""):
                for version in RECORD_ROWS[table].decode(row, data).versions:
                    dot = (row, version.actor, version.counter)
                    found.setdefault(dot, set()).add(version.body)
    return found


@pytest.mark.parametrize("forgetful", [False, True])
@pytest.mark.long
def test_a_node_with_a_restored_disk_does_not_repeat_its_dots(forgetful: bool) -> None:
    """This also holds if all nodes that saw its last dots were restarted since."""
    world = start_world(1, 3)
    make_bucket(world)
    put(world, VICTIM, "k", b"one")
    world.kill(VICTIM)
    snapshot = world.hosts[VICTIM].drive.snapshot()
    world.start(VICTIM)
    world.run_for(5)
    for number in range(9):
        put(world, VICTIM, f"k{number}", b"before %d" % number)
    put(world, VICTIM, "k", b"two")
    world.kill(VICTIM)
    world.hosts[VICTIM].drive.roll_back(snapshot)
    for name in world.names[1:] if forgetful else ():
        world.kill(name)
        world.start(name)
    world.start(VICTIM)
    while not world.node(VICTIM).view.joined:
        world.run_for(0.01)
    for number in range(9):
        put(world, VICTIM, f"k{number}", b"after %d" % number)
    put(world, VICTIM, "k", b"three")
    world.run_for(5)
    assert {dot: len(bodies) for dot, bodies in dots(world).items() if len(bodies) > 1} == {}
