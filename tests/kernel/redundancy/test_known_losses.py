"""A loss of all replicas stays a problem until an operator accepts it."""

import json
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.ring.source_evidence import SourceEvidence
from dynamo.kernel.storage.salvage.rebuild import StoreRebuilder
from sim.clients.http_client import request_bytes
from sim.faults import disks
from tests.support.machine_fleet import MachineFleet

ALL = (1, 2, 3, 4)


def call(fleet, line, body=None, machine=1):
    method, path = line.encode().split()
    data = b"" if body is None else json.dumps(body).encode()
    response = fleet.send(machine, request_bytes(method, path, [], data))
    assert 200 <= response.status < 300, response.body
    return json.loads(response.body)


def form_cluster(**copies):
    fleet = MachineFleet(1, 4)
    fleet.form_cluster(ALL)
    for name, count in copies.items():
        fleet.create_bucket(1, name, n=count)
    return fleet


def empty(fleet, *machines):
    fleet.kill(*machines)
    for machine in machines:
        fleet.restore(machine, None)
    for machine in machines:
        fleet.start(machine)


def list_lost_buckets(fleet, machines=ALL):
    """Return the buckets of `replicas_lost`, on which all nodes agree."""
    fleet.await_health(machines)
    reports = [call(fleet, "GET /v1/problems", machine=m)["problems"] for m in machines]
    losses = [[p["means"] for p in report if p["code"] == "replicas_lost"] for report in reports]
    assert all(loss == losses[0] for loss in losses)
    return "".join(losses[0]).rpartition(": ")[2]


@pytest.mark.parametrize(
    ("emptied", "buckets"),
    [((4,), "one."), ((2, 4), "one and two."), ((2, 3, 4), "one, three and two.")],
)
def test_the_buckets_without_an_intact_source_are_reported_until_that_is_accepted(emptied, buckets):
    fleet = form_cluster(one=1, two=2, three=3, four=4)
    empty(fleet, *emptied)
    assert list_lost_buckets(fleet) == buckets

    fleet.create_bucket(1, "later", n=1)
    fleet.kill(*ALL)
    for machine in ALL:
        fleet.start(machine)
    assert list_lost_buckets(fleet) == buckets

    assert len(call(fleet, "POST /v1/cluster/accept-loss")["buckets"]) == len(emptied)
    assert list_lost_buckets(fleet) == ""
    assert call(fleet, "POST /v1/cluster/accept-loss") == {"buckets": []}
    empty(fleet, 1)
    assert list_lost_buckets(fleet) == "later and one."


def test_disks_that_are_lost_one_after_the_other_raise_nothing():
    fleet = form_cluster(two=2, three=3)
    for machine in ALL:
        empty(fleet, machine)
        assert list_lost_buckets(fleet) == ""


def test_a_restart_during_the_recovery_hides_no_loss():
    fleet = form_cluster(two=2)
    fleet.kill(2)
    empty(fleet, 4)
    fleet.wait_until(lambda: fleet.is_serving(4), "n4 does not serve")
    fleet.world.run_for(10)
    fleet.kill(4)
    fleet.start(4)
    fleet.restore(2, None)
    fleet.start(2)
    assert list_lost_buckets(fleet) == "two."


def test_a_removal_with_accept_loss_is_an_acceptance():
    fleet = form_cluster(two=2)
    fleet.kill(2)
    empty(fleet, 4)
    fleet.wait_until(lambda: fleet.is_serving(4), "n4 does not serve")
    fleet.world.run_for(10)
    call(fleet, "POST /v1/cluster/remove", {"name": "n2", "accept_loss": True})
    assert list_lost_buckets(fleet, (1, 3, 4)) == ""


def test_raising_the_replication_factor_hides_no_loss():
    fleet = form_cluster(one=1, two=2, three=3)
    fleet.kill(4)
    fleet.world.run_for(10)
    for name in ("one", "two"):
        call(fleet, f"PATCH /v1/buckets/{name}", {"n": 3})
    fleet.world.run_for(10)
    empty(fleet, 4)
    assert list_lost_buckets(fleet) == "one."


@pytest.mark.parametrize("has_unknown_losses", [False, True])
def test_a_rebuilt_store_with_unknown_losses_counts_as_emptied(monkeypatch, has_unknown_losses):
    def complete(rebuilder, original=StoreRebuilder.complete):
        original(rebuilder)
        rebuilder.outcome.has_unknown_losses = has_unknown_losses

    monkeypatch.setattr(StoreRebuilder, "complete", complete)
    monkeypatch.setattr(disks, "DAMAGED_TABLE_SHARE", 0)
    fleet = form_cluster(one=1, two=2)
    fleet.kill(4)
    fleet.restore(4, disks.damage_and_rebuild(fleet.snapshot(4), Random(1), 3, []))
    fleet.start(4)
    assert list_lost_buckets(fleet) == ("one." if has_unknown_losses else "")


def test_a_purged_bucket_is_no_longer_reported():
    fleet = form_cluster(one=1, other=1)
    empty(fleet, 4)
    assert list_lost_buckets(fleet) == "one and other."
    assert fleet.send(1, request_bytes(b"DELETE", b"/v1/buckets/one?purge=true", [])).status < 300
    assert list_lost_buckets(fleet) == "other."


@given(st.dictionaries(st.sampled_from("abc"), st.sampled_from(["silent", "emptied", "intact"])))
def test_only_emptied_owners_prove_a_loss(states):
    evidence = SourceEvidence()
    for owner, state in states.items():
        if state != "silent":
            evidence.record_source((0, owner, 3), is_emptied=state == "emptied")
            evidence.record_pull((0, owner, 3))
    assert evidence.is_lost(0, 3, states) == (set(states.values()) <= {"emptied"})
    assert evidence.is_restored(0, 3, states) == ("intact" in states.values())


def test_a_source_that_is_emptied_after_its_pull_causes_no_loss():
    evidence = SourceEvidence()
    evidence.record_source((0, "a", 2), is_emptied=False)
    evidence.record_pull((0, "a", 2))
    evidence.record_source((0, "a", 2), is_emptied=True)
    assert not evidence.is_lost(0, 2, ["a"])
