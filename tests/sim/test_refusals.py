"""Empty nodes found no store beside their seeds, and two used stores wait for a safe merge."""

from contextlib import suppress

import attrs
import pytest

from dynamo.kernel.storage.records.record_rows import RECORDS
from sim.combined import final_check
from sim.outcome import Outcome
from sim.run import run
from sim.world.plan import Plan, PlannedFault
from tests.mutants.first_violation import Found, stopping_at_the_first
from tests.mutants.of_mistakes import MERGE_UNASKED
from tests.mutants.operator_scripts import PLAIN, make_script
from tests.mutants.patch import Edit, Mutant, applied
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

BUCKETS = tuple(attrs.evolve(PLAIN, name=f"plain{n}", is_bootstrapped=True) for n in range(4))
CONSENT = "dynamo.features.merge_conflicts.consent:MergeConsentService.consent"
FOUNDING = "dynamo.kernel.membership.founding:FoundingGuard"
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
"""All seeds are empty, so they found a second store. Their volumes return one by one."""

SECOND_STORE = make_plan(3, LATE_VOLUMES)

ONE_STORE = {
    "new machines": make_plan(1, *GROWTH),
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
    "emptied disks": make_plan(
        3, PlannedFault(0, "empty_disk", ("n2", "n3")), PlannedFault(0, "kill", ("n1",), 20)
    ),
    "missing volumes": make_plan(
        3, PlannedFault(0, "kill", ("n1",), 15), PlannedFault(1, "unmount", ("n2", "n3"), 25)
    ),
}

TRIAL_FEATURES = ("keys", "trial_machine")


def run_traced(plan: Plan) -> tuple[Outcome, str]:
    """Run a plan that must pass. Return its outcome and its trace."""
    lines: list[str] = []
    outcome = run(plan, traced=True, write=lines.append)
    assert [violation.message for violation in outcome.tally.violations] == []
    return outcome, "\n".join(lines)


def list_violations(plan: Plan, *edits: Edit) -> list[tuple[str, str]]:
    """Run a plan on the edited product, until its first violation."""
    mutant = Mutant("refusal", "", (), edits)
    with applied(mutant), suppress(Found), stopping_at_the_first() as violations:
        run(plan)
    return violations


@pytest.mark.parametrize("story", ONE_STORE)
def test_empty_nodes_wait_for_the_seed_with_the_data(story):
    outcome, trace = run_traced(ONE_STORE[story])
    assert outcome.tally.exercised["I36"] == ONE_STORE[story].founders
    assert "store_collision" not in trace


@pytest.mark.parametrize("story", ["new machines", "emptied disks"])
def test_a_store_that_is_founded_beside_a_silent_seed_is_detected(story):
    edit = Edit(f"{FOUNDING}._find_silent_seeds", "self._has_store or not self._has_seeds", "True")
    assert {invariant for invariant, _ in list_violations(ONE_STORE[story], edit)} == {"I36"}


@pytest.mark.parametrize(
    "steps",
    [
        (),
        (PlannedFault(0.5, "move", ("n2", "n3")),),
        (PlannedFault(0, "clock_jump", ALL, 30, -90),),
    ],
    ids=["alone", "moved members", "wrong clocks"],
)
def test_a_second_store_with_files_waits_for_consent_and_all_data_is_checked(steps):
    outcome, trace = run_traced(make_plan(3, *steps, LATE_VOLUMES))
    assert "POST /v1/cluster/merge {" in trace
    assert all(outcome.tally.exercised[name] for name in ("I1", "I3", "I26", "I29", "I31"))


def test_an_unasked_merge_of_two_stores_with_files_is_detected():
    ((invariant, message),) = list_violations(SECOND_STORE, MERGE_UNASKED)
    assert (invariant, "have merged unasked" in message) == ("I35", True)


def test_a_refusal_must_name_a_way_out():
    edit = Edit("dynamo.ops.problems.collision_problems:_describe_meeting", "= _REMEDIES", "= ()")
    ((invariant, message),) = list_violations(SECOND_STORE, edit)
    assert (invariant, "names no way out" in message) == ("I35", True)


NEW_SEEDS = make_plan(1, PlannedFault(1, "unmount", ("n1",), 12), PlannedFault(2, "join", ("n2",)))
"""n2 joins the store that n1 has founded without its volume, and keeps it when that returns."""


def test_the_way_out_must_work():
    assert list_violations(NEW_SEEDS) == []
    edit = Edit(CONSENT, "await self._view.meetings.merge(encounter, merge)", "pass")
    assert {invariant for invariant, _ in list_violations(NEW_SEEDS, edit)} == {"I28"}


def test_the_way_out_must_keep_the_chosen_store():
    edit = Edit(CONSENT, "_decide(encounter, keep)", "_decide(encounter, 'n2')")
    assert {invariant for invariant, _ in list_violations(NEW_SEEDS, edit)} == {"I29"}


def test_the_way_out_must_lose_no_file():
    """The mutant concerns only a merge, which nothing but the advice leads to."""
    rows = f"[*txn.keys({RECORDS!r}, b'')]"
    delete_all = f"lambda txn, _: [txn.delete({RECORDS!r}, row) for row in {rows}]"
    edit = Edit(
        "dynamo.kernel.membership.merging.cluster_merge:ClusterMerger.store_merge",
        "    is_remote_interim = ",
        f"    await identity.records.submit({delete_all}, frees_space=True)\n"
        "    is_remote_interim = ",
    )
    assert {invariant for invariant, _ in list_violations(NEW_SEEDS, edit)} == {"I26"}


def test_new_nodes_that_join_a_trial_machine_bring_it_into_no_other_store():
    trial = PlannedFault(0.01, "join_unwiped", ("n4",), 30, 3600)
    _, trace = run_traced(make_plan(1, *GROWTH, trial, features=TRIAL_FEATURES))
    assert "POST /v1/cluster/merge {" in trace


def test_a_trial_machine_still_serves_and_expires_files_while_its_seeds_are_silent():
    steps = PlannedFault(0, "kill", ("n1",), 60), PlannedFault(1, "join_unwiped", ("n4",), 60, 3600)
    plan = attrs.evolve(make_plan(1, *steps, features=("trial_machine",)), seconds=65)
    outcome, _ = run_traced(plan)
    assert outcome.excused["expired on trial"]


@pytest.mark.parametrize("is_empty", [False, True])
def test_another_cluster_gets_only_an_empty_node_that_is_given_its_address(is_empty):
    """n1 is down, and n2 moves to the address of a namesake, before or after it has joined."""
    plan = make_plan(
        1,
        PlannedFault(0 if is_empty else 5, "kill", ("n1",), 14),
        PlannedFault(1, "join", ("n2",)),
        PlannedFault(6, "reuse_address", ("n2",), 3),
    )
    outcome, _ = run_traced(plan)
    assert outcome.excused["taken for replacement"] == is_empty
    assert outcome.covered["taken for replacement"] == is_empty


def test_a_foreign_bucket_that_no_empty_node_has_brought_is_detected(monkeypatch):
    monkeypatch.setattr(final_check, "FOREIGN_BUCKET", BUCKETS[0].name)
    ((invariant, message),) = list_violations(NEW_SEEDS)
    assert (invariant, message) == ("I29", "A bucket of another cluster has arrived.")


def test_the_advice_to_merge_follows_a_member_that_moves_after_the_collision():
    plan = make_plan(
        3,
        PlannedFault(1, "join_unwiped", ("n4",), 10, 3600),
        PlannedFault(6, "move", ALL[:2]),
        features=TRIAL_FEATURES,
    )
    _, trace = run_traced(plan)
    assert "POST /v1/cluster/merge {" in trace
