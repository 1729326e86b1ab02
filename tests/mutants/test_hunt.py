"""Tests of hunts: their processes and results, and the end of a run after a violation."""

import os
import signal

import pytest

from sim.world.schedule import VirtualTimeScheduler
from sim.world.tally import InvariantTally
from tests.mutants.first_violation import Found, stopping_at_the_first
from tests.mutants.hunt import Hunt, Kill, hunt_all
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]


def do(what: Hunt) -> Kill:
    if what.name == "raises":
        raise ValueError("something")
    if what.name == "dies":
        os.kill(os.getpid(), signal.SIGKILL)
    while what.name == "loops":
        pass
    return Kill(what.name, "caught", 1, what.seeds[0], "I1", "text", os.getpid())


def test_every_hunt_has_an_outcome_and_a_process_of_its_own() -> None:
    """This also holds for hunts that raise an error, are killed or never end."""
    names = ["a", "raises", "dies", "b", "loops", "c"]
    hunts = [Hunt(name, (7,)) for name in names]
    kills = {kill.name: kill for kill in hunt_all(hunts, jobs=2, cpu_per_seed=1, do=do)}
    assert sorted(kills) == sorted(names)
    assert [kills[name].word for name in names] == [
        "caught",
        "failed",
        "failed",
        "caught",
        "failed",
        "caught",
    ]
    assert "something" in kills["raises"].text
    assert kills["a"].seed == 7
    assert len({kills[name].cpu for name in "abc"} | {float(os.getpid())}) == 4


def test_hunt_stops_at_the_first_violation_but_normal_runs_continue() -> None:
    """This saves time. Outside of a hunt, a run continues after a violation."""
    schedule, tally = VirtualTimeScheduler(), InvariantTally()
    for number in (1, 2, 3):
        schedule.callLater(
            number, lambda number=number: tally.record_violation(f"I{number}", 0.0, "text")
        )
    with pytest.raises(Found), stopping_at_the_first() as violations:
        schedule.run_until(schedule.now + 10)
    assert violations == [("I1", "text")]
    schedule.run_until(schedule.now + 10)
    assert [violation.invariant for violation in tally.violations] == ["I1", "I2", "I3"]
