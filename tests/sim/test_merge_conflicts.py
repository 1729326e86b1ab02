"""Whichever of two merging clusters is older, its settings do not harm the other's files."""

import json

import pytest
from msgspec.structs import replace

from dynamo.config.schema import BootstrapConfig
from dynamo.features.merge_conflicts.rules import describe_conflict
from dynamo.kernel.model.merging.merged_settings import read_settings
from tests.sim.test_cluster_merge import ALL, call, consent, merge, start_interim
from tests.support.machine_fleet import MachineFleet

pytestmark = pytest.mark.long

ALLOW = {
    "Effect": "Allow",
    "Principal": "*",
    "Action": "s3:GetObject",
    "Resource": "arn:aws:s3:::docs/*",
}
HARMFUL = {
    "lifecycle": {
        "Rules": [
            {
                "ID": "a",
                "Status": "Enabled",
                "Filter": {},
                "Expiration": {"Date": "2001-01-01T00:00:00Z"},
            }
        ]
    },
    "policy": json.dumps({"Version": "2012-10-17", "Statement": [ALLOW]}),
}


def find_bucket(machines, machine):
    return machines.view(machine).identity.buckets.get("docs")


def settings_of(machines, machine):
    return read_settings(find_bucket(machines, machine).properties)


def make_trial_bucket(machines, machine):
    machines.create_bucket(machine, "docs", public="read", n=1)
    call(machines, machine, "PUT", "/v1/buckets/docs/settings", HARMFUL)


def make_locked_bucket(machines, machine):
    machines.create_bucket(machine, "docs", conflicts="latest", quorum="strict")
    documents = {"versioning": "Enabled", "object-lock": "on"}
    coordinator = machines.world.node(f"n{machine}").coordinator
    machines.world.schedule.wait(coordinator.change_documents("docs", lambda _: documents))
    machines.put(machine, "docs/file", b"file")


def expire(machines, members):
    for machine in members:
        call(machines, machine, "POST", "/v1/background/lifecycle/hurry")
    machines.world.run_for(15)


def has_problem(machines, machine):
    return "merge_conflict" in json.dumps(call(machines, machine, "GET", "/v1/problems"))


@pytest.mark.parametrize("real_side", ["older", "younger"])
@pytest.mark.parametrize("has_late_member", [False, True])
def test_a_trial_node_expires_publishes_and_unlocks_nothing(real_side, has_late_member):
    machines = MachineFleet(1, 4)
    for is_real in (real_side == "older", real_side != "older"):
        if is_real:
            machines.form_cluster(ALL)
            make_locked_bucket(machines, 1)
        else:
            machines.start(4, seeds=(4,))
            machines.await_health((4,))
            make_trial_bucket(machines, 4)
            machines.kill(4)
    before = settings_of(machines, 1)
    if has_late_member:
        machines.kill(3)
    machines.start(4, seeds=ALL)
    consent(machines, 1)
    machines.world.run_for(20)
    expire(machines, (1, 2))
    assert settings_of(machines, 1) == settings_of(machines, 4) == before
    assert not has_problem(machines, 1)
    check_all_members(machines, before, has_late_member)


@pytest.mark.parametrize("has_late_member", [False, True])
def test_a_member_that_was_configured_while_empty_expires_and_unlocks_nothing(has_late_member):
    members = (*ALL, 4, 5)
    machines = MachineFleet(1, 5)
    machines.form_cluster(members)
    make_locked_bucket(machines, 1)
    before = settings_of(machines, 1)
    machines.world.run_for(5)
    machines.kill(*members)
    machines.restore(4, None)
    machines.start(4, seeds=(4,))
    machines.await_health((4,))
    make_trial_bucket(machines, 4)
    for machine in (1, 2, 5) if has_late_member else (*ALL, 5):
        machines.start(machine)
    machines.world.run_for(20)
    expire(machines, (1, 2))
    assert settings_of(machines, 1) == settings_of(machines, 4) == before
    assert has_problem(machines, 1)
    call(machines, 1, "POST", "/v1/merge-conflicts/docs", {"keep": "older"})
    check_all_members(machines, before, has_late_member)


def check_all_members(machines, before, has_late_member):
    if has_late_member:
        machines.start(3)
    members = range(1, len(machines.world.hosts) + 1)
    machines.await_health(members)
    expire(machines, members)
    for machine in members:
        assert settings_of(machines, machine) == before
        assert machines.get(machine, "docs/file").body == b"file"
        assert not has_problem(machines, machine)


@pytest.mark.parametrize("quorum", ["sloppy", "strict"])
def test_a_store_serves_its_files_while_it_joins_the_ring_of_a_trial_node(quorum):
    machines = MachineFleet(1, 2)
    for machine in (1, 2):
        machines.start(machine, seeds=(machine,))
        machines.await_health((machine,))
        machines.create_bucket(machine, "docs", conflicts="latest", quorum=quorum)
    store, trial = sorted((1, 2), key=lambda machine: machines.view(machine).layout.order)
    machines.put(store, "docs/file", b"file")
    machines.kill(trial)
    machines.start(trial, seeds=(store,))
    stages = set()
    deadline = machines.world.elapsed() + 10
    while not machines.is_healthy((1, 2)) and machines.world.elapsed() < deadline:
        stages.add(machines.view(store).layout.stage)
        assert machines.get(store, "docs/file").body == b"file"
        assert len(call(machines, store, "GET", "/v1/buckets/docs/objects")["objects"]) == 1
    assert stages == {"steady", "coming", "going"}
    machines.wait_until(lambda: not machines.view(trial).hint_holders(), "Reads still waited")


def test_a_rule_expires_interim_files_only_after_the_operator_has_chosen_it():
    """A member has returned empty. Its bucket would yield if nobody had configured it."""
    machines = MachineFleet(1, 3)
    machines.form_cluster(ALL)
    make_trial_bucket(machines, 1)
    before = settings_of(machines, 1)
    start_interim(machines, (2,))
    machines.create_bucket(2, "docs", n=2)
    machines.put(2, "docs/file", b"file")
    merge(machines)
    expire(machines, ALL)
    assert machines.get(1, "docs/file").status == 200
    call(machines, 3, "POST", "/v1/merge-conflicts/docs", {"keep": "older"})
    expire(machines, ALL)
    assert settings_of(machines, 2) == before
    assert machines.get(1, "docs/file").status == 404


def test_empty_nodes_with_slow_clocks_unlock_nothing():
    machines = MachineFleet(1, 3)
    machines.form_cluster((1,))
    make_locked_bucket(machines, 1)
    before = settings_of(machines, 1)
    clocks = [machines.world.hosts[name].wall_clock for name in ("n2", "n3")]
    for clock in clocks:
        clock.jump(-3600)
    start_interim(machines)
    machines.create_bucket(2, "docs")
    for clock in clocks:
        clock.jump(3600)
    machines.kill(2, 3)
    merge(machines)
    assert settings_of(machines, 2) == before
    assert machines.get(2, "docs/file").body == b"file"


def test_the_siblings_of_one_cluster_and_the_versions_of_the_other_stay_readable():
    members = (*ALL, 4, 5)
    machines = MachineFleet(1, 5)
    machines.form_cluster(members)
    make_locked_bucket(machines, 1)
    start_interim(machines, (2, 3), members)
    machines.create_bucket(2, "docs", n=2)
    machines.isolate(2, 25)
    for machine in (2, 3):
        machines.put(machine, "docs/twins", b"%d" % machine, w="1", r="1")
    machines.world.run_for(40)
    before = machines.get(2, "docs/twins")
    assert before.status == 409
    merge(machines, members)
    assert machines.get(1, "docs/twins").status == 409
    assert machines.get(3, "docs/file").body == b"file"
    machines.create_bucket(1, "docs", conflicts="siblings", max_bytes=10**6)


@pytest.mark.parametrize("delay_s", [0, 0.05, 0.1, 5])
def test_a_new_disk_with_bootstrap_keeps_all_settings_and_needs_no_operator(delay_s):
    machines = MachineFleet(1, 3)
    for host in machines.world.hosts.values():
        host.config = replace(host.config, bootstrap=BootstrapConfig(buckets=("docs",)))
    machines.form_cluster(ALL)
    machines.world.run_for(1)
    make_trial_bucket(machines, 1)
    before = settings_of(machines, 1)
    machines.world.run_for(5)
    machines.kill(*ALL)
    machines.restore(2, None)
    machines.start(2, seeds=())
    assert machines.world.run_until(lambda: machines.view(2).layout.lineage != 0, 0.01, 60)
    machines.world.run_for(delay_s)
    merge(machines)
    assert settings_of(machines, 2) == before
    assert describe_conflict(find_bucket(machines, 2)) is None
