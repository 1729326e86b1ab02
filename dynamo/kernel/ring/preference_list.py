"""Selects the nodes for a key or a listing, given which nodes are healthy.

A key's preference list (Dynamo §4.6) has the first N healthy nodes of its partition's ranking. The
fallback for a down owner stores the replica with a hint. Without a fallback, the coordinator stores
the hint.

A listing needs R responses for every partition, so `covering_nodes` picks a small covering set of
owners. Fallbacks lack older data, and are used only if fewer than R owners are healthy.
"""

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

    uncovered_owners: tuple[str, ...]
    """Down owners that have no fallback."""

    spare_fallbacks: tuple[str, ...]
    """Spare healthy nodes, used if a target fails or is slow."""

    all_healthy: bool = False
    """True if all owners are healthy. They are then the targets."""

    second_ring: PreferenceList | None = None
    """During a ring change, the preference list in the other ring, which writes must also reach."""

    @cached_property
    def is_stable(self) -> bool:
        """True if all owners are healthy, and the ring is not changing."""
        return self.all_healthy and self.second_ring is None

    # attrs evaluates the annotation of a cached property before the class exists.
    @cached_property
    def by_ring(self) -> "tuple[PreferenceList, ...]":  # noqa: UP037
        """Return one preference list for each ring that a write has to reach."""
        return (self,) if self.second_ring is None else (self, self.second_ring)

    @cached_property
    def all_owners(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(name for ring_list in self.by_ring for name in ring_list.owners))

    @cached_property
    def majorities(self) -> JointQuorum:
        """The quorum that requires a majority of the owners in each ring."""
        groups = [frozenset(ring_list.owners) for ring_list in self.by_ring]
        return JointQuorum(tuple((group, majority(len(group))) for group in groups))

    @cached_property
    def names_in_ring(self) -> tuple[str, ...]:
        """Return the names of the targets, without those of the second ring."""
        return tuple(target.name for target in self.targets)

    @cached_property
    def names(self) -> tuple[str, ...]:
        """Return the names of all targets in all rings."""
        return tuple(
            dict.fromkeys(target.name for ring_list in self.by_ring for target in ring_list.targets)
        )

    def owners_to_hint(self, coordinator: str) -> list[str]:
        """Return the owners for which the coordinator must store a hint.

        These are down owners that have no fallback, or whose fallback is the coordinator. If it is
        neither target nor owner, it also hints the primary owner, to hand off its local replica.
        """
        if self.is_stable and coordinator in self.owners:
            return []
        hinted_owners = [
            owner for ring_list in self.by_ring for owner in ring_list.uncovered_owners
        ]
        own_targets = [
            target
            for ring_list in self.by_ring
            if (target := ring_list.target(coordinator)) is not None
        ]
        hinted_owners += [target.fallback_for for target in own_targets if target.fallback_for]
        if not own_targets and coordinator not in self.all_owners:
            hinted_owners.append(self.owners[0])
        return list(dict.fromkeys(hinted_owners))

    def count_tolerable_failures(self, needed: int) -> int:
        """Return how many more nodes of this ring may fail before fewer than `needed` are left."""
        return len(self.targets) + len(self.spare_fallbacks) - min(needed, len(self.owners))

    def write_quorum(self, w: int) -> JointQuorum:
        """Return the quorum of a write, which is W targets or owners in each ring."""
        quorum = self._quorums.get(w)
        if quorum is None:
            quorum = self._quorums[w] = JointQuorum(
                tuple(
                    (
                        frozenset((*ring_list.names_in_ring, *ring_list.owners)),
                        min(w, len(ring_list.targets)),
                    )
                    for ring_list in self.by_ring
                )
            )
        return quorum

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
    is_healthy: Callable[[str], bool],
    strict: bool,
    is_suspected: Callable[[str], bool] = lambda name: False,
) -> PreferenceList:
    """Return the preference list for `n` replicas from a partition's `ranking`.

    `strict` disables fallbacks. An owner that `is_suspected` (by gossip, or after a failed request)
    gets a fallback, but is still contacted last.
    """
    owners = tuple(ranking[:n])
    if all(is_healthy(name) for name in owners):
        spare_fallbacks = (
            () if strict else tuple(name for name in ranking[n : n + n] if is_healthy(name))
        )
        return PreferenceList(
            owners, tuple(Target(name) for name in owners), (), spare_fallbacks, all_healthy=True
        )
    fallbacks = iter(()) if strict else (name for name in ranking[n:] if is_healthy(name))
    targets = []
    fallback_targets = []
    doubtful_owners = []
    uncovered_owners = []
    for owner in owners:
        if is_healthy(owner):
            targets.append(Target(owner))
            continue
        fallback = next(fallbacks, None)
        if fallback is not None:
            fallback_targets.append(Target(fallback, owner))
        # This owner may still be up, so ask it besides its fallback.
        if is_suspected(owner):
            doubtful_owners.append(Target(owner))
        elif fallback is None:
            uncovered_owners.append(owner)
    # Healthy owners come first, because nodes are asked in this order.
    return PreferenceList(
        owners,
        (*targets, *fallback_targets, *doubtful_owners),
        tuple(uncovered_owners),
        tuple(fallbacks),
    )


def covering_nodes(
    rankings: Sequence[Sequence[str]],
    n: int,
    r: int,
    is_healthy: Callable[[str], bool],
    strict: bool,
    local_node: str,
    failed: Set[str] = frozenset(),
) -> tuple[str, ...] | None:
    """Return nodes that cover each partition `r` times, or None if too few are healthy.

    `local_node` is preferred. Nodes in `failed` are skipped without a fallback: they are
    considered healthy, so no fallback has received their writes.
    """
    shortfalls = [0] * len(rankings)
    partitions_by_node: dict[str, list[int]] = {}
    cover: set[str] = set()
    for partition, ranking in enumerate(rankings):
        targets = make_preference_list(ranking, n, is_healthy, strict).targets
        if failed:
            targets = tuple([target for target in targets if target.name not in failed])
        owners = [target.name for target in targets if not target.fallback_for]
        if len(owners) < r:
            if len(targets) < r:
                return None
            cover.update(target.name for target in targets)
            continue
        shortfalls[partition] = r
        for name in owners:
            partitions_by_node.setdefault(name, []).append(partition)
    for name in sorted(cover):
        for partition in partitions_by_node.pop(name, ()):
            shortfalls[partition] -= 1
    _extend_cover(shortfalls, partitions_by_node, cover, local_node)
    return tuple(sorted(cover, key=lambda name: (name != local_node, name)))


def _extend_cover(
    shortfalls: list[int],
    partitions_by_node: dict[str, list[int]],
    cover: set[str],
    local_node: str,
) -> None:
    """Extend `cover` by greedy set cover until no partition lacks a response."""
    while any(shortfall > 0 for shortfall in shortfalls):
        gains = {
            name: sum(1 for p in partitions if shortfalls[p] > 0)
            for name, partitions in partitions_by_node.items()
        }
        # Take the local node if it helps at all. Otherwise the name breaks ties.
        best_node = max(
            gains, key=lambda name: (gains[name] > 0 and name == local_node, gains[name], name)
        )
        cover.add(best_node)
        for partition in partitions_by_node.pop(best_node):
            shortfalls[partition] -= 1
