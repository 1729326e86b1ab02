"""The table of all mutants, by name.

A new mutant belongs into the module of its subject (`of_*.py`) or into a new one. It needs a story
(`tests.mutants.stories`). If most seeds find it, a probe (`tests.mutants.probes`) and an entry in
`tests.mutants.seeds` will do.

Some faults need two edits, because two precautions make up for each other:

- A removed member that is back hands over no hints, and does not claim to use the last layout, so
  others would refuse them (`removed-member-speaks`, `stale-sender-accepted`).
- A step of a ring change waits for what each member says it has, and for one new owner of each
  partition (`switch-before-synced`).
- Members are waited for before a step, and before any proposal (`next-before-all-use-the-last`).
- A new owner and each of its sources wait for members that use an older layout
  (`pulled-before-all-use-it`).
- A step waits for a new owner of each partition, and for owners that may be cut off. With one copy,
  both are often the same member (`only-copy-left-behind`).
"""

from functools import partial

from tests.mutants import (
    of_antientropy,
    of_buckets,
    of_clocks,
    of_conditional_writes,
    of_disks,
    of_dots,
    of_erasure_coding,
    of_feeds,
    of_hints,
    of_hosts,
    of_members,
    of_mistakes,
    of_moves,
    of_operator,
    of_quorums,
    of_records,
    of_recoveries,
    of_retries,
    of_rings,
    of_stalls,
    of_storage,
    of_syncs,
    operator_scripts,
)
from tests.mutants.patch import Mutant
from tests.mutants.stories import STORIES, goes_right

_MODULES = (
    of_records,
    of_recoveries,
    of_dots,
    of_stalls,
    of_quorums,
    of_storage,
    of_syncs,
    of_retries,
    of_hints,
    of_hosts,
    of_disks,
    of_antientropy,
    of_buckets,
    of_members,
    of_rings,
    of_clocks,
    of_conditional_writes,
    of_erasure_coding,
    of_feeds,
    of_operator,
    of_mistakes,
    of_moves,
)

SITUATIONS = {
    **of_conditional_writes.SITUATIONS_OF,
    **of_disks.SITUATIONS_OF,
    **of_erasure_coding.SITUATIONS_OF,
    **of_feeds.SITUATIONS_OF,
    **of_clocks.SITUATIONS_OF,
    **of_mistakes.SITUATIONS_OF,
    **of_moves.SITUATIONS_OF,
    **of_recoveries.SITUATIONS_OF,
    **of_stalls.SITUATIONS_OF,
    **of_syncs.SITUATIONS_OF,
    **of_retries.SITUATIONS_OF,
    **operator_scripts.SITUATIONS_OF,
    **{name: partial(goes_right, story) for name, story in STORIES.items()},
}
"""For some mutants, a function that plays a situation and returns True if all goes right in it."""

MUTANTS: dict[str, Mutant] = {
    mutant.name: mutant for module in _MODULES for mutant in module.MUTANTS
}

PRESETS = {
    **{mutant.name: "operator" for mutant in of_operator.MUTANTS},
    **{mutant.name: "" for mutant in (*of_clocks.MUTANTS, *of_moves.MUTANTS)},
    **{mutant.name: "" for mutant in (*of_recoveries.MUTANTS, *of_mistakes.MUTANTS)},
}
"""The mutants that need combined runs, and their presets."""
