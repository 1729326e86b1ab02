"""Mutants that make an operator's command unsafe. `operator_scripts` has their scenarios."""

from tests.mutants.of_rings import UNDRAINED
from tests.mutants.patch import Edit, Mutant

SURVEY = "dynamo.kernel.redundancy.rules.survey:Survey"

MUTANTS = (
    Mutant(
        "unreadable-counts-as-absent",
        "A transfer gives up chunks after a read error, and the disk that leaves is erased.",
        ("I26",),
        (
            Edit("dynamo.kernel.replica.transfer:fetch_chunk", "if first_error:", "if False:"),
            *UNDRAINED,
        ),
    ),
    Mutant(
        "guard-ignores-unbuilt-fragments",
        "A second disk can be given up before the fragments of the first one are rebuilt.",
        ("I26",),
        (Edit(f"{SURVEY}._shard_loss", "self._grade_findings(removed_members)", "()"),),
    ),
    Mutant(
        "freeing-waits-for-the-ring",
        "Deleted files keep their fragments during a ring change, which waits for that space.",
        ("I28",),
        (
            Edit(
                "dynamo.kernel.repair.purge_rounds:PurgeRounds.wait_reason",
                "needs_steady_ring and ",
                "",
            ),
        ),
    ),
    Mutant(
        "health-ignores-the-inventory",
        "A partition counts as healthy although fragments or chunks are known to be missing.",
        ("I27",),
        (
            Edit(
                "dynamo.kernel.redundancy.inventory:Inventory._add_findings",
                "scan.findings[finding] = None",
                "pass",
            ),
        ),
    ),
)
