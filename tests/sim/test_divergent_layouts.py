"""Restored members can decide a layout version again, while a member that knows better is down."""

import pytest

from tests.support.machine_fleet import MachineFleet

pytestmark = pytest.mark.long

FOUNDERS = (1, 2, 3)
RESTORED = (1, 3)


@pytest.fixture
def machines():
    machines = MachineFleet(1, 5)
    machines.form_cluster(FOUNDERS)
    machines.create_bucket(1, "b")
    machines.world.run_for(3)
    return machines


def take_snapshots(machines):
    snapshots = {machine: machines.snapshot(machine) for machine in RESTORED}
    for machine in RESTORED:
        machines.start(machine)
    machines.await_health(FOUNDERS)
    return snapshots


def put_files(machines, machine, prefix):
    paths = [f"b/{prefix}{number}" for number in range(12)]
    for path in paths:
        machines.put(machine, path, path.encode())
    return paths


def restore_and_grow(machines, snapshots, joiner):
    """Run until the restored members have reached the version of n2, with another ring."""
    lost_layout = machines.view(2).layout
    machines.kill(2, 4)
    for machine, snapshot in snapshots.items():
        machines.restore(machine, snapshot)
    for machine in (*RESTORED, joiner):
        machines.start(machine, seeds=FOUNDERS)
    assert machines.world.run_until(
        lambda: machines.view(1).layout.order == lost_layout.order, 0.001, 60
    )
    assert machines.view(1).layout != lost_layout


def assert_served(machines, members, paths):
    machines.await_health(members)
    for machine in members:
        assert [machines.get(machine, path).body.decode() for path in paths] == paths


def test_two_steady_rings_become_one(machines):
    snapshots = take_snapshots(machines)
    machines.start(4, seeds=FOUNDERS)
    machines.await_health((*FOUNDERS, 4))
    paths = put_files(machines, 2, "earlier")
    restore_and_grow(machines, snapshots, 5)
    paths += put_files(machines, 1, "later")
    for machine in (2, 4):
        machines.start(machine)
    assert_served(machines, range(1, 6), paths)


def test_a_join_ends_although_a_member_has_a_steady_ring_of_its_version(machines):
    snapshots = take_snapshots(machines)
    machines.restore(2, None)  # The new disk renews the layout.
    machines.start(2)
    machines.await_health(FOUNDERS)
    paths = put_files(machines, 2, "earlier")
    restore_and_grow(machines, snapshots, 4)
    machines.kill(4)
    machines.start(2)
    machines.world.run_for(5)
    machines.start(4)
    assert_served(machines, range(1, 5), paths)
