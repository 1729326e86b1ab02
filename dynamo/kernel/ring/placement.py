"""Choose the owners of all partitions.

The result depends only on the members' names, zones and weights, on the number of partitions and on
the number of copies. If two rules conflict, the earlier one wins:

1. The copies of a partition lie on different nodes.
2. They are spread over the zones as evenly as the sizes of the zones allow.
3. No node holds more copies than its cap. The cap is `CAP` times the node's share
   (`dynamo.kernel.ring.capacity`), or a little more if the share is small. It is exceeded only if
   no exchange of two copies helps.
4. Each partition takes the first nodes of its *walk*, which is its own order of all nodes. So if a
   node joins or leaves, little data moves besides its own.

Walks come from rendezvous hashing (`dynamo.kernel.ring.rendezvous`). Caps follow Mirrokni, Thorup
and Zadimoghaddam, "Consistent hashing with bounded loads" (2016). Fixed partitions are strategy 3
in Dynamo §6.2. Only integers and exactly rounded float operations are used, so that all machines
get the same result.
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
"""Highest load of a node in relation to its share, if nodes hold 100 copies or more on average."""

_WALK_PER_COPY = 16
"""In large rings, a walk has about this many nodes for each copy. Ranking all would take too
long."""

_EXCHANGES_FAILED_MAX = 64
"""Failed searches for an exchange of copies after which caps are exceeded without a search."""


class Placement(NamedTuple):
    """The owners of all partitions. Nodes are numbers, in the order of their names."""

    owners: list[tuple[int, ...]]
    """The owners of each partition, best first."""

    walks: list[array[int]]
    """The walk of each partition, best node first. In a large ring it has only the first nodes."""

    shares: list[float]
    """The number of copies that each node should hold."""

    held: list[int]
    """The number of copies that each node does hold."""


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
    per_copy = _WALK_PER_COPY
    while True:
        limit = inf if len(names) <= per_copy * copies else float(per_copy)
        assignment = _Assignment(
            rank_nodes(names, node_rates, partitions, limit), wanted, spread, copies
        )
        if assignment.settle():
            owners = _arrange(assignment)
            orders = [array("I", map(itemgetter(1), walk)) for walk in assignment.walks]
            return Placement(owners, orders, wanted, assignment.load)
        # The walks were too short, so rank more nodes.
        per_copy *= 2


def _cap(share: float, mean: float, partitions: int) -> int:
    """Return the number of copies that a node may hold at most."""
    if mean >= 100:
        return min(partitions, floor(share * CAP + 1e-9))
    # Random loads deviate by the square root of their mean. At a mean of 100 this equals `CAP`.
    return min(partitions, max(ceil(share - 1e-9), floor(share * (1 + 0.5 / sqrt(mean)))))


class _Assignment:
    """The owners while they are being chosen.

    At first, each partition takes the first nodes of its walk. Then each node above its cap gives
    up the copies for which it has the worst scores. Each of these copies goes to a node with room,
    and the best scores are served first.
    """

    def __init__(
        self, walks: list[list[Scored]], wanted: list[float], spread: ZoneSpread, copies: int
    ) -> None:
        self.walks = walks
        self.wanted = wanted
        self.spread = spread
        self.copies = copies
        self.zoned = 1 < len(spread.sizes) < len(wanted)
        self.owners: list[list[int]] = []
        self.load = [0] * len(wanted)
        mean = copies * len(walks) / len(wanted)
        self.caps = [_cap(share, mean, len(walks)) for share in wanted]

    def settle(self) -> bool:
        """Choose all owners. Return False if the walks are too short for this."""
        holds: list[list[tuple[float, int]]] = [[] for _ in self.load]
        for partition, walk in enumerate(self.walks):
            first = self._first(walk)
            if first is None:
                return False
            self.owners.append([node for _, node in first])
            for score, node in first:
                holds[node].append((score, partition))
        short: list[int] = []
        for node, held in enumerate(holds):
            held.sort()
            # Copies are sorted by score, so the node keeps the best ones.
            for _, partition in held[self.caps[node] :]:
                self.owners[partition].remove(node)
                short.append(partition)
            self.load[node] = min(len(held), self.caps[node])
        return self._refill(sorted(set(short)))

    def _first(self, walk: list[Scored]) -> list[Scored] | None:
        """Return the first nodes of a walk that the zones allow. None if the walk is too short."""
        if len(walk) < self.copies:
            return None
        if not self.zoned:
            return walk[: self.copies]
        zone_of, sizes = self.spread.zone_of, self.spread.sizes
        seen = [0] * len(sizes)
        rounds: list[tuple[int, Scored]] = []
        for scored in walk:
            zone = zone_of[scored[1]]
            rounds.append((seen[zone], scored))
            seen[zone] += 1
        # Take the first node of each zone, then the second of each, and so on.
        rounds.sort()
        last = rounds[self.copies - 1][0]
        if any(found < min(last, size) for found, size in zip(seen, sizes, strict=True)):
            return None
        return [scored for _, scored in rounds[: self.copies]]

    def _refill(self, short: list[int]) -> bool:
        """Find new owners for partitions that lack some.

        Return False if the walks are too short.
        """
        offers = [
            (score, partition, node) for partition in short for score, node in self.walks[partition]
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
                # No node has room, so take the one that exceeds its share least.
                allowed = [n for _, n in self.walks[partition] if self._allowed(partition, n)]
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
        # Other zones still need some of the missing copies.
        owed = sum(max(0, least - count) for least, count in zip(low, counts, strict=True))
        return counts[zone] < high[zone] and lacking > owed

    def _exchange(self, partition: int) -> bool:
        """Make room on a full node by moving one of its other partitions to another node.

        Return False if no full node can take the partition this way.
        """
        for _, node in self.walks[partition]:
            if not self._allowed(partition, node):
                continue
            for other, owners in enumerate(self.owners):
                if node not in owners or len(owners) < self.copies:
                    continue
                heir = self._heir(other, node)
                if heir is not None:
                    self._give(other, heir)
                    self.load[node] -= 1
                    self._give(partition, node)
                    return True
        return False

    def _heir(self, partition: int, node: int) -> int | None:
        """Remove the node from the partition's owners and return a node that can replace it.

        If there is none, return None and change nothing.
        """
        owners = self.owners[partition]
        index = owners.index(node)
        del owners[index]
        for _, heir in self.walks[partition]:
            room = self.load[heir] < self.caps[heir]
            if room and heir != node and self._allowed(partition, heir):
                return heir
        owners.insert(index, node)
        return None


def _arrange(assignment: _Assignment) -> list[tuple[int, ...]]:
    """Put the owners of each partition in order.

    A bucket with k copies uses the first k owners only. So for every k, each node should be among
    the first k owners in a fair part of its partitions. Different zones come first, then the order
    of the walk counts.
    """
    copies, zone_of = assignment.copies, assignment.spread.zone_of
    among = [[0] * len(assignment.load) for _ in range(copies)]
    fair = [[(k + 1) * CAP * held / copies for held in assignment.load] for k in range(copies)]
    result: list[tuple[int, ...]] = []
    for owners, walk in zip(assignment.owners, assignment.walks, strict=True):
        left = [node for _, node in walk if node in owners]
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
