"""Mutants of mirrors: each leaves out one rule of docs/internals/features/mirrors.md.

`tests.sim.test_mirrors` searches for a seed of `sim.mirrors` that finds each.
"""

from tests.mutants.patch import Edit, Mutant

RULES = "dynamo.features.mirrors.rules.last_copies"

MUTANTS = (
    Mutant(
        "mirror-has-no-blind-spots",
        "A mirror replaces every copy of its own that is older than the original.",
        (),
        (
            Edit(
                f"{RULES}:OverwriteGuard._assess_own_copy",
                "0 < spot.after_ms < written_ms",
                "False",
            ),
        ),
    ),
    Mutant(
        "mirror-overwrites-foreign-copies",
        "A mirror replaces what clients have stored at the other site.",
        (),
        (
            Edit(
                f"{RULES}:OverwriteGuard.decide_overwrite",
                'self.is_repair and risk == "foreign"',
                'risk == "foreign"',
            ),
        ),
    ),
    Mutant(
        "mirror-deletes-at-once",
        "A delete waits for no earlier write.",
        (),
        (
            Edit(
                "dynamo.features.deliveries.rules.delete_order:DeleteOrder._release_due",
                "for pages in tables)",
                "for pages in ({},))",
            ),
        ),
    ),
    Mutant(
        "mirror-announces-nothing",
        "A mirror does not note what it sends, so it takes its own copies for lost ones.",
        (),
        (
            Edit(
                "dynamo.features.mirrors.stored_state:MirrorStateStore._save_watermark",
                'self._save("sent", until_ms)',
                'self._save("sent", 1)',
            ),
        ),
    ),
)

REPORTS_NO_GAP = Mutant(
    "mirror-reports-no-gap",
    "A delete whose tombstone is purged counts as delivered.",
    (),
    (Edit(f"{RULES}:OverwriteGuard.decide_overwrite", '"gap" if is_gap else "extra"', '"extra"'),),
)
