"""Shares: the number of partition copies that each member should hold.

A member's share is proportional to its weight, within two limits. A node holds at most one copy of
a partition. The copies of a partition are spread over the zones as evenly as the sizes of the zones
allow. Copies that a zone or node cannot take are divided among the others by weight.

All nodes must compute the same shares. So only float operations are used that are rounded the same
way on all machines.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

_HALVINGS = 100
"""Most steps of the bisection. It ends earlier if no float lies between its bounds."""


class ZoneSpread(NamedTuple):
    """The spread of a partition's copies over the zones.

    Zones are numbered in the order of their names.
    """

    zone_of: list[int]
    """Zone number of each member."""

    sizes: list[int]
    """Number of members in each zone."""

    low: list[int]
    """Fewest copies of a partition that each zone must hold."""

    high: list[int]
    """Most copies of a partition that each zone may hold."""


def spread_over_zones(zones: Sequence[str], copies: int) -> ZoneSpread:
    """Return how many of `copies` copies belong in each zone.

    `zones` has the zone of each member. `copies` is at most the number of members.

    Each zone takes one copy in turn, until all copies are placed or the zone has no more nodes.
    `low` counts the complete rounds. If the last round is incomplete, some zones hold one copy
    more, up to `high`.
    """
    numbers = {zone: number for number, zone in enumerate(sorted(set(zones)))}
    zone_of = [numbers[zone] for zone in zones]
    sizes = [zone_of.count(number) for number in range(len(numbers))]
    rounds = 0
    while rounds < copies and sum(min(size, rounds + 1) for size in sizes) <= copies:
        rounds += 1
    low = [min(size, rounds) for size in sizes]
    high = [min(size, rounds + 1) for size in sizes]
    return ZoneSpread(zone_of, sizes, low, high)


def target_copies(
    weights: Sequence[float], spread: ZoneSpread, partitions: int, copies: int
) -> list[float]:
    """Return the number of copies that each member should hold.

    The numbers add up to `partitions * copies`. `weights` has the positive weight of each member.
    `spread` comes from `spread_over_zones` with the same `copies`.
    """
    zones = range(len(spread.sizes))
    members: list[list[int]] = [[] for _ in zones]
    for index, zone in enumerate(spread.zone_of):
        members[zone].append(index)
    of_zones = split_by_weight(
        partitions * copies,
        [sum(weights[index] for index in members[zone]) for zone in zones],
        [partitions * low for low in spread.low],
        [partitions * high for high in spread.high],
    )
    result = [0.0] * len(weights)
    for zone in zones:
        inside = members[zone]
        of_nodes = split_by_weight(
            of_zones[zone],
            [weights[index] for index in inside],
            [0] * len(inside),
            [partitions] * len(inside),
        )
        for index, share in zip(inside, of_nodes, strict=True):
            result[index] = share
    return result


def split_by_weight(
    amount: float, weights: Sequence[float], lows: Sequence[float], highs: Sequence[float]
) -> list[float]:
    """Split `amount` in proportion to `weights`, with each part between its low and its high.

    `amount` must lie between the sum of `lows` and the sum of `highs`.
    """
    bounds = list(zip(weights, lows, highs, strict=True))

    # `level` is the number of copies for each unit of weight.
    def parts(level: float) -> list[float]:
        return [min(max(level * weight, low), high) for weight, low, high in bounds]

    below, above = 0.0, max(high / weight for weight, _, high in bounds)
    for _ in range(_HALVINGS):
        middle = (below + above) / 2
        if middle in (below, above):
            break
        if sum(parts(middle)) < amount:
            below = middle
        else:
            above = middle
    # The bisection found which parts are at a bound. The others divide the rest exactly.
    level = above
    free = sum(weight for weight, low, high in bounds if low < level * weight < high)
    if free:
        bound = [(w, lo, hi) for w, lo, hi in bounds if not lo < level * w < hi]
        level = (amount - sum(min(max(above * w, lo), hi) for w, lo, hi in bound)) / free
    return [
        level * weight if low < above * weight < high else min(max(above * weight, low), high)
        for weight, low, high in bounds
    ]
