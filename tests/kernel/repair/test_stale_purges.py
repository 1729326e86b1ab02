"""A purge that predates a restore sets the files aside. Every other purge frees them."""

import json

import pytest

from dynamo.kernel.storage.records import set_aside
from sim.clients.erasure_coding import CHUNK_BYTES
from sim.clients.http_client import request_bytes
from tests.support.machine_fleet import MachineFleet

ALL = (1, 2, 3)
FILES = {"small": b"text", "large": bytes(range(251)) * (CHUNK_BYTES // 100)}
PURGE = "DELETE /v1/buckets/b?purge=true"


def call(fleet, line, body=None, machine=1):
    method, path = line.encode().split()
    data = b"" if body is None else json.dumps(body).encode()
    response = fleet.send(machine, request_bytes(method, path, [], data))
    assert 200 <= response.status < 300, response.body
    return json.loads(response.body or b"{}")


def start(fleet, *machines):
    for machine in machines:
        fleet.start(machine)
    fleet.wait_until(lambda: all(map(fleet.is_serving, machines)), "The nodes did not start")
    fleet.world.run_for(5)


def fill_bucket(*requests):
    fleet = MachineFleet(1, 3)
    fleet.form_cluster(ALL)
    fleet.create_bucket(1, "b")
    for key, body in FILES.items():
        fleet.put(1, f"b/{key}", body, w="3")
    for request in requests:
        call(fleet, *request)
    return fleet


def undo(fleet, line, restored=(1, 2), then=lambda: None):
    """Take snapshots, send a request, stop all nodes, and restore some."""
    snapshots = {machine: fleet.snapshot(machine) for machine in restored}
    start(fleet, *restored)
    call(fleet, line)
    then()
    fleet.world.run_for(3)
    fleet.kill(*ALL)
    for machine, snapshot in snapshots.items():
        fleet.restore(machine, snapshot)


def list_aside(fleet, machine):
    """Return the set-aside keys, once the node has finished with all deleted buckets."""
    storage = fleet.world.node(f"n{machine}").kernel.storage
    fleet.wait_until(
        lambda: not (storage.buckets.retained or storage.buckets.purged.uncleaned),
        "The bucket was not freed",
    )
    return {file.key.decode() for _, file in set_aside.walk_files(storage.records.engine.view())}


def list_warnings(fleet, machine):
    reports = fleet.view(machine).identity.journal.reports()
    return [report.text for report in reports if report.kind == "bucket_set_aside"]


def restore_files(fleet):
    fleet.create_bucket(1, "b")
    files = call(fleet, "GET /v1/aside")["files"]
    assert {file["bucket"] for file in files} == {"b"}
    call(fleet, "POST /v1/aside/restore", {"member": "n1", "ids": [file["id"] for file in files]})
    assert {key: fleet.get(3, f"b/{key}").body for key in FILES} == FILES
    assert list_aside(fleet, 1) == set()


def test_the_files_of_a_restored_bucket_survive_a_late_node_and_can_be_put_back():
    fleet = fill_bucket()
    undo(fleet, PURGE)
    start(fleet, 1, 2)
    fleet.put(1, "b/new", b"written since")
    start(fleet, 3)
    assert list_aside(fleet, 1) == list_aside(fleet, 2) == {*FILES, "new"}
    (warning,) = list_warnings(fleet, 1)
    assert "The bucket b was purged" in warning
    assert "`dynamo aside restore n1`" in warning
    restore_files(fleet)
    call(fleet, PURGE)
    assert list_aside(fleet, 1) == set()
    assert len(list_warnings(fleet, 1)) == 1


def test_no_file_moves_into_a_bucket_that_the_late_node_has_created_under_that_name():
    fleet = fill_bucket()
    undo(fleet, PURGE, then=lambda: fleet.create_bucket(1, "b"))
    start(fleet, 1, 2)
    fleet.put(1, "b/new", b"written since")
    start(fleet, 3)
    assert list_aside(fleet, 1) == list_aside(fleet, 2) == {*FILES, "new"}
    assert fleet.get(3, "b/new").status == 404
    files = call(fleet, "GET /v1/aside")["files"]
    assert [file["is_purged"] for file in files] == [True] * (len(FILES) + 1)


@pytest.mark.parametrize("restored", [(1,), (1, 2)])
def test_nodes_that_meet_the_purge_before_they_serve_keep_the_files(restored):
    fleet = fill_bucket()
    undo(fleet, PURGE, restored)
    start(fleet, 3, 2, 1)
    assert list_aside(fleet, 1) == set(FILES)


@pytest.mark.parametrize(("is_cut_off", "machines"), [(False, [2]), (True, [1, 2])])
def test_a_node_that_has_not_coordinated_the_purge_keeps_the_files(
    is_cut_off, machines, monkeypatch
):
    """Without anti-entropy, as on a quiet cluster, it may not have talked to the late node."""
    fleet = fill_bucket()
    for name in fleet.world.names:
        fleet.world.node(name).background.runner.pause("antientropy")
    fleet.world.run_for(5)
    # The nodes are idle. A restart after the snapshots would make them talk.
    monkeypatch.setattr(type(fleet.world.hosts["n1"].drive), "_check_closed", lambda _: None)
    snapshots = {n: fleet.world.hosts[f"n{n}"].drive.snapshot() for n in (1, 2)}
    if is_cut_off:
        fleet.isolate(2, 5, 3)
    call(fleet, PURGE)
    fleet.world.run_for(4)
    fleet.kill(*ALL)
    for machine, snapshot in snapshots.items():
        fleet.restore(machine, snapshot)
    fleet.world.run_for(2)
    start(fleet, 3, *machines)
    assert (fleet.view(2).identity.lost is None) == is_cut_off
    assert list_aside(fleet, 2) == set(FILES)


def test_nodes_that_no_longer_look_restored_keep_the_files():
    fleet = fill_bucket()
    undo(fleet, PURGE)
    start(fleet, 1, 2)
    keys = {f"f{number}" for number in range(40)}
    for key in sorted(keys):
        fleet.put(1, f"b/{key}", b"raises the commit number")
    fleet.kill(1, 2)
    start(fleet, 3, 1, 2)
    assert fleet.view(1).identity.lost is None
    assert list_aside(fleet, 1) == {*FILES, *keys}


def test_a_bucket_that_was_deleted_before_the_snapshots_survives_its_purge():
    fleet = fill_bucket(["DELETE /v1/buckets/b?recursive=true"])
    undo(fleet, "POST /v1/deleted-buckets/b/purge")
    start(fleet, 1, 2)
    start(fleet, 3)
    assert list_aside(fleet, 1) == set(FILES)


def test_a_grace_period_that_has_ended_on_the_late_node_erases_nothing():
    fleet = fill_bucket()
    snapshots = {machine: fleet.snapshot(machine) for machine in (1, 2)}
    start(fleet, 1, 2)
    fleet.world.node("n1").kernel.coordinator.buckets.grace_s = 8
    call(fleet, "DELETE /v1/buckets/b?recursive=true")
    fleet.kill(*ALL)
    for machine, snapshot in snapshots.items():
        fleet.restore(machine, snapshot)
    fleet.world.run_for(8)
    start(fleet, 1, 2)
    start(fleet, 3)
    assert list_aside(fleet, 1) == set(FILES)


def test_erasure_coded_files_can_be_put_back():
    fleet = fill_bucket(["PUT /v1/buckets/b/code", {"code": "2+1", "after_s": 0, "force": True}])
    fleet.world.run_for(10)
    undo(fleet, PURGE)
    start(fleet, 3, 2, 1)
    assert list_aside(fleet, 1) == set(FILES)
    view = fleet.world.node("n1").kernel.storage.records.engine.view()
    assert any(file.version.coded for _, file in set_aside.walk_files(view))
    fleet.world.run_for(10)
    restore_files(fleet)


def test_a_purge_after_a_restore_frees_a_bucket_that_could_be_undeleted():
    fleet = fill_bucket()
    undo(fleet, "DELETE /v1/buckets/b?recursive=true")
    start(fleet, 1, 2)
    start(fleet, 3)
    call(fleet, "POST /v1/deleted-buckets/b/purge")
    assert list_aside(fleet, 1) == set()


@pytest.mark.parametrize("absence", ["down", "starts alone", "cut off", "restarts"])
def test_a_node_that_has_only_missed_the_purge_frees_the_files(absence):
    fleet = fill_bucket(*[["DELETE /v1/buckets/b?recursive=true"]] * (absence == "restarts"))
    fleet.kill(3)
    if absence in ("cut off", "restarts"):
        start(fleet, 3)
    if absence == "cut off":
        fleet.isolate(3, 10)
    call(fleet, "POST /v1/deleted-buckets/b/purge" if absence == "restarts" else PURGE)
    if absence == "starts alone":
        fleet.kill(1, 2)
        fleet.start(3)
        fleet.world.run_for(15)
    start(fleet, *(machine for machine in ALL if not fleet.is_running(machine)))
    fleet.wait_until(lambda: not fleet.world.node("n3").buckets.by_id, "The purge did not arrive")
    assert list_aside(fleet, 3) == set()
    assert list_warnings(fleet, 3) == []
