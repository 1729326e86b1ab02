"""Two simulated sites lose no content by a mirror's doing, and the runs would notice it."""

from __future__ import annotations

import pytest

from dynamo.sim.mirrors.scenario import MirrorScenario
from dynamo.sim.mirrors.sites import MirrorViolation
from tests.mutants.of_mirrors import MUTANTS
from tests.mutants.patch import applied
from tests.support.random_seeds import limit_seeds

pytestmark = pytest.mark.long

FINDING = {
    "mirror-has-no-blind-spots": (1, "is at neither site"),
    "mirror-overwrites-foreign-copies": (1, "is at neither site"),
    "mirror-announces-nothing": (4, "without a reason"),
}
"""For each mutant a seed that finds it, and words of the complaint."""


@pytest.mark.parametrize("seed", limit_seeds([1, 2, 4, 19, *range(20, 50)], in_ci=8))
def test_no_content_is_lost_under_faults(seed):
    days = MirrorScenario(seed)
    days.play()
    assert days.event_counts["changes"] >= 10


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_seed_detects_an_unsafe_mirror(mutant):
    seed, words = FINDING[mutant.name]
    with applied(mutant), pytest.raises(MirrorViolation, match=words):
        MirrorScenario(seed).play()
