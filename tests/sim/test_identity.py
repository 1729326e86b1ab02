"""A member is a data directory, and a cluster is more than its name."""

import json

import pytest

from dynamo.kernel.storage.directory.decisions import KEEP_RECORDS, RECLAIM_NAME, SET_ASIDE_RECORDS
from dynamo.kernel.storage.records import purge_journal, set_aside
from sim.clients.http_client import request_bytes
from tests.sim.test_cluster_merge import consent
from tests.support.machine_fleet import MachineFleet

pytestmark = pytest.mark.long

PATHS = [f"b/k{number}" for number in range(8)]
ALL = (1, 2, 3)


@pytest.fixture
def machines():
    """Three nodes with the files `PATHS` and b/stays, and five spare machines."""
    machines = MachineFleet(1, 8)
    machines.form_cluster(ALL)
    machines.create_bucket(1, "b")
    for path in (*PATHS, "b/stays"):
        machines.put(1, path, path.encode() * 100, w="3")
    machines.world.run_for(3)
    return machines


def purge(machines, members=ALL, paths=PATHS):
    machines.await_health(members)
    for path in paths:
        machines.delete(members[0], path)
    machines.await_tombstone_purge(members)


def served(machines, machine, paths=PATHS):
    return [path for path in paths if machines.get(machine, path).status == 200]


def count_set_aside(machines, machine):
    return set_aside.read_totals(machines.world.hosts[f"n{machine}"].drive.view()).files


def problems(machines, machine):
    response = machines.send(machine, request_bytes(b"GET", b"/v1/problems", []))
    return {problem["code"]: problem for problem in json.loads(response.body)["problems"]}


def fill_single(machines):
    """Store files without a second replica, and return their paths."""
    machines.create_bucket(1, "single", n=1)
    paths = [f"single/k{number}" for number in range(12)]
    for path in paths:
        machines.put(1, path, b"only copy")
    return paths


def replace_n3(machines):
    machines.kill(3)
    machines.start(4, "n3", [1, 2])
    purge(machines, (1, 2, 4))


# Replaced directories.


@pytest.mark.parametrize("stopped", [(), (4,), (1, 2, 4)])
def test_a_replaced_directory_is_fenced_whatever_the_order_of_starts(machines, stopped):
    replace_n3(machines)
    machines.kill(*stopped)
    machines.world.run_for(10)
    for machine in (3, *stopped):
        machines.start(machine)
        machines.world.run_for(8)
    machines.await_health((1, 2, 4))
    assert served(machines, 1) == served(machines, 3) == []
    assert "is a former data directory of n3" in machines.view(3).not_joined_reason()
    machines.kill(1, 2, 3, 4)
    assert not machines.start(3)


def test_a_node_that_has_run_since_its_first_start_is_fenced_too(machines):
    machines.world.run_for(40)
    machines.isolate(3, 40)
    machines.start(4, "n3", [1, 2])
    machines.world.run_for(10)
    purge(machines, (1, 2, 4))
    machines.kill(4)
    machines.world.run_for(60)
    assert "is a former data directory" in machines.view(3).not_joined_reason()
    assert list(problems(machines, 3)) == ["directory_replaced"]


def test_an_operator_gives_the_name_back_if_the_replacement_is_lost(machines):
    replace_n3(machines)
    machines.start(3)
    machines.world.run_for(3)
    machines.kill(3, 4)
    machines.world.run_for(10)
    machines.touch(3, RECLAIM_NAME)
    machines.start(3)
    machines.await_health(ALL)
    assert served(machines, 3, [*PATHS, "b/stays"]) == ["b/stays"]


def test_a_replacement_takes_the_name_although_all_peers_have_just_restarted(machines):
    machines.world.run_for(5)
    machines.kill(*ALL)
    for machine in (1, 2):
        machines.start(machine)
    machines.start(4, "n3", [1, 2])
    machines.await_health((1, 2, 4))
    machines.start(3)
    machines.world.run_for(10)
    assert (machines.is_serving(3), machines.is_serving(4)) == (False, True)


def replace_n3_twice(machines):
    """Leave n3 on machine 5, with an incarnation that exceeds the first by two takeovers."""
    for old, new in ((3, 4), (4, 5)):
        machines.kill(old)
        machines.start(new, "n3", [1, 2])
        machines.await_health((1, 2, new))
    machines.world.run_for(5)


def test_a_directory_that_was_replaced_twice_is_fenced_while_its_successor_is_down(machines):
    replace_n3_twice(machines)
    machines.kill(5)
    machines.world.run_for(10)
    machines.start(3)
    machines.world.run_for(10)
    assert list(problems(machines, 3)) == ["directory_replaced"]


def test_a_replacement_that_claimed_its_name_too_early_is_told_how_to_get_it(machines):
    """n2 has not heard of the holder since its start, so the newcomer thinks the name is free."""
    replace_n3_twice(machines)
    machines.kill(2)
    machines.isolate(2, 20, 1, 5)
    machines.start(2)
    machines.world.run_for(0.1)
    machines.start(6, "n3", [1, 2])
    machines.world.run_for(0.1)
    assert machines.view(6).gossip.swim.me.incarnation == 1
    machines.kill(5)
    machines.world.run_for(30)
    machines.kill(6)
    machines.start(6)
    machines.world.run_for(10)
    assert not machines.is_serving(6)
    assert f"touch /disk/{RECLAIM_NAME}" in problems(machines, 6)["directory_replaced"]["says"]

    machines.kill(6)
    machines.touch(6, RECLAIM_NAME)
    machines.start(6)
    machines.await_health((1, 2, 6))
    assert served(machines, 6) == PATHS


def test_a_volume_that_was_unmounted_for_one_start_loses_nothing(machines):
    paths = fill_single(machines)
    volume = machines.snapshot(3)
    machines.restore(3, None)
    machines.start(3)
    machines.await_health(ALL)
    machines.restore(3, volume)
    machines.start(3)
    machines.await_health(ALL)
    assert served(machines, 1, paths) == paths


@pytest.mark.parametrize("is_original_down", [False, True])
def test_an_outdated_copy_does_not_displace_the_original(machines, is_original_down):
    machines.restore(4, machines.snapshot(3))
    machines.start(3)
    purge(machines)
    if is_original_down:
        machines.kill(3)
    machines.start(4, "n3", [1, 2])
    machines.world.run_for(10)
    if is_original_down:
        machines.start(3)
        machines.world.run_for(10)
    machines.await_health(ALL)
    assert not machines.is_serving(4)
    assert served(machines, 1) == []


def test_a_copy_that_overtakes_the_running_original_does_not_make_it_outdated(machines):
    """The original would wait for the operator, because nobody can confirm its only copies."""
    paths = fill_single(machines)
    machines.restore(4, machines.snapshot(3))
    machines.start(3)
    machines.await_health(ALL)
    machines.start(4, "n3", [1, 2])
    machines.world.run_for(10)
    assert not machines.is_serving(4)
    machines.kill(4)
    machines.world.run_for(60)
    assert machines.view(3).readiness.rollback.is_confirmed
    assert not machines.view(3).admission.was_outdated
    assert served(machines, 3, paths) == paths
    machines.kill(3)
    machines.start(3)
    machines.await_health(ALL)
    assert not machines.view(3).admission.was_outdated


# Rollbacks.


def roll_back(machines, *restored, paths=PATHS):
    """Restore these machines to a time before a purge, and leave them stopped."""
    snapshots = {machine: machines.snapshot(machine) for machine in restored}
    for machine in restored:
        machines.start(machine)
    purge(machines, paths=paths)
    machines.put(1, "b/new", b"new", w="3")
    for machine, snapshot in snapshots.items():
        machines.restore(machine, snapshot)


@pytest.mark.parametrize("restored", [(3,), (2, 3)])
def test_a_rolled_back_node_frees_deleted_files_and_recovers(machines, restored):
    roll_back(machines, *restored)
    for machine in restored:
        machines.start(machine)
    machines.await_health(ALL)
    assert count_set_aside(machines, 3) == 0
    machines.kill(1, 2)
    machines.world.run_for(10)
    statuses = {path: machines.get(3, path, r="1").status for path in (*PATHS, "b/stays", "b/new")}
    assert statuses == {**dict.fromkeys(PATHS, 404), "b/stays": 200, "b/new": 200}


@pytest.mark.parametrize("isolated", [2, 3])
def test_two_rolled_back_nodes_do_not_confirm_each_others_files(machines, isolated):
    """The current node returns last, and reaches only one of them at first."""
    roll_back(machines, 2, 3)
    machines.kill(1)
    for machine in (2, 3):
        machines.start(machine)
    machines.world.run_for(20)
    written = [f"b/restored{number}" for number in range(4)]
    for number, path in enumerate(written):
        machines.put(2 + number % 2, path, b"text")
    machines.isolate(1, 20, isolated)
    machines.start(1)
    machines.world.run_for(30)
    machines.await_health(ALL)
    live = ["b/stays", "b/new", *written]
    assert served(machines, 1, [*PATHS, *live]) == live


def test_old_hints_bring_no_file_back(machines):
    machines.kill(2)
    machines.world.run_for(10)
    machines.put(3, "b/hinted", b"for n2")
    machines.world.run_for(1)
    assert machines.world.node("n3").records.hints.counts
    snapshot = machines.snapshot(3)
    machines.start(2)
    machines.start(3)
    purge(machines, paths=["b/hinted"])
    machines.restore(3, snapshot)
    machines.start(3)
    machines.await_health(ALL)
    machines.wait_until(lambda: not machines.world.node("n3").records.hints.counts, "A hint stayed")
    assert machines.get(2, "b/hinted", r="3").status == 404


def test_a_rollback_is_detected_after_starts_in_isolation(machines):
    """The node's commits overtake those that its peers have seen."""
    roll_back(machines, 3)
    machines.isolate(3, 30)
    machines.start(3)
    machines.world.run_for(15)
    for number in range(200):
        machines.put(3, "b/stays", b"%d" % number, w="1")
    machines.kill(3)
    machines.start(3)
    machines.world.run_for(15)
    machines.await_health(ALL)
    assert served(machines, 1) == []
    assert machines.get(1, "b/stays").body == b"199"


@pytest.mark.parametrize("decision", [KEEP_RECORDS, SET_ASIDE_RECORDS])
def test_a_node_with_only_copies_waits_if_no_journal_has_its_purges(
    machines, decision, monkeypatch
):
    monkeypatch.setattr(purge_journal, "JOURNAL_BYTES_MAX", 0)
    paths = fill_single(machines)
    roll_back(machines, 3)
    machines.start(3)
    machines.world.run_for(60)
    assert not machines.is_serving(3)
    for machine in (1, 3):
        problem = problems(machines, machine)["directory_outdated"]
        assert f"touch /disk/{decision}" in json.dumps(problem)
    assert served(machines, 1, [*PATHS, "b/stays"]) == ["b/stays"]
    machines.put(1, "b/meanwhile", b"text")
    machines.touch(3, decision)
    machines.await_health(ALL)
    assert served(machines, 3) == []
    missing = len(paths) - len(served(machines, 1, paths))
    assert (missing == 0) == (decision == KEEP_RECORDS)
    assert count_set_aside(machines, 3) == len(PATHS) + missing
    assert machines.world.hosts["n3"].data_folder.sizes() == {}


def test_a_node_with_only_copies_needs_no_operator_if_its_deletes_were_purged(machines):
    paths = fill_single(machines)
    roll_back(machines, 3, paths=paths[:6])
    machines.start(3)
    machines.await_health(ALL)
    assert served(machines, 1, paths) == paths[6:]


def test_a_rollback_that_loses_the_only_tombstone_is_not_served(machines):
    paths = fill_single(machines)
    snapshot = machines.snapshot(3)
    machines.start(3)
    machines.await_health(ALL)
    for machine in ALL:
        machines.world.node(f"n{machine}").background.runner.pause("tombstones")
    for path in paths:
        machines.delete(1, path)
    machines.restore(3, snapshot)
    for _ in range(3):
        machines.start(3)
        machines.world.run_for(10)
        assert served(machines, 1, paths) == []
        machines.kill(3)
    machines.touch(3, SET_ASIDE_RECORDS)
    machines.start(3)
    machines.await_health(ALL)
    machines.kill(3)
    machines.start(3)
    machines.await_health(ALL)
    assert not machines.view(3).admission.was_outdated


def test_a_rolled_back_node_waits_until_another_owner_is_up(machines):
    roll_back(machines, 3)
    machines.start(3)
    machines.world.schedule.run_while(lambda: not machines.view(3).admission.is_outdated, 1e9)
    machines.kill(1, 2)
    machines.world.run_for(30)
    assert (machines.is_serving(3), count_set_aside(machines, 3)) == (False, 0)
    machines.start(1)
    machines.wait_until(lambda: machines.is_serving(3), "n3 did not recover")
    assert served(machines, 3) == []


def test_a_whole_cluster_is_restored_from_snapshots_of_different_times(machines):
    paths = [*fill_single(machines), "b/stays"]
    snapshots = {}
    for machine in ALL:
        snapshots[machine] = machines.snapshot(machine)
        machines.start(machine)
        purge(machines, paths=[PATHS[machine]])
    for machine, snapshot in snapshots.items():
        machines.restore(machine, snapshot)
    for machine in ALL:
        machines.start(machine)
        machines.world.run_for(20)
    machines.await_health(ALL)
    assert served(machines, 1, paths) == paths


# Other clusters.


def form_second(machines, prefix):
    machines.form_cluster((5, 6), prefix)
    machines.create_bucket(5, "foreign")
    machines.put(5, "foreign/a", b"text")
    machines.world.run_for(5)


@pytest.mark.parametrize("prefix", ["n", "dev"])
@pytest.mark.parametrize("has_moved", [False, True])
def test_clusters_do_not_merge_at_a_reused_address(machines, prefix, has_moved):
    """The address is even a seed of the other cluster."""
    form_second(machines, prefix)
    machines.restore(7, machines.snapshot(6))
    if has_moved:
        machines.start(7, f"{prefix}2", [5])
        machines.await_health((5, 7))
        machines.world.run_for(5)
        machines.kill(5)
        machines.start(5)
    machines.restore(6, machines.snapshot(2))
    machines.start(6, "n2", [1])
    machines.world.run_for(40)
    assert machines.is_healthy((1, 3, 6))
    assert machines.view(5).layout.names() == (f"{prefix}1", f"{prefix}2")
    assert served(machines, 5, ["b/stays"]) == served(machines, 6, ["foreign/a"]) == []
    assert "other_cluster_contact" in problems(machines, 5)


def test_a_new_node_at_a_reused_address_joins_only_its_seeds(machines):
    form_second(machines, "dev")
    machines.restore(6, None)
    machines.kill(1)
    machines.start(6, "n4", [1])
    machines.world.run_for(30)
    machines.start(1)
    machines.await_health((1, 2, 3, 6))
    machines.world.run_for(30)
    assert machines.view(5).layout.names() == ("dev1", "dev2")
    assert not machines.view(5).is_healthy("n4")
    assert machines.get(6, "foreign/a").status == 404


def test_a_configured_seed_and_consent_merge_two_clusters(machines):
    form_second(machines, "dev")
    purge(machines, (5, 6), ["foreign/a"])
    machines.put(5, "foreign/b", b"text")
    machines.kill(6)
    machines.start(6, seeds=[5, 1])
    consent(machines, 1)
    machines.await_health((1, 2, 3, 5, 6))
    assert served(machines, 5, ["b/stays", "foreign/b"]) == ["b/stays", "foreign/b"]
    assert [count_set_aside(machines, machine) for machine in (1, 2, 3, 5, 6)] == [0] * 5


def test_nodes_that_were_rebuilt_while_the_others_were_down_rejoin_them(machines):
    machines.world.run_for(5)
    machines.kill(3)
    for machine in (1, 2):
        machines.restore(machine, None)
    machines.form_cluster((1, 2))
    machines.start(3)
    machines.await_health(ALL)
    assert served(machines, 1) == PATHS


def test_a_member_that_a_restored_ring_has_forgotten_rejoins_with_its_files():
    machines = MachineFleet(1, 3)
    machines.form_cluster([1])
    machines.create_bucket(1, "single", n=1)
    snapshot = machines.snapshot(1)
    for machine in (1, 2):
        machines.start(machine, seeds=[1])
    machines.await_health((1, 2))
    paths = [f"single/{number}" for number in range(12)]
    for path in paths:
        machines.put(1, path, b"text")
    ring = machines.view(2).ring
    bucket_id = machines.view(2).identity.buckets.get("single").bucket_id
    owners = {path: ring.ranking(ring.partition(bucket_id, path[7:].encode()))[0] for path in paths}
    machines.kill(2)
    machines.restore(1, snapshot)
    for machine in (1, 3):
        machines.start(machine, seeds=[1])
    machines.await_health((1, 3))
    machines.restore(3, None)  # The new disk renews the layout, which now outranks that of n2.
    machines.start(3)
    machines.await_health((1, 3))
    machines.world.run_for(5)
    machines.start(2)
    machines.await_health(ALL)
    machines.world.run_for(30)
    assert {machines.get(1, path).status for path in paths if owners[path] == "n2"} == {200}
