"""Rank the nodes for each partition by rendezvous hashing (Thaler and Ravishankar, 1998).

A node's score for a partition is E / rate. E is an exponentially distributed number that is derived
from a hash of the node's name. Lower scores come first. A node with twice the rate is first twice
as often. If a node joins or leaves, the others keep their order unless their rates change.

Two things differ from the textbook:

- A node's hashes only put the partitions in an order. Its r-th partition gets the mean of the r-th
  lowest of Q exponential numbers (Rényi, 1953). So all nodes use the same numbers in different
  orders, which nearly halves the deviation of the loads.
- The logarithm is computed here, because the last digit of a library's logarithm differs between
  machines.
"""

import hashlib
import sys
from array import array
from bisect import bisect_left
from collections.abc import Sequence
from itertools import compress
from math import frexp, inf
from typing import NamedTuple

from dynamo.kernel.ring.capacity import ZoneReplicaBounds

LN_2 = 0.6931471805599453

_ALMOST_ONE = 1 - 1e-9

ScoredNode = tuple[float, int]
"""Score and node number."""


class EffectiveWeight(NamedTuple):
    """A node's effective weight in rendezvous hashing."""

    is_required: bool
    """True if every partition needs this node or its zone. Such nodes rank first."""

    rate: float
    """Nodes with a higher rate come first more often."""


def compute_effective_weights(
    shares: Sequence[float], spread: ZoneReplicaBounds, partitions: int
) -> list[EffectiveWeight]:
    """Return the rates that give each node about its number of replicas in `shares`.

    A node that should hold a fraction p of the partitions gets the rate -ln(1 - p), which makes it
    an owner with a probability close to p.

    Rates ignore the zone's load. Otherwise a join would also move partitions between the other
    nodes of its zone.
    """
    fractions = [share / partitions for share in shares]
    zone_fractions = [0.0] * len(spread.sizes)
    for zone, fraction in zip(spread.zone_of, fractions, strict=True):
        zone_fractions[zone] += fraction
    node_rates: list[EffectiveWeight] = []
    for zone, fraction in zip(spread.zone_of, fractions, strict=True):
        is_zone_required = spread.high[zone] == 1 and zone_fractions[zone] >= _ALMOST_ONE
        if is_zone_required or fraction >= _ALMOST_ONE:
            node_rates.append(EffectiveWeight(True, fraction))
        else:
            node_rates.append(EffectiveWeight(False, minus_ln(1 - fraction)))
    return node_rates


def minus_ln(x: float) -> float:
    """Return -ln(x) for 0 < x <= 1, with the same digits on every machine."""
    mantissa, exponent = frexp(x)
    ratio = (1 - mantissa) / (1 + mantissa)
    square = ratio * ratio
    total = 0.0
    for odd in range(61, 0, -2):
        total = total * square + 1 / odd
    return 2 * ratio * total - exponent * LN_2


def rank_nodes(
    names: Sequence[str], node_rates: Sequence[EffectiveWeight], partitions: int, limit: float
) -> list[list[ScoredNode]]:
    """Rank the nodes for each partition by ascending score, omitting scores above `limit`."""
    rankings: list[list[ScoredNode]] = [[] for _ in range(partitions)]
    # The expected order statistics of Q exponential variables.
    exponential = [0.0]
    for rank in range(partitions):
        exponential.append(exponential[-1] + 1 / (partitions - rank))
    for node, (name, (is_required, rate)) in enumerate(zip(names, node_rates, strict=True)):
        hashes = array(
            "I", hashlib.shake_128(b"dynamo ring 1:" + name.encode()).digest(4 * partitions)
        )
        if sys.byteorder == "big":
            hashes.byteswap()
        count = partitions
        if limit < inf:
            count = min(partitions, bisect_left(exponential, limit * rate) + 1)
        for rank, partition in enumerate(_lowest_positions(hashes, count)):
            # All nodes share these steps. The low bits of the hash break ties within a step.
            low = exponential[rank]
            step = (exponential[rank + 1] - low) * (hashes[partition] & 0xFFFF) / 65536
            score = (low + step) / rate
            # Negative scores put nodes that each partition needs before all others.
            rankings[partition].append((-1 / (1 + score) if is_required else score, node))
    for ranking in rankings:
        ranking.sort()
    return rankings


def _lowest_positions(hashes: array[int], count: int) -> list[int]:
    """Return the positions of the `count` lowest numbers in a row of hashes, lowest first."""
    size = len(hashes)
    # Sorting all hashes takes long. So sort only those below a bound, which is raised if needed.
    fraction = count / size
    positions: list[int] = []
    while len(positions) < count:
        fraction = fraction * 1.1 + 16 / size
        if fraction >= 1:
            positions = list(range(size))
        else:
            positions = list(compress(range(size), map(int(fraction * 2**32).__gt__, hashes)))
    positions.sort(key=hashes.__getitem__)
    return positions[:count]
