"""Chooses the owners of all partitions.

The result depends only on the members' names, zones and weights, the partition count and the
replication factor. The rules, by priority:

1. A partition's replicas are on different nodes.
2. They are spread over the zones as evenly as the zone sizes allow.
3. No node exceeds its load cap, about `CAP` times its share (`dynamo.kernel.ring.capacity`), unless
   no swap of two replicas can avoid that.
4. Each partition takes its top-ranked nodes (`dynamo.kernel.ring.rendezvous`), which minimizes data
   movement when a node joins or leaves.

Caps follow Mirrokni, Thorup and Zadimoghaddam, "Consistent hashing with bounded loads" (2016). Only
integers and exactly rounded floating-point operations are used, so all machines agree.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from math import ceil, floor, inf, sqrt
from operator import itemgetter
from typing import NamedTuple

from dynamo.kernel.ring.capacity import ZoneSpread, spread_over_zones, target_copies
from dynamo.kernel.ring.rendezvous import Scored, rank_nodes, rates

CAP = 1.05
"""The maximum ratio of a node's load to its share, if nodes average at least 100 replicas."""

_RANKED_PER_REPLICA = 16
"""For speed, rankings in large rings are truncated to about this many nodes per replica."""

_EXCHANGES_FAILED_MAX = 64
"""After this many failed searches for a replica swap, load caps are exceeded without searching."""


class Placement(NamedTuple):
    """The owners of all partitions. Nodes are numbered in name order."""

    owners: list[tuple[int, ...]]
    """The owners of each partition, best first."""

    rankings: list[array[int]]
    """Each partition's rendezvous ranking, best node first. Truncated in large rings."""

    shares: list[float]
    """The target number of replicas on each node."""

    held: list[int]
    """The actual number of replicas on each node."""


def place_partitions(
    names: Sequence[str],
    zones: Sequence[str],
    weights: Sequence[float],
    partitions: int,
    copies: int,
) -> Placement:
    """Return the owners of each partition.

    `names`, `zones` and `weights` describe the members, sorted by name. `partitions` and `copies`
    are at least 1.
    """
    if not names:
        return Placement([()] * partitions, [array("I")] * partitions, [], [])
    copies = min(copies, len(names))
    spread = spread_over_zones(zones, copies)
    wanted = target_copies(weights, spread, partitions, copies)
    node_rates = rates(wanted, spread, partitions)
    per_copy = _RANKED_PER_REPLICA
    while True:
        limit = inf if len(names) <= per_copy * copies else float(per_copy)
        assignment = _Assignment(
            rank_nodes(names, node_rates, partitions, limit), wanted, spread, copies
        )
        if assignment.settle():
            owners = _arrange(assignment)
            orders = [array("I", map(itemgetter(1), ranked)) for ranked in assignment.rankings]
            return Placement(owners, orders, wanted, assignment.load)
        # The rankings were too short, so rank more nodes.
        per_copy *= 2


def _cap(share: float, mean: float, partitions: int) -> int:
    """Return the maximum number of replicas for a node with this share."""
    if mean >= 100:
        return min(partitions, floor(share * CAP + 1e-9))
    # Random loads deviate by the square root of their mean. At a mean of 100 this equals `CAP`.
    return min(partitions, max(ceil(share - 1e-9), floor(share * (1 + 0.5 / sqrt(mean)))))


class _Assignment:
    """The working state of the placement algorithm.

    Each partition first takes its top-ranked nodes. Nodes above their cap then shed their
    worst-scoring replicas, which go to nodes below their cap in score order.
    """

    def __init__(
        self, rankings: list[list[Scored]], wanted: list[float], spread: ZoneSpread, copies: int
    ) -> None:
        self.rankings = rankings
        self.wanted = wanted
        self.spread = spread
        self.copies = copies
        self.zoned = 1 < len(spread.sizes) < len(wanted)
        self.owners: list[list[int]] = []
        self.load = [0] * len(wanted)
        mean = copies * len(rankings) / len(wanted)
        self.caps = [_cap(share, mean, len(rankings)) for share in wanted]

    def settle(self) -> bool:
        """Choose all owners. Return False if the rankings are too short."""
        holds: list[list[tuple[float, int]]] = [[] for _ in self.load]
        for partition, ranked in enumerate(self.rankings):
            first = self._first(ranked)
            if first is None:
                return False
            self.owners.append([node for _, node in first])
            for score, node in first:
                holds[node].append((score, partition))
        short: list[int] = []
        for node, held in enumerate(holds):
            held.sort()
            # The node keeps its best-scoring replicas.
            for _, partition in held[self.caps[node] :]:
                self.owners[partition].remove(node)
                short.append(partition)
            self.load[node] = min(len(held), self.caps[node])
        return self._reassign(sorted(set(short)))

    def _first(self, ranked: list[Scored]) -> list[Scored] | None:
        """Return the top-ranked nodes that satisfy the zone rule, or None if there are too few."""
        if len(ranked) < self.copies:
            return None
        if not self.zoned:
            return ranked[: self.copies]
        zone_of = self.spread.zone_of
        sizes = self.spread.sizes
        seen = [0] * len(sizes)
        rounds: list[tuple[int, Scored]] = []
        for scored in ranked:
            zone = zone_of[scored[1]]
            rounds.append((seen[zone], scored))
            seen[zone] += 1
        # Take the first node of each zone, then the second of each, and so on.
        rounds.sort()
        last = rounds[self.copies - 1][0]
        if any(found < min(last, size) for found, size in zip(seen, sizes, strict=True)):
            return None
        return [scored for _, scored in rounds[: self.copies]]

    def _reassign(self, short: list[int]) -> bool:
        """Reassign the shed replicas. Return False if the rankings are too short."""
        offers = [
            (score, partition, node)
            for partition in short
            for score, node in self.rankings[partition]
        ]
        offers.sort()
        for _, partition, node in offers:
            if self.load[node] < self.caps[node] and self._allowed(partition, node):
                self._give(partition, node)
        failed = 0
        for partition in short:
            while len(self.owners[partition]) < self.copies:
                if failed < _EXCHANGES_FAILED_MAX and self._exchange(partition):
                    continue
                failed += 1
                # All nodes are at their cap, so take the least overloaded one.
                allowed = [n for _, n in self.rankings[partition] if self._allowed(partition, n)]
                if not allowed:
                    return False
                self._give(partition, min(allowed, key=self._fullness))
        return True

    def _fullness(self, node: int) -> float:
        return (self.load[node] + 1) / self.wanted[node]

    def _give(self, partition: int, node: int) -> None:
        self.owners[partition].append(node)
        self.load[node] += 1

    def _allowed(self, partition: int, node: int) -> bool:
        """Return True if the node may become an owner of the partition, apart from its cap."""
        owners = self.owners[partition]
        lacking = self.copies - len(owners)
        if not lacking or node in owners:
            return False
        if not self.zoned:
            return True
        zone_of, _, low, high = self.spread
        counts = [0] * len(low)
        for owner in owners:
            counts[zone_of[owner]] += 1
        zone = zone_of[node]
        if counts[zone] < low[zone]:
            return True
        # Reserve replicas for the zones that are below their minimum.
        owed = sum(max(0, least - count) for least, count in zip(low, counts, strict=True))
        return counts[zone] < high[zone] and lacking > owed

    def _exchange(self, partition: int) -> bool:
        """Give the partition to a node at its cap, moving another of its replicas elsewhere.

        Return False if no such swap exists.
        """
        for _, node in self.rankings[partition]:
            if not self._allowed(partition, node):
                continue
            for other, owners in enumerate(self.owners):
                if node not in owners or len(owners) < self.copies:
                    continue
                successor = self._find_successor(other, node)
                if successor is not None:
                    self._give(other, successor)
                    self.load[node] -= 1
                    self._give(partition, node)
                    return True
        return False

    def _find_successor(self, partition: int, node: int) -> int | None:
        """Remove the node from the partition's owners and return a node that can replace it.

        If there is none, return None and change nothing.
        """
        owners = self.owners[partition]
        index = owners.index(node)
        del owners[index]
        for _, successor in self.rankings[partition]:
            is_below_cap = self.load[successor] < self.caps[successor]
            if is_below_cap and successor != node and self._allowed(partition, successor):
                return successor
        owners.insert(index, node)
        return None


def _arrange(assignment: _Assignment) -> list[tuple[int, ...]]:
    """Order each partition's owners so that every node holds each position equally often.

    This balances buckets with a lower replication factor, which use only the first owners. Distinct
    zones take priority over rank.
    """
    copies = assignment.copies
    zone_of = assignment.spread.zone_of
    among = [[0] * len(assignment.load) for _ in range(copies)]
    fair = [[(k + 1) * CAP * held / copies for held in assignment.load] for k in range(copies)]
    result: list[tuple[int, ...]] = []
    for owners, ranked in zip(assignment.owners, assignment.rankings, strict=True):
        left = [node for _, node in ranked if node in owners]
        chosen: list[int] = []
        while len(left) > 1:
            k = len(chosen)
            choice = _fresh_zones(left, chosen, zone_of) if assignment.zoned and chosen else left
            node = _least_used(choice, among[k], fair[k])
            chosen.append(node)
            left.remove(node)
            for counts in among[k:]:
                counts[node] += 1
        result.append((*chosen, *left))
    return result


def _least_used(choice: Sequence[int], counts: Sequence[int], fair: Sequence[float]) -> int:
    """Return the first node below its fair count, or the node that exceeds its fair count least."""
    for node in choice:
        if counts[node] + 1 <= fair[node]:
            return node
    return min(choice, key=lambda node: (counts[node] + 1) / fair[node])


def _fresh_zones(left: Sequence[int], chosen: Sequence[int], zone_of: Sequence[int]) -> list[int]:
    """Return the nodes in `left` whose zones have the fewest nodes in `chosen`."""
    counts = [sum(zone_of[c] == zone_of[node] for c in chosen) for node in left]
    least = min(counts)
    return [node for node, count in zip(left, counts, strict=True) if count == least]
