"""A data directory at a new address joins its cluster only if its seeds agree."""

import pytest

from dynamo.errors import PeerUnreachable
from tests.support.machine_fleet import MachineFleet

ALL = (1, 2, 3)
SPARE = (4, 5, 6)


@pytest.fixture
def machines():
    """Three stopped nodes with the file b/a, and their images on the spare machines."""
    machines = MachineFleet(1, 6)
    machines.form_cluster(ALL)
    machines.create_bucket(1, "b")
    machines.put(1, "b/a", b"text", w="3")
    machines.world.run_for(5)
    for machine in ALL:
        machines.restore(machine + 3, machines.snapshot(machine))
    return machines


@pytest.mark.parametrize("seeds_are", ["down", "copies", "another cluster"])
@pytest.mark.long
def test_an_image_whose_seeds_name_no_member_waits(machines, seeds_are):
    for machine in (1, 2):
        machines.start(machine)
        if seeds_are == "another cluster":
            machines.restore(machine + 3, None)
        if seeds_are != "down":
            machines.start(machine + 3, f"n{machine}", SPARE)
    for _ in range(2):  # A restart is no decision.
        machines.kill(6)
        machines.start(6, "n3", SPARE)
        machines.world.run_for(12)
        assert machines.get(6, "b/a").status == 503
        assert "cluster.seeds names none of its members" in machines.view(6).not_joined_reason()
    machines.start(3)
    machines.await_health(ALL)


@pytest.mark.parametrize("seeds", [(), ALL, (1, 4)])
def test_a_moved_directory_rejoins_without_seeds_or_with_a_member_among_them(machines, seeds):
    machines.start(1)
    machines.start(2)
    machines.start(6, "n3", seeds)
    machines.await_health((1, 2, 6))


@pytest.mark.parametrize("seeds", [SPARE, (4,)])
def test_all_nodes_restart_at_new_addresses(machines, seeds):
    for machine in reversed(ALL):
        machines.start(machine + 3, f"n{machine}", seeds)
        machines.world.run_for(5)
    machines.await_health(SPARE)
    assert machines.get(6, "b/a").body == b"text"


def test_a_retry_to_its_former_address_does_not_make_a_member_suspect(machines):
    machines.start(1)
    machines.start(2)
    machines.wait_until(lambda: machines.is_serving(1), "Not ready")
    former_replica = machines.view(1).replica("n3")
    machines.start(6, "n3", ALL)
    machines.await_health((1, 2, 6))
    with pytest.raises(PeerUnreachable):
        machines.world.schedule.wait(former_replica.hello(1))
    assert machines.view(1).is_healthy("n3")
