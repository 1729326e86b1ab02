"""The table of all mutants, by name.

A new mutant belongs into the module of its subject (`of_*.py`) or into a new one. It needs a probe,
as described in `tests.mutants.probes`, and an entry in `tests.mutants.seeds`.
"""

from __future__ import annotations

from tests.mutants import (
    of_antientropy,
    of_buckets,
    of_conditions,
    of_dots,
    of_hints,
    of_members,
    of_quorums,
    of_records,
    of_rings,
    of_storage,
)
from tests.mutants.patch import Mutant

_MODULES = (
    of_records,
    of_dots,
    of_quorums,
    of_storage,
    of_hints,
    of_antientropy,
    of_buckets,
    of_members,
    of_rings,
    of_conditions,
)

MUTANTS: dict[str, Mutant] = {
    mutant.name: mutant for module in _MODULES for mutant in module.MUTANTS
}
