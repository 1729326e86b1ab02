"""Whole simulated nodes free the fragments of deleted files after recoveries, and no others."""

import json
from unittest.mock import patch

import pytest

from dynamo.client.failure import EXIT_WARNING
from dynamo.features.erasure_coding import evidence, orphans, orphans_api
from dynamo.kernel.storage.records.fragment_rows import FRAGMENTS
from sim.clients import requests
from sim.clients.http_client import request_bytes
from tests.sim.test_cluster_merge import call, start_interim
from tests.support.machine_fleet import MachineFleet
from tests.support.operated_fleet import OperatedFleet, make_content, make_paths

pytestmark = pytest.mark.long

ALL = (1, 2, 3)
PATHS = make_paths("f", 6)


def count_fragments(fleet: MachineFleet) -> int:
    views = [host.drive.view() for host in fleet.world.hosts.values()]
    return sum(len(list(view.keys(FRAGMENTS, b""))) for view in views)


def await_fragments(fleet: MachineFleet, count: int) -> None:
    fleet.wait_until(lambda: count_fragments(fleet) == count, f"There were not {count} fragments")


def encode_files(fleet: MachineFleet) -> None:
    fleet.create_bucket(1, "b", n=2)
    fleet.send(1, requests.put_erasure_code("b", {"code": "2+1", "after_s": "0"}))
    for path in PATHS:
        fleet.put(1, path, make_content(path))
    fleet.world.run_for(10)
    assert count_fragments(fleet) == 18


def delete_files(fleet: MachineFleet, paths: list[str] = PATHS) -> None:
    for path in paths:
        fleet.delete(1, path)
    fleet.world.run_for(3)


def take_snapshot(fleet: MachineFleet, machine: int):
    snapshot = fleet.snapshot(machine)
    fleet.start(machine)
    fleet.await_health(ALL)
    return snapshot


def crash_in_turn(fleet: MachineFleet) -> None:
    for machine in ALL:
        take_snapshot(fleet, machine)


def test_deletes_during_a_hold_survive_crashes_after_a_merge():
    fleet = MachineFleet(1, 3)
    fleet.form_cluster((1,))
    start_interim(fleet)
    fleet.start(1, seeds=ALL)
    fleet.await_health(ALL)
    encode_files(fleet)
    call(fleet, 1, "PUT", "/v1/snapshot/hold", {"seconds": 600})
    delete_files(fleet)
    crash_in_turn(fleet)
    assert count_fragments(fleet) == 18
    call(fleet, 1, "DELETE", "/v1/snapshot/hold")
    await_fragments(fleet, 0)


def test_deletes_survive_a_restore_of_snapshots_that_are_seconds_apart():
    fleet = OperatedFleet(1, 3)
    encode_files(fleet)
    fleet.say("snapshot hold 10m", 0)
    delete_files(fleet)
    snapshots = {}
    for machine in ALL:
        snapshots[machine] = take_snapshot(fleet, machine)
        for path in make_paths(f"busy{machine}", 4):
            fleet.put(machine, path, b"small")
        fleet.run(2)
    for machine in ALL:
        fleet.restore(machine, snapshots[machine])
    for machine in ALL:
        fleet.start(machine)
    fleet.await_health(ALL)
    fleet.say("snapshot release", 0)
    await_fragments(fleet, 0)


def test_a_holder_that_is_restored_after_the_purge_frees_its_fragments():
    fleet = OperatedFleet(1, 3)
    encode_files(fleet)
    snapshot = take_snapshot(fleet, 3)
    delete_files(fleet)
    await_fragments(fleet, 0)
    fleet.await_tombstone_purge(ALL)
    fleet.restore(3, snapshot)
    fleet.start(3)
    assert count_fragments(fleet) == 6
    await_fragments(fleet, 0)


def test_a_holder_that_was_evicted_during_the_purge_frees_its_fragments():
    fleet = OperatedFleet(1, 4)
    encode_files(fleet)
    fleet.fail("n4")
    fleet.await_ring(fleet.members_except("n4"))
    delete_files(fleet)
    fleet.await_tombstone_purge(ALL)
    assert count_fragments(fleet)
    fleet.revive("n4")
    await_fragments(fleet, 0)


def test_orphans_are_reported_and_freed_on_consent(monkeypatch):
    for module in (orphans, orphans_api.api):
        monkeypatch.setattr(module, "PAGE_FILES", 2)
    fleet = OperatedFleet(1, 3)
    encode_files(fleet)
    with patch.object(evidence, "record_change"):
        delete_files(fleet, PATHS[1:])
    fleet.kill(3)
    fleet.run(8)
    assert b"Start or remove n3" in fleet.send(1, request_bytes(b"GET", b"/v1/orphans", [])).body
    fleet.start(3)
    crash_in_turn(fleet)
    fleet.run(15)
    assert "that no node has a record of" in fleet.say("status", EXIT_WARNING)
    assert "dynamo orphans discard" in fleet.say("doctor", EXIT_WARNING)
    fleet.say("wait", 0)
    files = list(map(json.loads, fleet.dynamo("orphans list --json", "n2").stdout.splitlines()))
    assert [f"{file['bucket']}/{file['key']}" for file in files] == PATHS[1:]
    assert fleet.send(1, request_bytes(b"GET", b"/v1/orphans?cursor=x", [])).status == 400
    assert "--yes" in fleet.say("orphans discard")
    assert call(fleet, 3, "POST", "/v1/orphans/discard", {"ids": [files[0]["id"]]})["accepted"] == 1
    fleet.run(10)
    assert count_fragments(fleet) == 15
    assert "4 files will be freed" in fleet.say("orphans discard --yes", 0)
    fleet.run(10)
    assert (count_fragments(fleet), fleet.list_unreadable(PATHS[:1])) == (3, [])
    fleet.say("status", 0)
