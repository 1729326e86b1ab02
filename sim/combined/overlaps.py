"""Records which faults, commands and features were in effect at the same time."""

from collections.abc import Iterable, Set
from itertools import combinations
from math import inf

import attrs

from sim.world.plan import PlannedFault

AFTERMATH_S = 5.0
"""How long the cluster is taken to be busy with a step that has ended."""

Pair = tuple[str, str]


@attrs.define
class OverlapRecorder:
    _spans: list[tuple[str, float, float]] = attrs.field(factory=list)

    def add_feature(self, feature: str) -> None:
        self._spans.append((feature, -inf, inf))

    def add_step(self, step: PlannedFault, started_at: float) -> None:
        self._spans.append((step.kind, started_at, started_at + step.seconds + AFTERMATH_S))

    def list_pairs(self) -> frozenset[Pair]:
        return frozenset(
            (first[0], second[0])
            for first, second in combinations(sorted(self._spans), 2)
            if first[0] != second[0] and first[1] < second[2] and second[1] < first[2]
        )


def list_missing_partners(names: Iterable[str], pairs: Set[Pair]) -> dict[str, list[str]]:
    """Return the later names, in alphabetical order, that each name has never overlapped with."""
    partners: dict[str, list[str]] = {}
    for first, second in combinations(sorted(names), 2):
        if (first, second) not in pairs:
            partners.setdefault(first, []).append(second)
    return partners
