"""The advice to merge two stores works after a node of one has moved."""

import pytest

from tests.sim.separate_stores import ALL, TRIAL, find_collision, is_ready, make_fleet, send, start

SPARE = 5


def make_refusal(seeds):
    """Return a cluster, and a used machine that waits because of n1, which has moved since."""
    machines = make_fleet(5)
    start(machines, (TRIAL,), ())
    machines.put(TRIAL, "docs/own", b"own")
    machines.kill(TRIAL)
    start(machines, ALL, ALL)
    machines.put(1, "docs/real", b"real")
    machines.isolate(TRIAL, 8, 2, 3)
    machines.start(TRIAL, seeds=seeds)
    machines.wait_until(lambda: machines.view(TRIAL).meetings.hold_reason, "No refusal")
    machines.restore(SPARE, machines.snapshot(1))
    machines.start(SPARE, "n1", (2, 3))
    machines.await_health((SPARE, 2, 3))
    return machines


def merge_as_advised(machines):
    address = find_collision(machines, TRIAL)["says"].partition("(")[2].partition(")")[0]
    consent = {"keep": "n2", "address": address}
    assert send(machines, TRIAL, "POST", "/v1/cluster/merge", consent)[0] == 202
    machines.await_health((SPARE, 2, 3, TRIAL))
    assert machines.get(TRIAL, "docs/real").body == b"real"


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
def test_a_waiting_node_names_a_node_of_the_other_store_that_answers(restarts):
    machines = make_refusal(ALL)
    if restarts:
        machines.kill(TRIAL)
        machines.start(TRIAL)
    assert not machines.world.run_until(lambda: is_ready(machines, TRIAL), 0.5, 40)
    merge_as_advised(machines)


def test_a_waiting_node_says_what_to_do_if_its_only_seed_has_moved():
    machines = make_refusal((1,))
    assert not machines.world.run_until(lambda: is_ready(machines, TRIAL), 0.5, 10)
    assert "correct cluster.seeds of n4" in find_collision(machines, TRIAL)["do"][0]["text"]
    machines.kill(TRIAL)
    machines.start(TRIAL, seeds=(SPARE,))
    machines.wait_until(lambda: find_collision(machines, TRIAL), "No refusal")
    merge_as_advised(machines)
