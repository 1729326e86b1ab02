"""Mutants of moves, and their scripts."""

from functools import partial

import attrs

from sim.world.plan import Plan, PlannedBucket
from tests.mutants.operator_scripts import is_passing, make_script
from tests.mutants.patch import Edit, Mutant

MOVE = "dynamo.features.file_operations.moves:Move"

ORDERED_IN_THE_PAST = Mutant(
    "move-is-ordered-in-the-past",
    "A moved file is ordered directly after its target's visible version, so older data beats it.",
    ("I1", "I26"),
    (Edit(f"{MOVE}._store_copy", "refusal, order_stamp)", "refusal, 0)"),),
)

DELETE_PLAINLY = """\
    await self.coordinator.delete(self.bucket, self.key, options=_OPTIONS)
    return True
"""

DELETES_A_LATER_WRITE = Mutant(
    "move-deletes-a-later-write",
    "A move deletes its source like a client, even if that was written after the copy.",
    ("I1", "I26"),
    (Edit(f"{MOVE}._delete_source", "    coordinator = self.coordinator\n", DELETE_PLAINLY),),
)

UNGUARDED_IF_SLOPPY = Mutant(
    "sloppy-move-is-unguarded",
    "With a sloppy quorum a move is a plain write, so two moves to one name overwrite each other.",
    ("I1", "I26"),
    (
        Edit(
            "dynamo.features.conditional_writes.writer:ConditionalWriter._write_quorum",
            "quorum.keeps_latest and order_stamp_of(condition)",
            "False",
        ),
    ),
)

MUTANTS = (ORDERED_IN_THE_PAST, DELETES_A_LATER_WRITE, UNGUARDED_IF_SLOPPY)

LATEST = PlannedBucket("plain", 3, "", is_strict=True)
SLOPPY = attrs.evolve(LATEST, is_strict=False)
VERSIONED = PlannedBucket("versions", 3, "", is_strict=True, is_versioned=True)
REUNION_S = 15


def make_moves_script(
    hosts: int, bucket: PlannedBucket, kind: str, *, count: int, seconds: float
) -> Plan:
    """Build a plan that repeats a fault of n1. A burst of moves and uploads precedes each."""
    # After a partition, n1 refuses the next burst until gossip has told it that the others are up.
    period_s = 1.2 * seconds + (REUNION_S if kind == "partition" else 1)
    steps = [(number * period_s, kind, "n1") for number in range(count)]
    plan = make_script(hosts, bucket, *steps)
    faults = tuple(attrs.evolve(step, seconds=seconds) for step in plan.faults)
    return attrs.evolve(plan, faults=faults, features=("moves",))


SCRIPTS = {
    ORDERED_IN_THE_PAST: make_moves_script(3, LATEST, "partition", count=8, seconds=15),
    DELETES_A_LATER_WRITE: make_moves_script(1, LATEST, "pause", count=20, seconds=0.3),
    UNGUARDED_IF_SLOPPY: make_moves_script(3, SLOPPY, "pause", count=2, seconds=0.3),
}
SITUATIONS_OF = {
    mutant.name: partial(is_passing, mutant, script) for mutant, script in SCRIPTS.items()
}
