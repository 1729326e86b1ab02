"""Tests that simulated clients give up, keep their requests in order, and send them again."""

from typing import Any

import attrs
import pytest

from sim.clients.clients import WorkloadRunner
from sim.clients.http_client import Response
from sim.clients.operations import classify_outcome
from sim.world.history import History
from sim.world.plan import Operation, Plan
from tests.support.random_seeds import self_test
from tests.support.simulated import start_world

pytestmark = [pytest.mark.long, self_test]


def run(*operations: Operation) -> History:
    """Return what the only client did while n1, one of three nodes, was paused."""
    world, history = start_world(3, 3, seconds=8.0, log={"level": "critical"}), History()
    story = Plan(seed=3, size=3, clients=1, seconds=9.0, operations=operations, faults=())
    clients = WorkloadRunner(world, story, history)
    clients.create_buckets()
    world.hosts["n1"].machine.pause()
    clients.schedule_operations()
    world.run_for(20.0)
    assert clients.is_idle()
    return history


def put(number: int, **more: Any) -> Operation:
    what = {"at": 0.1, "client": 0, "kind": "put", "entry": "n1", "bucket": "fast", "key": "f/k"}
    return Operation(number=number, **{**what, **more})


def test_a_client_gives_up_and_sends_the_same_request_to_another_node() -> None:
    history = run(put(1, patience=0.5, again="n2"), put(2, patience=0.5), put(3, entry="n2"))
    outcomes = [(write.outcome, write.was_retried) for write in history.writes.values()]
    assert outcomes == [("acked", True), ("unknown", False), ("acked", False)]
    farewell = history.writes["w2"].disconnect
    assert farewell is not None
    assert 0.0 < farewell.arrived_at - history.writes["w2"].ended_at < 1.0


def test_an_operation_can_wait_for_the_end_of_another() -> None:
    history = run(put(1, patience=1.5), put(2, entry="n2", after=1), put(3, entry="n3", after=2))
    first, second, third = history.writes.values()
    assert first.ended_at - first.started_at == pytest.approx(1.5)
    assert first.ended_at <= second.started_at < second.ended_at <= third.started_at


def test_if_a_repeated_request_is_rejected_its_outcome_is_unknown() -> None:
    """The first request may have been executed."""
    answer = Response(409, {}, b"")
    assert classify_outcome(answer) == "refused"
    assert classify_outcome(attrs.evolve(answer, again=True)) == "unknown"


def test_a_client_may_leave_the_first_connection_open_when_it_repeats_a_request() -> None:
    """The node that was paused then has the request and somebody who waits for the answer."""
    history = run(put(2, patience=0.5, again="n2"), put(3, entry="n2", after=2))
    first = history.writes["w2"]
    assert (first.outcome, first.was_retried) == ("acked", True)
    assert first.disconnect is not None
    assert first.disconnect.last_arrived_at == float("inf")
