"""Tests that requests succeed while nodes crash in turn, and that the oracle notices if not."""

from random import Random
from unittest.mock import Mock

import pytest

from dynamo.kernel.quorum.counting import ReadTally
from sim import run as running
from sim.clients import workload
from sim.oracle.availability import AvailabilityChecker
from sim.world.plan import Plan, PlanParameters, rounded_fault
from tests.support.random_seeds import self_test

SECONDS = 30.0


def crashes_in_turn(seed: int, size: int = 3) -> Plan:
    """Return a plan in which each node goes down shortly after the previous one is back."""
    rng, names = Random(seed), [f"n{number + 1}" for number in range(size)]
    faults, at = [], 1.0
    for name in names * 10:
        kind, seconds = rng.choice(("kill", "kill", "stop", "power_cut")), rng.uniform(0.5, 5)
        if at + seconds < SECONDS:
            faults.append(rounded_fault(at, kind, [name], seconds))
        at += seconds + rng.uniform(0.02, 0.4)
    operations = workload.draw_workload(rng, PlanParameters(seed, names, 3, SECONDS), rate=15)
    return Plan(
        seed=seed,
        size=size,
        clients=3,
        seconds=SECONDS,
        operations=operations,
        faults=tuple(faults),
    )


def violations(plan: Plan) -> list[str]:
    return [violation.message for violation in running.run(plan).tally.violations]


@pytest.mark.long
@pytest.mark.parametrize(("seed", "size"), [(1, 3), (2, 3), (4, 4)])
def test_requests_succeed_while_nodes_crash_in_turn(seed: int, size: int) -> None:
    assert violations(crashes_in_turn(seed, size)) == []


@self_test
@pytest.mark.long
def test_the_oracle_reports_reads_that_give_up_early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ReadTally, "is_blocked_by", lambda self, absent: False)
    assert any("may miss writes held by" in text for text in violations(crashes_in_turn(1)))


@pytest.mark.parametrize(("key", "is_excused"), [("old", True), ("new", False), ("", True)])
def test_a_loss_excuses_only_the_failures_of_earlier_files(key: str, is_excused: bool) -> None:
    writes = {("plain", "old"): [Mock(started_at=1)], ("plain", "new"): [Mock(started_at=3)]}
    live_checks = Mock(data_lost_at={"n2": 2}, history=Mock(writes_by_file=writes))
    checker = AvailabilityChecker(Mock(running=list), live_checks)
    assert checker.may_meet_loss(Mock(target=f"plain/{key}")) == is_excused
