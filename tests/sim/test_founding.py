"""An empty node founds a cluster only when all of its seeds have answered, and none has a store."""

from random import Random

import pytest
from twisted.logger import capturedLogs, formatEvent

from sim.clients.http_client import request_bytes
from sim.world.world import World
from tests.sim.separate_stores import ALL, is_ready, make_fleet, send, start
from tests.sim.test_stand_ins import run_dynamo
from tests.support.machine_fleet import MachineFleet
from tests.support.random_seeds import make_seeds

long = pytest.mark.long

PATIENCE_S = 15.0
"""Longer than a node with a store waits for its seeds, and than it takes to log a problem."""


def address_of(machines, machine):
    return str(machines.world.hosts[f"n{machine}"].config.listen.cluster)


def create_only(machines, machine, key):
    path = f"/v1/buckets/docs/objects/{key}".encode()
    return machines.send(machine, request_bytes(b"PUT", path, [(b"If-None-Match", b"*")], b"new"))


def assert_waiting(machines, waiting, silent):
    machines.world.run_for(PATIENCE_S)
    for machine in waiting:
        assert not machines.view(machine).layout.version
        status, report = send(machines, machine, "GET", "/readyz")
        assert status == 503
        assert f"The seed {address_of(machines, silent)} has not answered" in report["detail"]
        assert machines.get(machine, "docs/state").status == 503
        assert create_only(machines, machine, "state").status == 503


def assert_one_store(machines, members):
    """Wait for health. No node may miss the file meanwhile, or have been in another store."""

    def has_recovered():
        for machine in members:
            response = machines.get(machine, "docs/state", r="1")
            assert response.status == 503 or response.body == b"real"
        return machines.is_healthy(members)

    machines.wait_until(has_recovered, "The nodes did not join")
    assert [create_only(machines, m, "state").status for m in members] == [412] * len(members)
    assert not any(machines.view(m).identity.standing.seeds.founded_at_ms for m in members[1:])


def store_state(machines, members):
    start(machines, members, members)
    machines.await_health(members)
    machines.put(members[0], "docs/state", b"real", w=str(len(members)))
    machines.kill(*members)
    for machine in members[1:]:
        machines.restore(machine, None)


@pytest.mark.parametrize("members", [(1,), ALL], ids=["growth", "missing volumes"])
def test_empty_nodes_wait_for_the_seed_that_has_the_data(members):
    machines = make_fleet(3)
    store_state(machines, members)
    for _ in range(2):  # A restart must not make them forget that they may have lost a disk.
        machines.kill(2, 3)
        for machine in (2, 3):
            machines.start(machine, seeds=ALL)
        assert_waiting(machines, (2, 3), silent=1)
    machines.start(1, seeds=ALL)
    assert_one_store(machines, ALL)
    machines.kill(1)
    assert machines.get(2, "docs/state").body == b"real"


@pytest.mark.parametrize("seeds", [{2: (3,), 3: (1,)}, {2: (1,), 3: (2,)}], ids=str)
def test_the_seeds_of_a_seed_count(seeds):
    machines = make_fleet(3)
    store_state(machines, ALL)
    for machine in (2, 3):
        machines.start(machine, seeds=seeds[machine])
    assert_waiting(machines, (2, 3), silent=1)
    machines.start(1)
    assert_one_store(machines, ALL)


def test_a_seed_that_has_answered_and_stopped_is_silent_again():
    """It has started without its volume, and the operator stops it to mount that."""
    machines = make_fleet(3)
    store_state(machines, ALL)
    volume = machines.snapshot(1)
    machines.restore(1, None)
    for machine in (1, 2):
        machines.start(machine, seeds=ALL)
    assert_waiting(machines, (1, 2), silent=3)
    machines.restore(1, volume)
    machines.start(3, seeds=(2,))
    assert_waiting(machines, (2, 3), silent=1)
    machines.start(1)
    assert_one_store(machines, ALL)


@long
def test_the_other_processes_of_a_host_wait_too():
    world = World(1, 3, settings={"cluster": {"partitions": 8}}, processes={"n2": 2, "n3": 2})
    machines = MachineFleet(1, 3, world)
    for machine in (2, 3):
        machines.start(machine, seeds=ALL)
        world.start(f"n{machine}/2")
    assert_waiting(machines, (2, 3), silent=1)
    assert not any(world.node(name).node_state.actor for name in ("n2", "n2/2", "n3", "n3/2"))
    machines.start(1, seeds=ALL)
    views = [world.node(name).view for name in world.names]
    machines.wait_until(
        lambda: all(view.joined and len(view.ring.members) == len(views) for view in views),
        "The processes did not join",
    )


def test_the_log_and_the_command_name_the_silent_seed_and_their_advice_works():
    machines = make_fleet(3)
    for machine in (1, 2):
        machines.start(machine, seeds=ALL)
    with capturedLogs() as log_events:
        assert_waiting(machines, (1, 2), silent=3)
    result = run_dynamo(machines, 1, "wait --timeout 2s")
    assert result.exit_code != 0
    logged = [text for text in map(formatEvent, log_events) if "has not answered" in text]
    assert len(logged) == 2, "each node says it once"
    for text in (*logged, " ".join(result.output.split())):
        assert address_of(machines, 3) in text
        assert "Start each silent seed" in text
        assert "off cluster.seeds instead, and restart the nodes that list it: n1 and n2" in text
    for machine in (1, 2):
        machines.kill(machine)
        machines.start(machine, seeds=(1, 2))
    machines.await_health((1, 2))


@pytest.mark.parametrize("seeds", [(1,), (1, 3)], ids=str)
def test_an_empty_node_that_was_met_can_be_taken_off_the_list_too(seeds):
    machines = make_fleet(3)
    for machine in (1, 2):
        machines.start(machine, seeds=ALL)
    assert_waiting(machines, (1, 2), silent=3)
    machines.kill(1, 2)
    for machine in seeds:
        machines.start(machine, seeds=seeds)
    machines.wait_until(lambda: all(map(machines.is_serving, seeds)), "No cluster was founded")


def test_one_seed_is_enough_to_join():
    machines = make_fleet(3)
    start(machines, (1,), ())
    machines.start(2, seeds=ALL)
    assert machines.world.run_until(lambda: is_ready(machines, 2), 0.1, 2)


def test_a_node_without_seeds_waits_for_nobody():
    """Its disk is slow, so the nodes that wait for n3 find it before it has founded its cluster."""
    machines = make_fleet(4, bootstrap=False)
    machines.start(1, seeds=(2, 3, 4))
    machines.start(2, seeds=(1, 4))
    machines.world.run_for(5)
    drive = machines.world.hosts["n4"].drive
    machines.start(4, seeds=())
    drive.slowdown = 2000
    assert machines.world.run_until(lambda: len(machines.view(4).peers.by_name) == 2, 0.1, 30)
    assert not machines.view(4).layout.version
    drive.slowdown = 1
    machines.await_health((1, 2, 4))


@pytest.mark.parametrize("attempt", make_seeds(range(6), 1, in_ci=1))
@pytest.mark.parametrize(
    ("count", "seed_count"),
    [
        (3, 3),
        *(pytest.param(*counts, marks=long) for counts in ((5, 3), (5, 5), (12, 3), (12, 12))),
    ],
)
def test_nodes_form_one_cluster_in_any_order_as_soon_as_the_last_seed_is_up(
    count, seed_count, attempt
):
    machines = make_fleet(count, bootstrap=False)
    members = tuple(range(1, count + 1))
    seeds = members[:seed_count]
    rng = Random(attempt)
    started = []
    for machine in rng.sample(members, count):
        machines.start(machine, seeds=seeds)
        started.append(machine)
        if set(seeds) <= set(started):
            assert machines.world.run_until(lambda: all(map(machines.is_serving, seeds)), 0.1, 6)
        else:
            machines.world.run_for(rng.choice((0, 0.3, 5)))
            assert not any(machines.view(m).layout.version for m in started)
    machines.await_health(members)
    assert not any(machines.view(m).identity.standing.merged_at_ms for m in members)
    assert len({machines.view(m).layout.lineage for m in members}) == 1
