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

from array import array
from collections.abc import Sequence
from math import ceil, floor, inf, sqrt
from operator import itemgetter
from typing import NamedTuple

from dynamo.kernel.ring.capacity import ZoneReplicaBounds, spread_over_zones, target_replica_shares
from dynamo.kernel.ring.rendezvous import ScoredNode, compute_effective_weights, rank_nodes

CAP = 1.05
"""The maximum ratio of a node's load to its share, if nodes average at least 100 replicas."""

_RANKED_PER_REPLICA = 16
"""For speed, rankings in large rings are truncated to about this many nodes per replica."""

_EXCHANGES_FAILED_MAX = 64
"""After this many failed searches for a replica swap, load caps are exceeded without searching."""


class PartitionOwners(NamedTuple):
    """The owners of all partitions. Nodes are numbered in name order."""

    owners: list[tuple[int, ...]]
    """The owners of each partition, best first."""

    rankings: list[array[int]]
    """Each partition's rendezvous ranking, best node first. Truncated in large rings."""

    shares: list[float]
    """The target number of replicas on each node."""


def place_partitions(
    names: Sequence[str],
    zones: Sequence[str],
    weights: Sequence[float],
    partitions: int,
    copies: int,
) -> PartitionOwners:
    """Return the owners of each partition.

    `names`, `zones` and `weights` describe the members, sorted by name. `partitions` and `copies`
    are at least 1.
    """
    if not names:
        return PartitionOwners([()] * partitions, [array("I")] * partitions, [])
    copies = min(copies, len(names))
    spread = spread_over_zones(zones, copies)
    shares = target_replica_shares(weights, spread, partitions, copies)
    node_rates = compute_effective_weights(shares, spread, partitions)
    per_copy = _RANKED_PER_REPLICA
    while True:
        limit = inf if len(names) <= per_copy * copies else float(per_copy)
        assignment = _PartitionAssigner(
            rank_nodes(names, node_rates, partitions, limit), shares, spread, copies
        )
        if assignment.assign_owners():
            owners = _order_owners(assignment)
            orders = [array("I", map(itemgetter(1), ranking)) for ranking in assignment.rankings]
            return PartitionOwners(owners, orders, shares)
        # The rankings were too short, so rank more nodes.
        per_copy *= 2


def _load_cap(share: float, mean_load: float, partitions: int) -> int:
    """Return the maximum number of replicas for a node with this share."""
    if mean_load >= 100:
        return min(partitions, floor(share * CAP + 1e-9))
    # Random loads deviate by the square root of their mean. At a mean of 100 this equals `CAP`.
    return min(partitions, max(ceil(share - 1e-9), floor(share * (1 + 0.5 / sqrt(mean_load)))))


class _PartitionAssigner:
    """The working state of the placement algorithm.

    Each partition first takes its top-ranked nodes. Nodes above their cap then shed their
    worst-scoring replicas, which go to nodes below their cap in score order.
    """

    def __init__(
        self,
        rankings: list[list[ScoredNode]],
        shares: list[float],
        spread: ZoneReplicaBounds,
        copies: int,
    ) -> None:
        self.rankings = rankings
        self.shares = shares
        self.spread = spread
        self.copies = copies
        self.is_zoned = 1 < len(spread.sizes) < len(shares)
        self.owners: list[list[int]] = []
        self.load = [0] * len(shares)
        mean_load = copies * len(rankings) / len(shares)
        self.caps = [_load_cap(share, mean_load, len(rankings)) for share in shares]

    def assign_owners(self) -> bool:
        """Choose all owners. Return False if the rankings are too short."""
        replicas_by_node: list[list[tuple[float, int]]] = [[] for _ in self.load]
        for partition, ranking in enumerate(self.rankings):
            top_nodes = self._top_nodes(ranking)
            if top_nodes is None:
                return False
            self.owners.append([node for _, node in top_nodes])
            for score, node in top_nodes:
                replicas_by_node[node].append((score, partition))
        short_partitions: list[int] = []
        for node, replicas in enumerate(replicas_by_node):
            replicas.sort()
            # The node keeps its best-scoring replicas.
            for _, partition in replicas[self.caps[node] :]:
                self.owners[partition].remove(node)
                short_partitions.append(partition)
            self.load[node] = min(len(replicas), self.caps[node])
        return self._reassign_shed_replicas(sorted(set(short_partitions)))

    def _top_nodes(self, ranking: list[ScoredNode]) -> list[ScoredNode] | None:
        """Return the top-ranked nodes that satisfy the zone rule, or None if there are too few."""
        if len(ranking) < self.copies:
            return None
        if not self.is_zoned:
            return ranking[: self.copies]
        zone_of = self.spread.zone_of
        sizes = self.spread.sizes
        zone_counts = [0] * len(sizes)
        rounds: list[tuple[int, ScoredNode]] = []
        for scored in ranking:
            zone = zone_of[scored[1]]
            rounds.append((zone_counts[zone], scored))
            zone_counts[zone] += 1
        # Take the first node of each zone, then the second of each, and so on.
        rounds.sort()
        last_round = rounds[self.copies - 1][0]
        if any(
            count < min(last_round, size) for count, size in zip(zone_counts, sizes, strict=True)
        ):
            return None
        return [scored for _, scored in rounds[: self.copies]]

    def _reassign_shed_replicas(self, short_partitions: list[int]) -> bool:
        """Reassign the shed replicas. Return False if the rankings are too short."""
        offers = [
            (score, partition, node)
            for partition in short_partitions
            for score, node in self.rankings[partition]
        ]
        offers.sort()
        for _, partition, node in offers:
            if self.load[node] < self.caps[node] and self._may_own(partition, node):
                self._add_owner(partition, node)
        failed_swaps = 0
        for partition in short_partitions:
            while len(self.owners[partition]) < self.copies:
                if failed_swaps < _EXCHANGES_FAILED_MAX and self._swap_replica(partition):
                    continue
                failed_swaps += 1
                # All nodes are at their cap, so take the least overloaded one.
                candidates = [n for _, n in self.rankings[partition] if self._may_own(partition, n)]
                if not candidates:
                    return False
                self._add_owner(partition, min(candidates, key=self._fullness))
        return True

    def _fullness(self, node: int) -> float:
        return (self.load[node] + 1) / self.shares[node]

    def _add_owner(self, partition: int, node: int) -> None:
        self.owners[partition].append(node)
        self.load[node] += 1

    def _may_own(self, partition: int, node: int) -> bool:
        """Return True if the node may become an owner of the partition, apart from its cap."""
        owners = self.owners[partition]
        vacancies = self.copies - len(owners)
        if not vacancies or node in owners:
            return False
        if not self.is_zoned:
            return True
        zone_of, _, low, high = self.spread
        counts = [0] * len(low)
        for owner in owners:
            counts[zone_of[owner]] += 1
        zone = zone_of[node]
        if counts[zone] < low[zone]:
            return True
        # Reserve replicas for the zones that are below their minimum.
        reserved_replicas = sum(
            max(0, minimum - count) for minimum, count in zip(low, counts, strict=True)
        )
        return counts[zone] < high[zone] and vacancies > reserved_replicas

    def _swap_replica(self, partition: int) -> bool:
        """Give the partition to a node at its cap, moving another of its replicas elsewhere.

        Return False if no such swap exists.
        """
        for _, node in self.rankings[partition]:
            if not self._may_own(partition, node):
                continue
            for other_partition, owners in enumerate(self.owners):
                if node not in owners or len(owners) < self.copies:
                    continue
                successor = self._release_and_find_successor(other_partition, node)
                if successor is not None:
                    self._add_owner(other_partition, successor)
                    self.load[node] -= 1
                    self._add_owner(partition, node)
                    return True
        return False

    def _release_and_find_successor(self, partition: int, node: int) -> int | None:
        """Remove the node from the partition's owners and return a node that can replace it.

        If there is none, return None and change nothing.
        """
        owners = self.owners[partition]
        index = owners.index(node)
        del owners[index]
        for _, successor in self.rankings[partition]:
            is_below_cap = self.load[successor] < self.caps[successor]
            if is_below_cap and successor != node and self._may_own(partition, successor):
                return successor
        owners.insert(index, node)
        return None


def _order_owners(assignment: _PartitionAssigner) -> list[tuple[int, ...]]:
    """Order each partition's owners so that every node holds each position equally often.

    This balances buckets with a lower replication factor, which use only the first owners. Distinct
    zones take priority over rank.
    """
    copies = assignment.copies
    zone_of = assignment.spread.zone_of
    counts_by_position = [[0] * len(assignment.load) for _ in range(copies)]
    fair_counts = [
        [(position + 1) * CAP * load / copies for load in assignment.load]
        for position in range(copies)
    ]
    ordered_owners: list[tuple[int, ...]] = []
    for owners, ranking in zip(assignment.owners, assignment.rankings, strict=True):
        unplaced_nodes = [node for _, node in ranking if node in owners]
        placed_nodes: list[int] = []
        while len(unplaced_nodes) > 1:
            position = len(placed_nodes)
            candidates = (
                _in_least_used_zones(unplaced_nodes, placed_nodes, zone_of)
                if assignment.is_zoned and placed_nodes
                else unplaced_nodes
            )
            node = _least_used_node(candidates, counts_by_position[position], fair_counts[position])
            placed_nodes.append(node)
            unplaced_nodes.remove(node)
            for counts in counts_by_position[position:]:
                counts[node] += 1
        ordered_owners.append((*placed_nodes, *unplaced_nodes))
    return ordered_owners


def _least_used_node(
    candidates: Sequence[int], counts: Sequence[int], fair_counts: Sequence[float]
) -> int:
    """Return the first node below its fair count, or the node that exceeds its fair count least."""
    for node in candidates:
        if counts[node] + 1 <= fair_counts[node]:
            return node
    return min(candidates, key=lambda node: (counts[node] + 1) / fair_counts[node])


def _in_least_used_zones(
    candidates: Sequence[int], placed_nodes: Sequence[int], zone_of: Sequence[int]
) -> list[int]:
    """Return the nodes in `candidates` whose zones have the fewest nodes in `placed_nodes`."""
    counts = [
        sum(zone_of[placed] == zone_of[node] for placed in placed_nodes) for node in candidates
    ]
    min_count = min(counts)
    return [node for node, count in zip(candidates, counts, strict=True) if count == min_count]
