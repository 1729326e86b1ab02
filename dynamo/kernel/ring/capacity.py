"""Computes each member's share: the number of partition replicas that it should hold.

Shares are proportional to weight, except that a node holds at most one replica of a partition, and
replicas are spread evenly over zones. Any excess is redistributed by weight.

All nodes must agree, so only exactly rounded floating-point operations are used.
"""

from collections.abc import Sequence
from typing import NamedTuple

_HALVINGS = 100
"""The maximum number of bisection steps."""

HEADROOM_SHARE = 0.1
HEADROOM_MAX = 1024**3


def compute_headroom(capacity: float) -> int:
    """Return the bytes of a store's capacity, used and free, that no transfer may fill."""
    return min(round(HEADROOM_SHARE * capacity), HEADROOM_MAX)


class ZoneReplicaBounds(NamedTuple):
    """Per-zone bounds on a partition's replicas. Zones are numbered in name order."""

    zone_of: list[int]
    """Zone number of each member."""

    sizes: list[int]
    """Number of members in each zone."""

    low: list[int]
    """The minimum number of replicas in each zone."""

    high: list[int]
    """The maximum number of replicas in each zone."""


def spread_over_zones(zones: Sequence[str], copies: int) -> ZoneReplicaBounds:
    """Distribute `copies` replicas round-robin over the zones, skipping exhausted ones.

    `zones` has each member's zone. `copies` must not exceed the number of members.
    """
    numbers = {zone: number for number, zone in enumerate(sorted(set(zones)))}
    zone_of = [numbers[zone] for zone in zones]
    sizes = [zone_of.count(number) for number in range(len(numbers))]
    rounds = 0
    while rounds < copies and sum(min(size, rounds + 1) for size in sizes) <= copies:
        rounds += 1
    low = [min(size, rounds) for size in sizes]
    high = [min(size, rounds + 1) for size in sizes]
    return ZoneReplicaBounds(zone_of, sizes, low, high)


def target_replica_shares(
    weights: Sequence[float], spread: ZoneReplicaBounds, partitions: int, copies: int
) -> list[float]:
    """Return each member's share of the `partitions * copies` replicas.

    `weights` must be positive, and `spread` must be computed for the same `copies`.
    """
    zones = range(len(spread.sizes))
    members: list[list[int]] = [[] for _ in zones]
    for index, zone in enumerate(spread.zone_of):
        members[zone].append(index)
    zone_shares = split_by_weight(
        partitions * copies,
        [sum(weights[index] for index in members[zone]) for zone in zones],
        [partitions * low for low in spread.low],
        [partitions * high for high in spread.high],
    )
    shares = [0.0] * len(weights)
    for zone in zones:
        zone_members = members[zone]
        node_shares = split_by_weight(
            zone_shares[zone],
            [weights[index] for index in zone_members],
            [0] * len(zone_members),
            [partitions] * len(zone_members),
        )
        for index, share in zip(zone_members, node_shares, strict=True):
            shares[index] = share
    return shares


def split_by_weight(
    amount: float, weights: Sequence[float], lows: Sequence[float], highs: Sequence[float]
) -> list[float]:
    """Split `amount` in proportion to `weights`, with each part between its low and its high.

    `amount` must lie between the sum of `lows` and the sum of `highs`.
    """
    bounds = list(zip(weights, lows, highs, strict=True))

    # `level` is the number of replicas per unit of weight.
    def parts_at_level(level: float) -> list[float]:
        return [min(max(level * weight, low), high) for weight, low, high in bounds]

    lower_level = 0.0
    upper_level = max(high / weight for weight, _, high in bounds)
    for _ in range(_HALVINGS):
        middle = (lower_level + upper_level) / 2
        if middle in (lower_level, upper_level):
            break
        if sum(parts_at_level(middle)) < amount:
            lower_level = middle
        else:
            upper_level = middle
    # The bisection found which parts are at a bound. The others divide the rest exactly.
    level = upper_level
    free_weight = sum(weight for weight, low, high in bounds if low < level * weight < high)
    if free_weight:
        clamped = [(w, lo, hi) for w, lo, hi in bounds if not lo < level * w < hi]
        level = (
            amount - sum(min(max(upper_level * w, lo), hi) for w, lo, hi in clamped)
        ) / free_weight
    return [
        level * weight
        if low < upper_level * weight < high
        else min(max(upper_level * weight, low), high)
        for weight, low, high in bounds
    ]
