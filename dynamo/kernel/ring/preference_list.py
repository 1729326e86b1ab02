"""Choose the nodes to ask for a key or for a listing, given which nodes are healthy.

For a key, this is Dynamo's preference list (§4.6). It has the first N healthy nodes in the ring's
ranking. If an owner is down, the next healthy node becomes its fallback and stores its copy with a
hint. If no fallback is left, the coordinator stores the hint.

A listing needs all partitions, because the keys of a bucket are spread over all of them.
`covering_nodes` picks a small set of nodes that together answer R times for each partition. Only
owners count, because a fallback lacks everything written before its owner went down. If a partition
has fewer than R healthy owners, all of its targets are asked, including fallbacks.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Set
from functools import cached_property
from typing import NamedTuple

import attrs

from dynamo.kernel.quorum.counting import JointQuorum, majority


class Target(NamedTuple):
    """A node to ask."""

    name: str
    fallback_for: str = ""
    """The absent owner that this node replaces, "" if the node is an owner itself."""


@attrs.frozen
class PreferenceList:
    """The nodes for one operation on a key."""

    owners: tuple[str, ...]
    """The first N members of the ring's ranking, healthy or not."""

    targets: tuple[Target, ...]
    """The nodes to ask, in this order."""

    missed: tuple[str, ...]
    """Absent owners that are not asked and have no fallback."""

    more_fallbacks: tuple[str, ...]
    """Further healthy nodes, to be asked if a target fails or is late."""

    all_healthy: bool = False
    """True if all owners are healthy. They are then the targets."""

    second_ring: PreferenceList | None = None
    """The same list for the second ring, which writes must reach as well while the ring changes."""

    @cached_property
    def by_ring(self) -> tuple[PreferenceList, ...]:
        """Return one preference list for each ring that a write has to reach."""
        return (self,) if self.second_ring is None else (self, self.second_ring)

    @cached_property
    def all_owners(self) -> tuple[str, ...]:
        """Return the owners in all rings."""
        return tuple(dict.fromkeys(name for half in self.by_ring for name in half.owners))

    @cached_property
    def majorities(self) -> JointQuorum:
        """Return the quorum of most owners in each ring."""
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
        """Return the absent owners for which the coordinator stores a hint.

        These are the owners without a fallback, and those that the coordinator itself replaces. If
        the coordinator is neither a target nor an owner, it adds a hint for the first owner. Its
        own copy has to go there.
        """
        if self.all_healthy and self.second_ring is None and coordinator in self.owners:
            return []
        found = [owner for half in self.by_ring for owner in half.missed]
        mine = [target for half in self.by_ring if (target := half.target(coordinator)) is not None]
        found += [target.fallback_for for target in mine if target.fallback_for]
        if not mine and coordinator not in self.all_owners:
            found.append(self.owners[0])
        return list(dict.fromkeys(found))

    def quorums(self, w: int) -> JointQuorum:
        """Return the quorum of a write, which is W targets in each ring."""
        found = self._quorums.get(w)
        if found is None:
            found = self._quorums[w] = JointQuorum(
                tuple(
                    (frozenset(t.name for t in half.targets), min(w, len(half.targets)))
                    for half in self.by_ring
                )
            )
        return found

    @cached_property
    def _quorums(self) -> dict[int, JointQuorum]:
        """Return the quorums made so far, by W. One list serves many writes."""
        return {}

    def target(self, name: str) -> Target | None:
        """Return the target with this name, or None."""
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
    """Return the preference list for `n` copies.

    `ranking` is the ring's order of nodes for the partition. `strict` allows no fallbacks.
    `doubtful` is True for a node that is suspect or did not answer lately. Such an owner is asked
    too, after the healthy ones, and gets a fallback at once.
    """
    owners = tuple(ranking[:n])
    if all(healthy(name) for name in owners):
        more_fallbacks = () if strict else tuple(x for x in ranking[n : n + n] if healthy(x))
        return PreferenceList(
            owners, tuple(Target(name) for name in owners), (), more_fallbacks, all_healthy=True
        )
    fallbacks = iter(()) if strict else (x for x in ranking[n:] if healthy(x))
    targets, fallback_targets, doubtful_owners, missed = [], [], [], []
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
    """Return nodes that together answer `r` times for each partition.

    Returns None if there are too few healthy nodes. `rankings` has the ranking of each partition.
    `first` is the local node. It is preferred, because asking it costs nothing. The healthy nodes
    in `failed` are not asked, and no fallback takes their place, because it has none of their data.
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
    """Add nodes to `chosen` until each partition has enough.

    Each step takes the node that helps most.
    """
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
