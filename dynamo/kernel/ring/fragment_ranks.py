"""Balances the first fallback positions of all partitions, which hold erasure-coded fragments.

A k+m scheme uses the first k+m hosts of a ranking, but `placement` caps only the load of the
owners. Rings with `RingMember.balances_fragments` also cap the load for each greater width.
"""

from collections import Counter
from collections.abc import Sequence
from math import ceil

from dynamo.kernel.ring.capacity import spread_over_zones, target_replica_shares

WIDTH_MAX = 18
"""The number of balanced positions, enough for 16+2. Stored data depends on it, as on `CAP`."""

CAP = 1.02
"""The maximum ratio of a host's load to its share. A tighter cap moves more data in a change."""


def balance_ranks(
    rankings: Sequence[list[int]], zones: Sequence[str], weights: Sequence[float], copies: int
) -> None:
    """Reorder the hosts after the first `copies` in each partition's ranking, in place.

    At each position, a host above its cap yields to the next host below its cap, provided that the
    zones stay evenly used.
    """
    load = Counter(host for ranking in rankings for host in ranking[:copies])
    for rank in range(copies, min(WIDTH_MAX, len(zones))):
        spread = spread_over_zones(zones, rank + 1)
        shares = target_replica_shares(weights, spread, len(rankings), rank + 1)
        caps = [ceil(CAP * share) for share in shares]
        load.update(ranking[rank] for ranking in rankings)
        for ranking in rankings:
            host = ranking[rank]
            if load[host] <= caps[host]:
                continue
            zone_counts = Counter(zones[earlier_host] for earlier_host in ranking[:rank])
            for position, candidate in enumerate(ranking[rank:], rank):
                if (
                    load[candidate] < caps[candidate]
                    and zone_counts[zones[candidate]] == zone_counts[zones[host]]
                ):
                    ranking.insert(rank, ranking.pop(position))
                    ranking[rank + 1 :] = alternate_zones(
                        ranking[: rank + 1], ranking[rank + 1 :], zones
                    )
                    load.update({candidate: 1, host: -1})
                    break


def alternate_zones(
    leading_hosts: Sequence[int], candidates: Sequence[int], zones: Sequence[str]
) -> list[int]:
    """Order the hosts that follow `leading_hosts`: least used zone first, otherwise as given."""
    zone_counts = Counter(zones[host] for host in leading_hosts)
    rounds = {}
    for host in candidates:
        rounds[host] = zone_counts[zones[host]]
        zone_counts[zones[host]] += 1
    return sorted(candidates, key=rounds.__getitem__)
