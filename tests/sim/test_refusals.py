"""Stores may stay apart after several mistakes, if the status names a safe way out."""

from __future__ import annotations

from contextlib import suppress

import attrs
import pytest

from dynamo.kernel.storage.records.record_rows import RECORDS
from dynamo.sim.run import run
from dynamo.sim.world.plan import Plan, PlannedFault
from tests.mutants.first_violation import Found, stopping_at_the_first
from tests.mutants.of_mistakes import JUDGE
from tests.mutants.operator_scripts import PLAIN, make_script
from tests.mutants.patch import Edit, Mutant, applied
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

BUCKETS = tuple(attrs.evolve(PLAIN, name=f"plain{n}", is_bootstrapped=True) for n in range(4))
CONSENT = "dynamo.features.merge_conflicts.consent:MergeConsentService.consent"
ALL = ("n1", "n2", "n3")


def make_plan(founders: int, *steps: PlannedFault, features: tuple[str, ...] = ()) -> Plan:
    return attrs.evolve(
        make_script(3, PLAIN, (30, "kill", "")),
        founders=founders,
        faults=tuple(sorted(steps, key=lambda step: step.at)),
        operator_buckets=BUCKETS,
        features=features,
    )


GROWTH = (
    PlannedFault(0, "kill", ("n1",), 20),
    PlannedFault(0.1, "join", ("n2",)),
    PlannedFault(0.1, "join", ("n3",)),
)
"""Two empty nodes start while the only one with data is down."""

LATE_VOLUMES = PlannedFault(1, "unmount", ALL, 25)

SEVERAL_MISTAKES = {
    "new machines, changed seeds": make_plan(
        1, *GROWTH, PlannedFault(8, "kill", ("n2", "n3"), 1), PlannedFault(8.1, "join", ("n4",))
    ),
    "new machines, moved seed": make_plan(1, *GROWTH, PlannedFault(8, "move", ("n1",))),
    "new machines, wrong clocks": make_plan(
        1,
        *GROWTH,
        PlannedFault(8, "clock_jump", ("n2", "n3"), 20, 3600),
        PlannedFault(9, "kill", ("n2", "n3"), 1),
    ),
    "new machines, missing volumes": make_plan(
        1,
        *GROWTH,
        PlannedFault(0.11, "unmount", ("n2",), 8),
        PlannedFault(0.11, "unmount", ("n3",), 14),
    ),
    "missing volumes, moved members": make_plan(
        3, PlannedFault(0.5, "move", ("n2", "n3")), attrs.evolve(LATE_VOLUMES, at=0.65)
    ),
    "missing volumes, wrong clocks": make_plan(
        3, PlannedFault(0, "clock_jump", ALL, 30, -90), LATE_VOLUMES
    ),
}

AT_MOST_ONE_MISTAKE = {
    "emptied disks": make_plan(
        3, PlannedFault(0, "empty_disk", ("n2", "n3")), PlannedFault(0, "kill", ("n1",), 20)
    ),
    "new machines": make_plan(1, *GROWTH),
    "new machines, earlier move": make_plan(
        1,
        PlannedFault(0, "move", ("n1",)),
        *(attrs.evolve(step, at=step.at + 10) for step in GROWTH),
    ),
    "missing volumes": make_plan(3, LATE_VOLUMES),
    "missing volumes, earlier move": make_plan(
        3, PlannedFault(0, "move", ("n2", "n3")), attrs.evolve(LATE_VOLUMES, at=10)
    ),
}

SILENT_TRIAL = (
    *GROWTH,
    PlannedFault(0.01, "join_unwiped", ("n4",), 30, 3600),
    PlannedFault(0.02, "kill", ("n4",), 3),
)
"""The empty nodes found a store, while both n1 and a trial machine are silent seeds."""

TRIAL_FEATURES = ("keys", "trial_machine")
CUTS = [PlannedFault(0.11, "client_cut", (host,), 25) for host in ("n2", "n3", "n4")]


def list_violations(plan: Plan, *edits: Edit) -> list[tuple[str, str]]:
    """Run a plan on the edited product, until its first violation."""
    mutant = Mutant("refusal", "", (), edits)
    with applied(mutant), suppress(Found), stopping_at_the_first() as violations:
        run(plan)
    return violations


@pytest.mark.parametrize("mistakes", SEVERAL_MISTAKES)
def test_after_several_mistakes_stores_may_stay_apart_and_all_data_is_checked(mistakes):
    lines: list[str] = []
    tally = run(SEVERAL_MISTAKES[mistakes], traced=True, write=lines.append).tally
    assert [violation.message for violation in tally.violations] == []
    assert any("collides with this one. Both have used" in line for line in lines)
    assert any("POST /v1/cluster/merge {" in line for line in lines)
    assert all(tally.exercised[name] for name in ("I1", "I3", "I26", "I29", "I31"))


def test_a_refusal_must_name_a_way_out():
    edit = Edit("dynamo.ops.problems.collision_problems:_describe_meeting", "_REMEDIES", "()")
    ((invariant, message),) = list_violations(SEVERAL_MISTAKES["new machines, changed seeds"], edit)
    assert (invariant, "names no way out" in message) == ("I35", True)


def test_the_way_out_must_work():
    edit = Edit(CONSENT, "await self._view.meetings.merge(encounter, merge)", "pass")
    violations = list_violations(SEVERAL_MISTAKES["new machines, changed seeds"], edit)
    assert {invariant for invariant, _ in violations} == {"I28"}


def test_the_way_out_must_lose_no_file():
    """The mutant concerns only a merge, which nothing but the advice leads to."""
    rows = f"[*txn.keys({RECORDS!r}, b'')]"
    delete_all = f"lambda txn, _: [txn.delete({RECORDS!r}, row) for row in {rows}]"
    edit = Edit(
        "dynamo.kernel.membership.cluster_merge:ClusterMerger.store_merge",
        "    is_remote_interim = ",
        f"    await identity.records.submit({delete_all}, frees_space=True)\n"
        "    is_remote_interim = ",
    )
    violations = list_violations(SEVERAL_MISTAKES["new machines, changed seeds"], edit)
    assert {invariant for invariant, _ in violations} == {"I26"}


@pytest.mark.parametrize("mistake", AT_MOST_ONE_MISTAKE)
def test_stores_must_not_stay_apart_after_at_most_one_mistake(mistake):
    refusal = "Refusal(list_collisions(senior.table.states, junior.table.states))"
    edit = Edit(JUDGE, "_judge_unasked(senior, junior)", refusal)
    ((invariant, message),) = list_violations(AT_MOST_ONE_MISTAKE[mistake], edit)
    assert (invariant, "after at most one mistake" in message) == ("I35", True)


@pytest.mark.parametrize("has_files", [False, True])
def test_a_stand_in_that_has_merged_with_an_older_store_yields_to_no_third_one(has_files):
    """With files it joins n1, and then gave the files of n1 the trial's expiry and public access.

    Without files it joins the trial machine, and then brought that into the store of n1 unasked.
    """
    plan = make_plan(1, *SILENT_TRIAL, *CUTS[: 1 if has_files else 3], features=TRIAL_FEATURES)
    lines: list[str] = []
    assert run(plan, traced=True, write=lines.append).tally.violations == []
    assert has_files == any("The store of n2 and n3 has files of its own" in line for line in lines)
    assert any("POST /v1/cluster/merge {" in line for line in lines)
