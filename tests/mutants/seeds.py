"""The seeds that are known to find the mutants without a situation. They are tried first.

Most seeds find these mutants. So if the timing of the store changes, `python -m tests.mutants` soon
finds another one. A mutant that only rare seeds find needs a story (`tests.mutants.stories`).
"""

KNOWN: dict[str, tuple[int, ...]] = {
    "accused-does-not-refute": (1,),
    "acknowledge-before-fsync": (1,),
    "batch-loses-its-last": (1,),
    "buckets-not-exchanged": (1,),
    "chunks-never-freed": (5,),
    "context-ignored": (1,),
    "dead-lose-ownership": (1,),
    "delete-drops-unseen": (1,),
    "dot-counted-from-context": (1,),
    "double-write-forgotten": (1,),
    "handoff-to-another": (1,),
    "held-copy-unread": (1,),
    "hint-skipped": (1,),
    "latest-for-siblings": (1,),
    "merge-drops-a-side": (1,),
    "merge-forgets-context": (1,),
    "merge-ignores-context": (1,),
    "owners-by-viewer": (1,),
    "owners-not-distinct": (1,),
    "page-drops-its-last": (1,),
    "put-keeps-what-it-covers": (1,),
    "reads-by-the-coming-ring": (1,),
    "refutation-ignored": (1,),
    "sends-before-it-stores": (1,),
    "stand-in-without-hint": (1,),
    "strict-is-sloppy": (1,),
    "suspect-is-dead-for-ever": (1,),
    "synced-before-pulling": (1,),
    "timers-leak": (1,),
    "tombstone-forgotten": (1,),
    "tree-blind-to-context": (1,),
    "tree-out-of-step": (1,),
    "w-minus-one": (1,),
}
