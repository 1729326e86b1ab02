"""Scripted runs of the simulator's operator, one for each mutant of `of_operator`.

The steps are seconds apart, so a change of timing does not alter what they lead to.
"""

from contextlib import suppress
from functools import partial

from dynamo.features.disks.rules.changes import SIZE_MIN
from sim.combined.plan import CHUNK_BYTES, MEMBERS_MAX
from sim.run import run
from sim.world.plan import Plan, PlannedBucket, PlannedFault
from tests.mutants.first_violation import Found, stopping_at_the_first
from tests.mutants.of_operator import MUTANTS
from tests.mutants.patch import Mutant

SEED = 122
"""With this seed, the steps pause the repair of fragments, and make all chunks unreadable."""

PLAIN = PlannedBucket("plain", 3, "", is_strict=False)
CODED = PlannedBucket("coded", 2, "4+1", is_strict=False)


def make_script(
    hosts: int, bucket: PlannedBucket, *steps: tuple[float, str, str], disks=()
) -> Plan:
    """Build a plan from steps of (time, kind, hosts). Faults last until they are reported."""
    return Plan(
        seed=SEED,
        size=hosts + 1,
        founders=hosts,
        clients=1,
        seconds=steps[-1][0] + 10,
        operations=(),
        faults=tuple(PlannedFault(at, kind, tuple(names.split())) for at, kind, names in steps),
        processes=dict.fromkeys(disks, 3),
        room=MEMBERS_MAX if disks else 1,
        disks=dict.fromkeys(disks, (0, SIZE_MIN, SIZE_MIN)),
        chunk_bytes=CHUNK_BYTES,
        operator_buckets=(bucket,),
    )


SCRIPTS = {
    "unreadable-counts-as-absent": make_script(
        1, PLAIN, (5, "read_errors", "n1"), (6, "disk_remove", "n1"), disks=["n1"]
    ),
    "guard-ignores-unbuilt-fragments": make_script(
        3,
        CODED,
        (10, "pause_tasks", "n1 n2 n3"),
        (11, "disk_down", "n1"),
        (13, "disk_remove", "n1"),
        (33, "disk_down", "n2"),
        (35, "disk_remove", "n2"),
        disks=["n1", "n2"],
    ),
    "freeing-waits-for-the-ring": make_script(
        4, CODED, (10, "fill", "n1 n2 n3 n4"), (11, "leave", "n4")
    ),
    "health-ignores-the-inventory": make_script(
        3, CODED, (10, "pause_tasks", "n1 n2 n3"), (11, "empty_disk", "n2"), (30, "scrub", "n1")
    ),
}


def is_passing(mutant: Mutant, script: Plan) -> bool:
    """Run a mutant's script. Only the invariants that the mutant names may be violated."""
    with suppress(Found), stopping_at_the_first() as violations:
        run(script)
    assert all(invariant in mutant.invariants for invariant, _ in violations), violations
    return not violations


SITUATIONS_OF = {
    mutant.name: partial(is_passing, mutant, SCRIPTS[mutant.name]) for mutant in MUTANTS
}
