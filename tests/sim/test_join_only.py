"""A node with `cluster.join_only` waits for an existing cluster, and never founds one."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from dynamo.kernel.membership.peer_table import PeerTable
from dynamo.kernel.ring.ring import RingMember
from sim.clients.http_client import request_bytes
from sim.world.world import World
from tests.support.machine_fleet import MachineFleet

ALL = (1, 2, 3)
PATIENCE_S = 20.0
"""Longer than empty nodes take to found a cluster, and than a node waits for its seeds."""


def set_join_only(machines, *numbers, value=True):
    for name, host in machines.world.hosts.items():
        if int(name.partition("/")[0][1:]) in numbers:
            cluster = replace(host.config.cluster, join_only=value)
            host.config = replace(host.config, cluster=cluster)


def start(machines, *numbers):
    for machine in numbers:
        machines.start(machine, seeds=ALL)


def assert_waiting(machines, *numbers):
    machines.world.run_until(lambda: False, PATIENCE_S, PATIENCE_S)
    for machine in numbers:
        assert not machines.view(machine).layout.version
        assert machines.get(machine, "docs/logo").status == 503
        response = machines.send(machine, request_bytes(b"GET", b"/readyz", [], b""))
        assert response.status == 503
        assert b"Start a node that has the data" in response.body


def store_logo(machines, members):
    machines.form_cluster(members)
    machines.create_bucket(1, "docs")
    machines.put(1, "docs/logo", b"real", w=str(len(members)))
    machines.kill(*members)


def assert_logo_is_never_missing(machines):
    def has_recovered():
        for machine in ALL:
            response = machines.get(machine, "docs/logo", r="1")
            assert response.status == 503 or response.body == b"real"
        return machines.is_healthy(ALL)

    machines.wait_until(has_recovered, "The nodes did not join")


def test_new_nodes_wait_while_the_only_member_is_down():
    machines = MachineFleet(1, 3)
    store_logo(machines, (1,))
    set_join_only(machines, 2, 3)
    start(machines, 2, 3)
    assert_waiting(machines, 2, 3)
    start(machines, 1)
    assert_logo_is_never_missing(machines)


@pytest.mark.parametrize("remembering", [(1,), (1, 2)])
def test_a_node_that_remembers_its_store_keeps_empty_nodes_from_founding_another(remembering):
    machines = MachineFleet(1, 3)
    store_logo(machines, ALL)
    for machine in remembering:
        host = machines.world.hosts[f"n{machine}"]
        host.config = replace(host.config, earlier_store=Path("/etc/node.store"))
    for machine in (1, 2):
        machines.restore(machine, None)
        machines.start(machine, seeds=(1,))
    machines.world.run_until(lambda: False, PATIENCE_S, PATIENCE_S)
    assert [machines.get(machine, "docs/logo").status for machine in (1, 2)] == [503, 503]
    assert b"delete /etc/node.store" in machines.get(1, "docs/logo").body
    machines.start(3, seeds=(1,))
    assert_logo_is_never_missing(machines)


def test_a_waiting_node_does_not_call_the_admin_token_wrong():
    machines = MachineFleet(
        1, 3, World(1, 3, settings={"access": "keys", "tls": {"required": False}})
    )
    set_join_only(machines, 2)
    start(machines, 2)
    headers = [(b"Authorization", b"Bearer " + 32 * b"a")]
    response = machines.send(2, request_bytes(b"GET", b"/v1/cluster", headers, b""))
    assert response.status == 503
    assert b"Start a node that has the data" in response.body


def test_replacements_recover_their_data_even_if_they_restart_while_they_wait():
    machines = MachineFleet(1, 3)
    store_logo(machines, ALL)
    set_join_only(machines, *ALL)
    for machine in (2, 3):
        machines.restore(machine, None)
    for _ in range(2):
        machines.kill(2, 3)
        start(machines, 2, 3)
        assert_waiting(machines, 2, 3)
    start(machines, 1)
    state = machines.world.node("n2").node_state
    assert machines.world.run_until(lambda: state.is_refilling, 0.01, PATIENCE_S)
    assert_logo_is_never_missing(machines)
    machines.kill(1)
    assert machines.get(2, "docs/logo").body == b"real"


@pytest.mark.long
def test_a_replacement_without_seeds_waits_until_its_cluster_finds_it():
    machines = MachineFleet(1, 3)
    store_logo(machines, ALL)
    machines.restore(1, None)
    set_join_only(machines, 1)
    machines.start(1, seeds=())
    assert_waiting(machines, 1)
    start(machines, 2, 3)
    assert_logo_is_never_missing(machines)


@pytest.mark.parametrize("join_only", [(), (1,), (2,)])
def test_a_first_start_works_if_some_nodes_only_join(join_only):
    machines = MachineFleet(1, 3)
    set_join_only(machines, *join_only)
    start(machines, *ALL)
    machines.await_health(ALL)


@pytest.mark.long
def test_waiting_nodes_get_a_new_cluster_once_one_of_them_drops_the_setting():
    machines = MachineFleet(1, 3)
    set_join_only(machines, *ALL)
    start(machines, *ALL)
    assert_waiting(machines, *ALL)
    machines.kill(3)
    set_join_only(machines, 3, value=False)
    start(machines, 3)
    machines.await_health(ALL)


@pytest.mark.parametrize("has_actors", [False, True])
def test_a_node_that_ignores_the_setting_cannot_found_a_cluster_with_it(monkeypatch, has_actors):
    """A node has an actor id but no layout if it got the setting after an unfinished start."""
    machines = MachineFleet(1, 3)
    if has_actors:
        monkeypatch.setattr(PeerTable, "founders", lambda self, me, **_: [])
        start(machines, *ALL)
        machines.wait_until(lambda: machines.view(2).readiness.has_started, "n2 did not start")
        machines.kill(*ALL)
    founders = [RingMember(name, "z1", 1.0) for name in ("n1", "n2")]
    monkeypatch.setattr(PeerTable, "founders", lambda self, me, **_: founders)
    set_join_only(machines, 2)
    start(machines, *ALL)
    assert_waiting(machines, 2)


@pytest.mark.long
@pytest.mark.parametrize("has_data", [False, True])
def test_hosts_with_several_processes_wait_and_join(has_data):
    settings = {"cluster": {"partitions": 8}}
    world = World(1, 3, settings=settings, processes={"n2": 2, "n3": 2})
    machines = MachineFleet(1, 3, world)
    if has_data:
        store_logo(machines, (1,))
    set_join_only(machines, 2, 3)
    start(machines, 2, 3)
    for name in ("n2/2", "n3/2"):
        world.start(name)
    assert_waiting(machines, 2, 3)
    start(machines, 1)
    views = [world.node(name).view for name in world.names]
    machines.wait_until(
        lambda: all(view.joined and len(view.ring.members) == len(views) for view in views),
        "The processes did not join",
    )
    assert not has_data or machines.get(2, "docs/logo").body == b"real"
