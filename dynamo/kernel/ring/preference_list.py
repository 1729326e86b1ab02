"""Selects the nodes for a key or a listing, given which nodes are healthy.

A key's preference list (Dynamo §4.6) has the first N healthy nodes of its partition's ranking. The
fallback for a down owner stores the replica with a hint. Without a fallback, the coordinator stores
the hint.

A listing needs R responses for every partition, so `covering_nodes` picks a small covering set of
owners. Fallbacks lack older data, and are used only if fewer than R owners are healthy.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Set
from functools import cached_property
from typing import NamedTuple

import attrs

from dynamo.kernel.quorum.counting import JointQuorum, majority


class Target(NamedTuple):
    """A node that receives a request."""

    name: str
    fallback_for: str = ""
    """The down owner that this node stands in for, or "" if the node is an owner."""


@attrs.frozen
class PreferenceList:
    """The nodes for one operation on a key."""

    owners: tuple[str, ...]
    """The first N members of the ring's ranking, healthy or not."""

    targets: tuple[Target, ...]
    """The nodes to contact, in order of preference."""

    missed: tuple[str, ...]
    """Down owners that have no fallback."""

    more_fallbacks: tuple[str, ...]
    """Spare healthy nodes, used if a target fails or is slow."""

    all_healthy: bool = False
    """True if all owners are healthy. They are then the targets."""

    second_ring: PreferenceList | None = None
    """During a ring change, the preference list in the other ring, which writes must also reach."""

    @cached_property
    def is_stable(self) -> bool:
        """True if all owners are healthy, and the ring is not changing."""
        return self.all_healthy and self.second_ring is None

    @cached_property
    def by_ring(self) -> tuple[PreferenceList, ...]:
        """Return one preference list for each ring that a write has to reach."""
        return (self,) if self.second_ring is None else (self, self.second_ring)

    @cached_property
    def all_owners(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(name for half in self.by_ring for name in half.owners))

    @cached_property
    def majorities(self) -> JointQuorum:
        """The quorum that requires a majority of the owners in each ring."""
        groups = [frozenset(half.owners) for half in self.by_ring]
        return JointQuorum(tuple((group, majority(len(group))) for group in groups))

    @cached_property
    def names_in_ring(self) -> tuple[str, ...]:
        """Return the names of the targets, without those of the second ring."""
        return tuple(target.name for target in self.targets)

    @cached_property
    def names(self) -> tuple[str, ...]:
        """Return the names of all targets in all rings."""
        return tuple(dict.fromkeys(t.name for half in self.by_ring for t in half.targets))

    def owners_to_hint(self, coordinator: str) -> list[str]:
        """Return the owners for which the coordinator must store a hint.

        These are down owners that have no fallback, or whose fallback is the coordinator. If it is
        neither target nor owner, it also hints the primary owner, to hand off its local replica.
        """
        if self.is_stable and coordinator in self.owners:
            return []
        found = [owner for half in self.by_ring for owner in half.missed]
        mine = [target for half in self.by_ring if (target := half.target(coordinator)) is not None]
        found += [target.fallback_for for target in mine if target.fallback_for]
        if not mine and coordinator not in self.all_owners:
            found.append(self.owners[0])
        return list(dict.fromkeys(found))

    def count_spare(self, needed: int) -> int:
        """Return how many more nodes of this ring may fail before fewer than `needed` are left."""
        return len(self.targets) + len(self.more_fallbacks) - min(needed, len(self.owners))

    def quorums(self, w: int) -> JointQuorum:
        """Return the quorum of a write, which is W targets or owners in each ring."""
        found = self._quorums.get(w)
        if found is None:
            found = self._quorums[w] = JointQuorum(
                tuple(
                    (frozenset((*half.names_in_ring, *half.owners)), min(w, len(half.targets)))
                    for half in self.by_ring
                )
            )
        return found

    @cached_property
    def _quorums(self) -> dict[int, JointQuorum]:
        """A cache of write quorums by W."""
        return {}

    def target(self, name: str) -> Target | None:
        for target in self.targets:
            if target.name == name:
                return target
        return None


def make_preference_list(
    ranking: Sequence[str],
    n: int,
    healthy: Callable[[str], bool],
    strict: bool,
    doubtful: Callable[[str], bool] = lambda name: False,
) -> PreferenceList:
    """Return the preference list for `n` replicas from a partition's `ranking`.

    `strict` disables fallbacks. An owner that is `doubtful` (suspect or recently unresponsive) gets
    a fallback, but is still contacted last.
    """
    owners = tuple(ranking[:n])
    if all(healthy(name) for name in owners):
        more_fallbacks = () if strict else tuple(x for x in ranking[n : n + n] if healthy(x))
        return PreferenceList(
            owners, tuple(Target(name) for name in owners), (), more_fallbacks, all_healthy=True
        )
    fallbacks = iter(()) if strict else (x for x in ranking[n:] if healthy(x))
    targets = []
    fallback_targets = []
    doubtful_owners = []
    missed = []
    for owner in owners:
        if healthy(owner):
            targets.append(Target(owner))
            continue
        fallback = next(fallbacks, None)
        if fallback is not None:
            fallback_targets.append(Target(fallback, owner))
        # This owner may still be up, so ask it besides its fallback.
        if doubtful(owner):
            doubtful_owners.append(Target(owner))
        elif fallback is None:
            missed.append(owner)
    # Healthy owners come first, because nodes are asked in this order.
    return PreferenceList(
        owners, (*targets, *fallback_targets, *doubtful_owners), tuple(missed), tuple(fallbacks)
    )


def covering_nodes(
    rankings: Sequence[Sequence[str]],
    n: int,
    r: int,
    healthy: Callable[[str], bool],
    strict: bool,
    first: str,
    failed: Set[str] = frozenset(),
) -> tuple[str, ...] | None:
    """Return nodes that cover each partition `r` times, or None if too few are healthy.

    The local node `first` is preferred. Nodes in `failed` are skipped without a fallback: they are
    considered healthy, so no fallback has received their writes.
    """
    lacking = [0] * len(rankings)
    serves: dict[str, list[int]] = {}
    chosen: set[str] = set()
    for partition, ranking in enumerate(rankings):
        targets = make_preference_list(ranking, n, healthy, strict).targets
        if failed:
            targets = tuple([t for t in targets if t.name not in failed])
        owners = [t.name for t in targets if not t.fallback_for]
        if len(owners) < r:
            if len(targets) < r:
                return None
            chosen.update(t.name for t in targets)
            continue
        lacking[partition] = r
        for name in owners:
            serves.setdefault(name, []).append(partition)
    for name in sorted(chosen):
        for partition in serves.pop(name, ()):
            lacking[partition] -= 1
    _choose(lacking, serves, chosen, first)
    return tuple(sorted(chosen, key=lambda name: (name != first, name)))


def _choose(lacking: list[int], serves: dict[str, list[int]], chosen: set[str], first: str) -> None:
    """Extend `chosen` by greedy set cover until no partition lacks a response."""
    while any(left > 0 for left in lacking):
        gains = {
            name: sum(1 for p in partitions if lacking[p] > 0)
            for name, partitions in serves.items()
        }
        # Take the local node if it helps at all. Otherwise the name breaks ties.
        best = max(gains, key=lambda name: (gains[name] > 0 and name == first, gains[name], name))
        chosen.add(best)
        for partition in serves.pop(best):
            lacking[partition] -= 1
