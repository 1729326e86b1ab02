"""Mutants of the dates and timestamps after a clock correction, and their script."""

from functools import partial

import attrs

from dynamo.text.quantities import DAY_S
from sim.world.plan import PlannedBucket, PlannedFault
from tests.mutants.operator_scripts import is_passing, make_script
from tests.mutants.patch import Edit, Mutant

VERSIONED = PlannedBucket("versions", 3, "", is_strict=True, is_versioned=True)
OVERWRITES = make_script(1, VERSIONED, (6, "overwrite", "n1"), (13, "overwrite", "n1"))
SCRIPT = attrs.evolve(
    OVERWRITES, faults=(PlannedFault(0, "clock_jump", ("n1",), 7, DAY_S), *OVERWRITES.faults)
)

FOLLOW_CLOCK = """\
    if wall_ms_of(max(self.last, after)) > wall_ms + DRIFT_MS_MAX:
        self.last = after = 0
    self.observe(wall_ms, after)
"""

MUTANTS = (
    Mutant(
        "timestamps-follow-the-clock",
        "The hybrid clock goes back with the wall clock, so an overwrite loses.",
        ("I34",),
        (
            Edit(
                "dynamo.kernel.model.hybrid_clock:HybridClock.tick",
                "    self.observe(wall_ms, after)\n",
                FOLLOW_CLOCK,
            ),
        ),
    ),
    Mutant(
        "dates-stay-ahead",
        "A file's date is its timestamp, which stays in the future after a clock correction.",
        ("I34",),
        (Edit("dynamo.kernel.model.dates:date_ms_of", "DATE_META in version.meta", "False"),),
    ),
    Mutant(
        "overwrites-are-backdated",
        "An overwrite is dated by the clock, even before the version that it replaces.",
        ("I34",),
        (Edit("dynamo.kernel.model.dates:_choose_date_ms", "replaced == NEW_FILE", "True"),),
    ),
)
SITUATIONS_OF = {mutant.name: partial(is_passing, mutant, SCRIPT) for mutant in MUTANTS}
