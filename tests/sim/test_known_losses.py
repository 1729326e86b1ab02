"""The simulator demands the report of a loss to emptied disks, and forbids any other (I37)."""

from contextlib import suppress

import attrs
import pytest

from sim.run import run
from sim.world.plan import PlannedFault
from tests.mutants.first_violation import Found, stopping_at_the_first
from tests.mutants.operator_scripts import PLAIN, make_script
from tests.mutants.patch import Edit, Mutant, applied
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

IS_LOST = "dynamo.kernel.ring.source_evidence:SourceEvidence.is_lost"


def make_plan(*hosts):
    step = PlannedFault(8, "empty_disk", hosts)
    return attrs.evolve(make_script(4, PLAIN, (30, "kill", "")), faults=(step,))


@pytest.mark.parametrize(("hosts", "is_lost"), [(("n4",), False), (("n2", "n3", "n4"), True)])
def test_only_a_loss_of_all_replicas_is_reported(hosts, is_lost):
    outcome = run(make_plan(*hosts))
    assert [violation.message for violation in outcome.tally.violations] == []
    assert (outcome.tally.exercised["I37"] > 1) == is_lost


@pytest.mark.parametrize(
    ("hosts", "condition"), [(("n4",), "True or all("), (("n2", "n3", "n4"), "False and all(")]
)
def test_a_wrong_report_is_detected(hosts, condition):
    edit = Edit(
        IS_LOST, "not self.is_restored(partition, copies, other_owners) and all(", condition
    )
    mutant = Mutant("known loss", "", (), (edit,))
    with applied(mutant), suppress(Found), stopping_at_the_first() as violations:
        run(make_plan(*hosts))
    assert {invariant for invariant, _ in violations} == {"I37"}
