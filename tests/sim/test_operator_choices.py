"""The simulated operator chooses as a real one would, and the product's faults still show."""

from contextlib import suppress

import pytest

from sim.combined.plan import draw
from sim.run import run
from tests.mutants.first_violation import Found, stopping_at_the_first
from tests.mutants.patch import Edit, Mutant, applied
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

HINT_ON_FULL_DISK = 1799092251
"""The removal of n1 waits for space on n4, which has a hint for n1 of a file that is deleted."""


def list_violations(seed: int, *edits: Edit) -> set[str]:
    """Run a seed on the edited product, until its first violation."""
    mutant = Mutant("choice", "", (), edits)
    with applied(mutant), suppress(Found), stopping_at_the_first() as violations:
        run(draw(seed))
    return {invariant for invariant, _ in violations}


def test_the_operator_does_not_wait_for_the_space_of_a_hint_for_a_lost_member():
    assert list_violations(HINT_ON_FULL_DISK) == set()


def test_a_hint_for_a_lost_member_must_free_its_space_after_the_change():
    edit = Edit(
        "dynamo.kernel.repair.hinted_handoff:HintedHandoff._can_deliver_to",
        "is_up or has_left(self.view, target)",
        "is_up",
    )
    assert list_violations(HINT_ON_FULL_DISK, edit) == {"I31"}
