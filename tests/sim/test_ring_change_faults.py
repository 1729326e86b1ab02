"""Tests of ring changes as faults of the simulator."""

from random import Random

import attrs
import pytest

from sim import run as running
from sim.faults.faults import draw_ring_changes
from sim.faults.ring_changes import RING_KINDS
from sim.outcome import Outcome
from sim.run import plan, run
from sim.shrink import plan_from_json, plan_to_json
from sim.world.plan import Plan, PlannedFault, PlanParameters
from tests.support.sim_probe import Bench

NAMES = ["n1", "n2", "n3", "n4", "n5", "n6"]
SEED = next(s for s in range(1, 50) if running.has_ring_changes(s) and not running.is_hints_only(s))


def changed(
    *faults: PlannedFault, founders: int = 4, size: int = plan(SEED).size, seconds: float = 20.0
) -> Outcome:
    """Return the outcome of a run with few writes and these faults."""
    drawn = plan(SEED)
    some = tuple([o for o in drawn.operations if o.at < seconds and o.bucket == "strict"][:40])
    small = attrs.evolve(
        drawn, size=size, founders=founders, seconds=seconds, faults=faults, operations=some
    )
    return run(small)


def fault(kind: str, *targets: str, at: float = 1.0, amount: float = 0.9) -> PlannedFault:
    return PlannedFault(at=at, kind=kind, targets=targets, seconds=30.0, amount=amount)


@pytest.mark.long
def test_nodes_can_join_leave_and_change_their_weight_without_a_violation() -> None:
    done = changed(
        fault("join", "n5", "n6"),
        fault("leave", "n2", at=8.0),
        fault("reweigh", "n4", at=9.0, amount=2.0),
    )
    assert [v.message for v in done.tally.violations] == []
    assert done.faults == {"join": 1, "leave": 1, "reweigh": 1}
    assert done.tally.exercised["I16"] > 0


@pytest.mark.long
def test_a_removed_node_that_comes_back_is_rejected() -> None:
    done = changed(fault("remove", "n4", amount=0.1), fault("rejoin", "n5", at=3.0, amount=0.4))
    assert [v.message for v in done.tally.violations] == []
    assert done.faults == {"remove": 1, "rejoin": 1}


@pytest.mark.long
def test_no_change_leaves_fewer_than_three_nodes() -> None:
    done = changed(
        fault("leave", "n1"), fault("leave", "n2"), fault("remove", "n3", at=1.5), seconds=20.0
    )
    assert [v.message for v in done.tally.violations] == []
    assert done.faults == {"leave": 1}


def test_runs_without_ring_changes_skip_these_faults() -> None:
    bench = Bench()
    bench.inject("leave", "n1")
    assert not bench.faults.injected_counts


def test_a_seed_always_draws_the_same_changes_and_every_kind_occurs() -> None:
    def drawn(seed: int, links: bool = False) -> tuple[PlannedFault, ...]:
        rng = Random(seed)
        return draw_ring_changes(rng, PlanParameters(seed, NAMES, 1, 90.0, 4, links_only=links))

    assert drawn(3) == drawn(3)
    kinds = {f.kind for seed in range(60) for f in drawn(seed)}
    assert kinds >= set(RING_KINDS) - {"recount"}
    assert {f.kind for s in range(60) for f in drawn(s, True)} == {"join", "leave", "latency"}


def test_a_plan_with_ring_changes_can_be_saved_and_loaded() -> None:
    made: Plan = plan(SEED)
    assert made.founders
    assert plan_from_json(plan_to_json(made)) == made
