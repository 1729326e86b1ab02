"""Stores that collide stay apart until an operator consents."""

import json

import pytest
from msgspec.structs import replace

from dynamo.kernel.model.merging.store_precedence import JOINING_S
from sim.clients.http_client import request_bytes
from sim.world.world import World
from tests.sim.separate_stores import (
    ALL,
    TRIAL,
    await_refusal,
    configure,
    digest_of,
    find_collision,
    is_ready,
    list_codes,
    make_fleet,
    make_stores,
    node,
    send,
    settings_of,
    start,
)
from tests.sim.test_cluster_merge import call
from tests.sim.test_stand_ins import run_dynamo
from tests.support.machine_fleet import MachineFleet

long = pytest.mark.long


@pytest.mark.parametrize(
    ("real", "real_seeds", "trial_seeds", "trial_is_older"),
    [
        ((1,), (), (1,), True),
        pytest.param((1,), (), (1,), False, marks=long),
        pytest.param((1, 2, 3), (1, 2, 3, 4), (1, 2, 3, 4), True, marks=long),
    ],
)
def test_a_used_machine_is_refused_and_neither_store_changes(
    real, real_seeds, trial_seeds, trial_is_older
):
    machines = make_stores(real, real_seeds, trial_is_older)
    machines.start(TRIAL, seeds=trial_seeds)
    digests = [digest_of(machines, machine) for machine in (1, TRIAL)]
    for restarted in ((), real, (TRIAL,), (TRIAL, *real)):
        machines.kill(*restarted)
        for machine in restarted:
            machines.start(machine)
            assert not machines.world.run_until(lambda: machines.is_serving(TRIAL), 0.01, 12)
        assert not machines.world.run_until(lambda: machines.is_serving(TRIAL), 0.01, 3)
        await_refusal(machines, 1, TRIAL)
        assert [is_ready(machines, m) for m in (*real, TRIAL)] == [*[True] * len(real), False]
        assert [digest_of(machines, machine) for machine in (1, TRIAL)] == digests
        assert [member.name for member in machines.view(1).members()] == [f"n{m}" for m in real]
        assert machines.get(1, "docs/file").body == b"real"
        assert machines.get(TRIAL, "docs/file").status == 503
    for machine in (1, TRIAL):
        problem = json.dumps(find_collision(machines, machine))
        assert "the access key 'root', and the bucket 'docs'" in problem
        assert "--keep" not in problem
        assert "about 1 file. Its buckets: 'docs'." in problem


@long
def test_a_single_node_with_the_same_seeds_goes_on_after_restarts():
    machines = make_stores()
    machines.kill(1)
    start(machines, (1,), (1, TRIAL))
    machines.start(TRIAL, seeds=(1, TRIAL))
    await_refusal(machines, 1, TRIAL)
    for trial_seeds in ((1, TRIAL), ()):
        machines.kill(1, TRIAL)
        machines.start(TRIAL, seeds=trial_seeds)
        machines.world.run_for(30)
        start(machines, (1,), None)
        assert is_ready(machines, TRIAL) == (not trial_seeds)


@long
def test_a_newcomer_stops_serving_when_the_store_that_was_down_returns():
    machines = make_stores()
    machines.kill(1)
    start(machines, (TRIAL,), (1,))
    start(machines, (1,), None)
    await_refusal(machines, 1, TRIAL)
    assert [is_ready(machines, machine) for machine in (1, TRIAL)] == [True, False]


@long
def test_two_nodes_that_start_together_both_wait_until_one_is_emptied():
    machines = make_stores()
    machines.kill(1)
    for machine in (1, TRIAL):
        machines.start(machine, seeds=(1, TRIAL))
    await_refusal(machines, 1, TRIAL)
    machines.world.run_for(30)
    assert not is_ready(machines, 1)
    assert not is_ready(machines, TRIAL)
    assert "seed_vetoed" not in list_codes(machines, 1)
    machines.restore(TRIAL, None)
    machines.start(TRIAL)
    machines.await_health((1, TRIAL))
    assert machines.get(TRIAL, "docs/file").body == b"real"


@pytest.mark.parametrize("way_out", ["empty", "alone"])
def test_a_refusal_ends_when_the_newcomer_is_emptied_or_runs_alone(way_out):
    machines = make_stores()
    machines.start(TRIAL, seeds=(1,))
    await_refusal(machines, 1, TRIAL)
    machines.restore(TRIAL, None if way_out == "empty" else machines.snapshot(TRIAL))
    start(machines, (TRIAL,), (1,) if way_out == "empty" else ())
    machines.wait_until(lambda: not find_collision(machines, 1), "The problem stayed")
    assert machines.get(TRIAL, "docs/file").body == (b"real" if way_out == "empty" else b"trial")
    assert not find_collision(machines, TRIAL)


@long
@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_refusal_ends_when_the_cluster_that_has_refused_is_emptied(is_restarted):
    machines = make_fleet(3)
    start(machines, (1,), ())
    machines.put(1, "docs/real", b"real")
    machines.kill(1)
    start(machines, (2, 3), (2, 3))
    configure(machines, 2, cors="[]")
    for host in machines.world.hosts.values():
        host.wall_clock.jump(600)
    machines.start(1, seeds=ALL)
    await_refusal(machines, 1)
    facts = find_collision(machines, 1)["means"]
    assert "n1 is 10 min old, and has about 1 file." in facts
    assert "n2 and n3 is 10 min old, and has about 0 files." in facts
    if is_restarted:
        machines.kill(1)
    for machine in (2, 3):
        machines.restore(machine, None)
    for machine in (2, 3):
        machines.start(machine, seeds=ALL)
    machines.world.run_for(15)
    if is_restarted:
        machines.start(1)
    machines.await_health(ALL)
    machines.world.run_for(15)
    assert machines.get(3, "docs/real").body == b"real"


@long
def test_members_that_have_just_joined_go_on_when_a_used_machine_answers_as_their_seed():
    machines = make_stores()
    start(machines, (2, 3), (1, TRIAL))
    machines.await_health(ALL)
    machines.kill(1)
    start(machines, (TRIAL,), ())
    await_refusal(machines, 2, 3)
    assert [machines.get(machine, "docs/file").body for machine in (2, 3)] == [b"real"] * 2
    assert "about 1 file (no answer from n1)" in find_collision(machines, 2)["means"]


@long
@pytest.mark.parametrize("real_seeds", [(), ALL], ids=str)
def test_a_used_cluster_that_starts_does_not_stop_a_single_node_that_serves(real_seeds):
    machines = make_stores()
    start(machines, (2, 3), (2, 3))
    machines.put(2, "docs/file", b"trial")
    machines.kill(*ALL)
    start(machines, (1,), real_seeds)
    machines.world.run_for(15)
    for machine in (2, 3):
        machines.start(machine, seeds=ALL)
    await_refusal(machines, *ALL)
    machines.world.run_for(10)
    assert [is_ready(machines, machine) for machine in ALL] == [True, False, False]


@long
def test_all_processes_of_a_refused_host_wait():
    world = World(1, 2, settings={"cluster": {"partitions": 8}}, processes={"n2": 2})
    machines = MachineFleet(1, 2, world)
    world.start("n2/2")
    for machine in (1, 2):
        start(machines, (machine,), ())
        machines.create_bucket(machine, "docs")
        machines.put(machine, "docs/file", b"text")
    machines.wait_until(lambda: machines.view(2).layout.in_ring("n2/2"), "n2/2 did not join")
    for name in ("n2", "n2/2"):
        world.kill(name)
    machines.start(2, seeds=(1,))
    world.start("n2/2")
    await_refusal(machines, 1, 2)
    assert not world.run_until(lambda: world.node("n2/2").view.joined, 0.1, 15)
    call(machines, 1, "POST", "/v1/cluster/merge", {"keep": "n1"})
    views = [world.node(name).view for name in world.names]
    machines.wait_until(
        lambda: all(view.joined and len(view.ring.members) == 3 for view in views), "No merge"
    )


@long
def test_every_process_of_a_host_reports_a_collision():
    world = World(1, 2, settings={"cluster": {"partitions": 8}}, processes={"n1": 2})
    machines = MachineFleet(1, 2, world)
    world.start("n1/2")
    for machine in (1, 2):
        start(machines, (machine,), ())
        machines.create_bucket(machine, "docs")
        machines.put(machine, "docs/file", b"text")
    machines.wait_until(lambda: machines.view(1).layout.in_ring("n1/2"), "n1/2 did not join")
    machines.kill(2)
    machines.start(2, seeds=(1,))
    await_refusal(machines, 1, 2)
    assert not world.node("n1/2").view.meetings.list_refused()
    request = request_bytes(b"GET", b"/v1/problems", [], b"")
    pending = machines.http_client.send(world.address("n1/2"), request, timeout_s=5, ending="close")
    assert b"store_collision" in world.schedule.wait(pending).body


@long
def test_an_empty_node_with_a_seed_in_each_store_is_a_member_of_only_one():
    machines = make_stores()
    start(machines, (TRIAL,), ())
    digests = [digest_of(machines, machine) for machine in (1, TRIAL)]
    machines.start(2, seeds=(1, TRIAL))
    machines.wait_until(lambda: machines.view(2).meetings.list_refused(), "No refusal")
    machines.world.run_for(15)
    assert find_collision(machines, 2)
    assert sorted(len(machines.view(machine).members()) for machine in (1, TRIAL)) == [1, 2]
    assert [digest_of(machines, machine) for machine in (1, TRIAL)] == digests


@long
def test_an_empty_node_with_the_same_seeds_does_not_join_the_refused_machine():
    machines = make_stores()
    machines.start(TRIAL, seeds=(1, TRIAL))
    await_refusal(machines, 1, TRIAL)
    machines.kill(1)
    machines.start(2, seeds=(1, TRIAL))
    machines.world.run_for(20)
    assert not machines.view(2).layout.version
    machines.start(1)
    machines.await_health((1, 2))
    assert not is_ready(machines, TRIAL)


@pytest.mark.parametrize(
    ("asked", "trial_is_older"), [(TRIAL, True), pytest.param(2, False, marks=long)]
)
def test_consent_keeps_the_named_side_and_existing_locks(asked, trial_is_older):
    real = (1,) if asked == TRIAL else (1, 2)
    machines = make_stores(real, real, trial_is_older)
    settings = settings_of(machines, 1)
    machines.start(TRIAL, seeds=(1,))
    await_refusal(machines, 1, TRIAL)
    digest = digest_of(machines, asked)
    effects = " ".join(call(machines, asked, "GET", "/v1/cluster/merge?keep=n1")["effects"])
    assert "those of n1 stay: cors, object-lock, public, versioning" in effects
    assert "access key 'root' of n4 is replaced by that of n1" in effects
    assert send(machines, asked, "POST", "/v1/cluster/merge", {"keep": "n9"})[0] == 409
    assert digest_of(machines, asked) == digest
    call(machines, asked, "POST", "/v1/cluster/merge", {"keep": "n1"})
    machines.await_health((*real, TRIAL))
    machines.world.run_for(15)
    for machine in (*real, TRIAL):
        lasting_settings = {"versioning": "Enabled", "object-lock": "on"}
        assert settings_of(machines, machine) == settings | lasting_settings
        assert (
            node(machines, machine).features.access.keys.secrets_of("root", 0)[0] == "root-secret"
        )
        assert machines.get(machine, "docs/own").body == b"own"
        assert not find_collision(machines, machine)
    machines.put(1, "docs/new", b"new")
    for name, status in (("locked", 403), ("new", 204)):
        (version,) = call(machines, 1, "GET", f"/v1/buckets/docs/versions/{name}")["versions"]
        path = f"/v1/buckets/docs/versions/{name}?version={version['id']}"
        assert send(machines, 1, "DELETE", path)[0] == status
    assert send(machines, asked, "GET", "/v1/cluster/merge")[0] == 404


@long
def test_consent_needs_no_majority():
    machines = make_stores((1, 2, 3), (1, 2, 3))
    settings = settings_of(machines, 1)
    machines.kill(2, 3)
    machines.start(TRIAL, seeds=(1,))
    await_refusal(machines, 1, TRIAL)
    call(machines, 1, "POST", "/v1/cluster/merge", {"keep": "n1"})
    machines.world.run_for(5)
    assert settings_of(machines, TRIAL).items() >= settings.items()
    for machine in (2, 3):
        machines.start(machine)
    machines.await_health((1, 2, 3, TRIAL))
    assert settings_of(machines, 3) == settings_of(machines, TRIAL)
    assert "public" not in settings_of(machines, 3)


@long
def test_a_namesake_with_files_replaces_a_member_that_is_down_only_with_consent():
    machines = make_fleet()
    hosts = machines.world.hosts
    hosts["n4"].config = replace(hosts["n4"].config, bootstrap=hosts["n1"].config.bootstrap)
    start(machines, ALL, ALL)
    machines.await_health(ALL)
    machines.put(1, "docs/real", b"real")
    machines.kill(1)
    machines.start(4, "n1", ())
    machines.world.run_for(15)
    machines.put(4, "docs/new", b"new")
    machines.kill(4)
    machines.start(4, seeds=(2, 3))
    await_refusal(machines, 2, 4)
    call(machines, 2, "POST", "/v1/cluster/merge", {"keep": "n2"})
    machines.await_health((2, 3, 4))
    machines.world.run_for(15)
    assert [machines.get(3, f"docs/{key}").body for key in ("real", "new")] == [b"real", b"new"]


def test_consent_is_refused_if_it_would_displace_a_node_of_the_same_name():
    machines = make_fleet(2)
    for machine in (1, 2):
        machines.start(machine, "n1", ())
        machines.wait_until(lambda m=machine: is_ready(machines, m), "Not ready")
        machines.put(machine, "docs/file", b"%d" % machine)
    machines.kill(2)
    machines.start(2, seeds=(1,))
    await_refusal(machines, 1, 2)
    status, error = send(machines, 1, "POST", "/v1/cluster/merge", {"keep": "n1"})
    assert (status, "Both stores have a node named n1" in error["detail"]) == (409, True)
    assert machines.get(1, "docs/file").body == b"1"


def test_the_rules_of_a_newcomer_do_not_reach_a_bucket_that_is_still_empty():
    machines = make_fleet()
    start(machines, (TRIAL,), ())
    machines.create_bucket(TRIAL, "docs", conflicts="latest", public="read")
    machines.kill(TRIAL)
    start(machines, (1,), ())
    machines.start(TRIAL, seeds=(1,))
    await_refusal(machines, 1, TRIAL)
    assert "public" not in settings_of(machines, 1)


def test_stores_with_nothing_in_common_merge_only_with_consent():
    machines = make_fleet(2, bootstrap=False)
    for machine in (1, 2):
        start(machines, (machine,), ())
        machines.create_bucket(machine, f"b{machine}", max_bytes=10**6)
        machines.put(machine, f"b{machine}/file", b"text")
    digests = [digest_of(machines, machine) for machine in (1, 2)]
    machines.kill(2)
    machines.start(2, seeds=(1,))
    await_refusal(machines, 1, 2)
    machines.world.run_for(15)
    assert "They share no name" in find_collision(machines, 1)["says"]
    assert "They share no name" in call(machines, 2, "GET", "/v1/cluster/merge")["collisions"]
    assert [digest_of(machines, machine) for machine in (1, 2)] == digests
    assert [machines.get(3 - m, f"b{m}/file").status for m in (1, 2)] == [503, 404]
    call(machines, 1, "POST", "/v1/cluster/merge", {"keep": "n1"})
    machines.await_health((1, 2))
    machines.world.run_for(5)
    assert [machines.get(3 - m, f"b{m}/file").status for m in (1, 2)] == [200, 200]
    assert machines.view(1).identity.buckets.get("b2").properties.max_bytes == 10**6


@pytest.mark.parametrize("joiner", [1, pytest.param(TRIAL, marks=long)], ids=["used", "blank"])
@pytest.mark.parametrize("is_blank_older", [True, pytest.param(False, marks=long)])
def test_a_blank_store_yields_whichever_side_joins_the_other(is_blank_older, joiner):
    machines = make_fleet()
    for machine in (TRIAL, 1) if is_blank_older else (1, TRIAL):
        start(machines, (machine,), ())
    machines.put(1, "docs/file", b"real")
    machines.kill(joiner)
    machines.start(joiner, seeds=(1 + TRIAL - joiner,))
    machines.await_health((1, TRIAL))
    machines.world.run_for(5)
    assert machines.get(TRIAL, "docs/file").body == b"real"
    assert node(machines, TRIAL).features.access.keys.secrets_of("root", 0)[0] == "root-secret"


def test_a_newcomer_that_waits_does_not_keep_the_cluster_from_being_healthy():
    machines = make_stores()
    machines.start(TRIAL, seeds=(1,))
    await_refusal(machines, 1, TRIAL)
    assert not any("seed_vetoed" in list_codes(machines, machine) for machine in (1, TRIAL))
    assert run_dynamo(machines, 1, "wait --timeout 5s").exit_code == 0


@pytest.mark.parametrize(
    "cause", ["old seeds", pytest.param("a cluster has a lone seed", marks=long)]
)
def test_no_node_is_called_healthy_while_both_stores_serve(cause):
    if cause == "old seeds":
        real = (1,)
        machines = make_stores()
        machines.kill(1)
        start(machines, real, (TRIAL,))
        machines.world.run_for(JOINING_S)
    else:
        real = ALL
        machines = make_stores()
        start(machines, (2, 3), (1, TRIAL))
        machines.await_health(ALL)
    start(machines, (TRIAL,), ())
    members = (*real, TRIAL)
    await_refusal(machines, real[-1], TRIAL)
    assert "seed_vetoed" in list_codes(machines, TRIAL)
    for machine in members:
        assert is_ready(machines, machine)
        result = run_dynamo(machines, machine, "wait --timeout 5s")
        assert (result.exit_code, "serves beside another store" in result.output) == (1, True)
    call(machines, TRIAL, "POST", "/v1/cluster/merge", {"keep": "n1"})
    machines.await_health(members)
    assert run_dynamo(machines, 1, "wait").exit_code == 0
    assert not any("seed_vetoed" in list_codes(machines, machine) for machine in members)
