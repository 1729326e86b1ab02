"""Two simulated sites lose no content by a mirror's doing, and the runs would notice it."""

import pytest

from sim.mirrors.long_waits import CAUSES, DAY_S
from sim.mirrors.scenario import MirrorScenario, MirrorScenarioConfig
from sim.mirrors.sites import MirrorViolation
from tests.mutants.of_mirrors import MUTANTS, REPORTS_NO_GAP
from tests.mutants.of_moves import ORDERED_IN_THE_PAST
from tests.mutants.patch import applied
from tests.support.random_seeds import find_seed, limit_seeds, self_test

pytestmark = pytest.mark.long

SYMPTOMS = {
    "mirror-has-no-blind-spots": "is at neither site",
    "mirror-overwrites-foreign-copies": "is at neither site",
    "mirror-deletes-at-once": "under neither name",
    "mirror-announces-nothing": "without a reason",
}
"""Words of the violation that each mutant causes."""


@pytest.mark.parametrize("seed", limit_seeds([1, 2, 4, 19, *range(20, 50)], in_ci=8))
def test_no_content_is_lost_under_faults(seed):
    days = MirrorScenario(seed)
    days.play()
    assert days.event_counts["changes"] >= 10


def describe_violation(seed):
    try:
        MirrorScenario(seed).play()
    except MirrorViolation as violation:
        return str(violation)
    return ""


@self_test
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_seed_detects_an_unsafe_mirror(mutant):
    with applied(mutant):
        seed = find_seed(lambda seed: SYMPTOMS[mutant.name] in describe_violation(seed))
    assert describe_violation(seed) == ""


@self_test
def test_seed_detects_a_move_that_is_ordered_in_the_past():
    def hides_a_file(seed):
        setup = MirrorScenario(seed).setup
        is_checked = setup.bucket_type == "versions" and setup.mode != "labels"
        return is_checked and "An earlier version hides" in describe_violation(seed)

    with applied(ORDERED_IN_THE_PAST):
        seed = find_seed(hides_a_file, 200, likely=9)
    assert describe_violation(seed) == ""


def wait_long(cause, days, mode="offers", bucket_type="plain"):
    """Return the outcome of deletes that wait for this long."""
    scenario = MirrorScenario(1, setup=MirrorScenarioConfig(1, mode, bucket_type))
    scenario.start_sites()
    scenario.check_long_wait(cause, days * DAY_S)
    (outcome,) = scenario.event_counts
    return outcome.removeprefix("long waits ")


@pytest.mark.parametrize("bucket_type", ["plain", "versions"])
@pytest.mark.parametrize("mode", ["offers", "labels", "both ways"])
@pytest.mark.parametrize("cause", CAUSES)
def test_a_delete_that_outlives_its_tombstone_is_reported(cause, mode, bucket_type):
    outcome = wait_long(cause, 9, mode, bucket_type)
    assert outcome == ("delivered" if cause == "nothing" else "reported")


@pytest.mark.parametrize("cause", CAUSES)
def test_a_delete_that_waits_for_three_days_is_delivered(cause):
    assert wait_long(cause, 3, bucket_type="versions") == "delivered"


@self_test
@pytest.mark.parametrize("cause", CAUSES[1:])
def test_a_long_wait_detects_a_forgotten_delete(cause):
    with applied(REPORTS_NO_GAP), pytest.raises(MirrorViolation, match="has forgotten a delete"):
        wait_long(cause, 9)
