"""Simulated clients race for files, and the oracle judges their answers."""

from random import Random

import pytest

from sim.clients.races import LINEARIZABLE_BUCKETS, WEIGHTS, RacePlanBuilder
from sim.run import run
from sim.world.plan import Operation, Plan, PlannedFault
from tests.mutants.patch import applied
from tests.mutants.registry import MUTANTS
from tests.support.random_seeds import self_test

NAMES = ("n1", "n2", "n3")


def races(seed, faults=(), *, links=True):
    drawn = RacePlanBuilder(Random(seed), NAMES, clients=4, first=1)
    drawn.add_races(faults, 5.0, links_only=links)
    return drawn


def short_run(operations):
    return run(Plan(seed=1, size=3, clients=4, seconds=11, operations=tuple(operations), faults=()))


def test_races_use_every_kind_of_request_in_every_kind_of_bucket():
    drawn = {(o.kind, o.bucket) for seed in range(20) for o in races(seed).operations}
    assert drawn == {(kind, bucket) for kind in WEIGHTS for bucket in LINEARIZABLE_BUCKETS}


def test_a_race_begins_just_before_a_fault():
    kill = PlannedFault(at=50.0, kind="kill", targets=("n1",), seconds=10.0)
    assert any(49.98 < o.at < 50.0 for seed in range(3) for o in races(seed, [kill]).operations)


def test_races_bring_faults_of_their_own_unless_only_links_may_fail():
    assert races(0, links=False).faults
    assert not races(0, links=True).faults


@pytest.mark.long
def test_history_of_wins_losses_and_timeouts_is_linearizable():
    outcome = short_run(races(0).operations)
    assert [violation.message for violation in outcome.tally.violations] == []
    assert outcome.tally.exercised["I19"] > 100
    for told in ("create_if 200", "create_if 412", "replace_if 200", "replace_if timeout"):
        assert outcome.operations[told]


@self_test
@pytest.mark.long
def test_the_oracle_notices_several_winners():
    creates = [
        Operation(number=n, at=0, client=n, kind="create_if", entry=name, bucket="exact", key="k")
        for n, name in enumerate(NAMES, 1)
    ]
    with applied(MUTANTS["conditional-write-ignored"]):
        violations = short_run(creates).tally.violations
    assert any("no order explains" in violation.message for violation in violations)
    assert not short_run(creates).tally.violations
