"""Of five nodes, n5 is dead and n2 has lost its disk."""

import json

import pytest

from dynamo.kernel.replica.read_dependencies import RESTART_WAIT_S
from sim.clients.http_client import request_bytes
from tests.support.machine_fleet import MachineFleet

pytestmark = pytest.mark.long

ALL = (1, 2, 3, 4, 5)
KEYS = [f"f{number}" for number in range(24)]
LISTING = "/v1/buckets/b/objects"


def call(fleet, machine, method, path, body=None):
    """Return the status, the JSON and the duration of a request."""
    started_at = fleet.world.elapsed()
    content = json.dumps(body).encode() if body else b""
    response = fleet.send(machine, request_bytes(method.encode(), path.encode(), [], content))
    return response.status, json.loads(response.body), fleet.world.elapsed() - started_at


def filled_fleet(machines=ALL):
    fleet = MachineFleet(1, 5)
    for machine in machines:
        fleet.start(machine, seeds=machines)
    fleet.await_health(machines)
    fleet.create_bucket(machines[0], "b", quorum="strict")
    for key in KEYS:
        fleet.put(machines[0], f"b/{key}", b"{}", w="3")
    return fleet


def lose_n5_and_the_disk_of_n2(fleet, *, has_power=True):
    (fleet.world.kill if has_power else fleet.world.cut_power)("n5")
    fleet.restore(2, None)
    fleet.start(2)


def count_listed(fleet, machine):
    status, page, _ = call(fleet, machine, "GET", LISTING)
    assert status == 200, page
    return len(page["objects"])


def test_an_empty_node_serves_as_soon_as_the_member_that_it_awaits_is_dead():
    fleet = filled_fleet()
    lose_n5_and_the_disk_of_n2(fleet)
    assert fleet.world.run_until(lambda: fleet.is_serving(2), 0.5, 5)


def test_a_refused_removal_says_what_is_wrong_with_each_node():
    """After the join, n4 still has a file that the empty n2 lacks, and others that n5 must take."""
    fleet = filled_fleet(ALL[:4])
    runners = {machine: fleet.world.node(f"n{machine}").background.runner for machine in ALL[:4]}
    runners[4].pause("clearing")  # With many files, the cleanup and the recovery take that long.
    fleet.start(5, seeds=ALL)
    fleet.await_health(ALL)
    lose_n5_and_the_disk_of_n2(fleet)
    runners[2] = fleet.world.node("n2").background.runner
    runners[2].pause("refill")
    for machine, task in ((4, "clearing"), (2, "refill")):
        fleet.world.run_for(4)
        runners[machine].resume(task)
    fleet.world.run_for(10)
    status, error, _ = call(fleet, 1, "POST", "/v1/cluster/remove", {"name": "n5"})
    assert (status, error["code"]) == (409, "last_copies")
    assert (
        "some files: n2 is still copying its data, and cannot finish while an owner is down; "
        "n4 is still handing files over to their owners. "
    ) in error["detail"]

    body = {"name": "n5", "accept_loss": True}
    assert call(fleet, 1, "POST", "/v1/cluster/remove", body)[0] == 202
    fleet.await_health(ALL[:4])
    assert count_listed(fleet, 2) == len(KEYS)


@pytest.mark.parametrize(("has_power", "limit_s"), [(True, 0.1), (False, 2.1)])
def test_requests_that_need_the_dead_node_fail_promptly(has_power, limit_s):
    fleet = filled_fleet()
    lose_n5_and_the_disk_of_n2(fleet, has_power=has_power)
    fleet.wait_until(lambda: fleet.view(2).downtime_s("n5") >= RESTART_WAIT_S, "n5 stayed up")
    for machine in (1, 2):
        status, error, seconds = call(fleet, machine, "GET", LISTING)
        assert (status, error["code"]) == (503, "quorum_not_met")
        assert "n2 must still copy data from n5, which is down" in error["detail"]
        assert seconds < limit_s
        reads = [call(fleet, machine, "GET", f"{LISTING}/{key}") for key in KEYS]
        assert {status for status, _, _ in reads} == {200, 503}
        assert max(seconds for _, _, seconds in reads) < limit_s

    fleet.start(5)
    fleet.await_health(ALL)
    assert count_listed(fleet, 2) == len(KEYS)


def test_a_listing_waits_for_a_restart_of_the_node_that_it_needs():
    fleet = filled_fleet()
    lose_n5_and_the_disk_of_n2(fleet)
    fleet.wait_until(lambda: fleet.is_serving(2), "n2 did not start")
    fleet.world.schedule.callLater(RESTART_WAIT_S - 2, fleet.start, 5)
    assert count_listed(fleet, 1) == len(KEYS)
    assert fleet.is_running(5)
