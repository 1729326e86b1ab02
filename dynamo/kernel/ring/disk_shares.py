"""Weights multi-disk hosts by capacity, and assigns their partitions to disks.

A host divides its partitions exactly by disk size, because the cluster is full when its first disk
is. Rendezvous hashing limits data movement when a disk is added or removed.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Collection, Sequence
from functools import lru_cache
from itertools import accumulate, pairwise
from math import fsum
from operator import sub

from dynamo.kernel.hosts import PROCESSES_MAX, divide_partitions


def weigh_hosts(weights: Sequence[float], sizes: Sequence[int]) -> list[float]:
    """Return the hosts' effective weights.

    Hosts with disks pool their weights and divide them by capacity. Others (size 0) keep theirs.
    """
    pool = fsum(weight for weight, size in zip(weights, sizes, strict=True) if size)
    whole = sum(sizes)
    return [pool * size / whole if size else own for own, size in zip(weights, sizes, strict=True)]


def divide_by_size(
    partitions: int, tiers: Sequence[Collection[int]], disks: Sequence[tuple[int, int]]
) -> list[int]:
    """Return the index in `disks`, which lists (size, slot) pairs, for each partition.

    `tiers` has the partitions that the host owns, and optionally those of each further rank. The
    disks are balanced for every prefix of `tiers`, and separately for the remaining partitions.
    """
    chosen = [-1] * partitions
    sizes = [size for size, _ in disks]
    totals = [_apportion(count, sizes) for count in accumulate(map(len, tiers), initial=0)]
    added = [list(map(sub, after, before)) for before, after in pairwise(totals)]
    rest = set(range(partitions)).difference(*tiers)
    for group, quotas in zip([*tiers, rest], [*added, _apportion(len(rest), sizes)], strict=True):
        bids: list[tuple[float, int, int]] = []
        for disk, (size, place) in enumerate(disks):
            if size:
                scores = _scores(partitions, place)[0]
                bids += [(scores[partition] / size, partition, disk) for partition in group]
        for _, partition, disk in sorted(bids):
            if chosen[partition] < 0 and quotas[disk] > 0:
                chosen[partition] = disk
                quotas[disk] -= 1
    return chosen


def _apportion(count: int, sizes: Sequence[int]) -> list[int]:
    """Divide `count` by size, minimizing the utilization of the fullest disk (D'Hondt)."""
    whole = sum(sizes)
    quotas = [count * size // whole for size in sizes]
    usable = [disk for disk, size in enumerate(sizes) if size]
    for _ in range(count - sum(quotas)):
        quotas[min(usable, key=lambda disk: (quotas[disk] + 1) / sizes[disk])] += 1
    return quotas


@lru_cache(maxsize=2 * PROCESSES_MAX)
def _scores(partitions: int, place: int) -> tuple[list[float], list[float]]:
    """Return a disk slot's score per partition, and the minimum over all slots up to this one.

    The lowest score wins. The winner matches `divide_partitions`, so a host's processes keep their
    partitions when they become its first disks.
    """
    random = hashlib.shake_128(b"dynamo disk %d" % place).digest(4 * partitions)
    draws = [number / 2**32 for number in struct.unpack(f"<{partitions}I", random)]
    lowest = _scores(partitions, place - 1)[1] if place else [1.0] * partitions
    keepers = divide_partitions(partitions, place + 1)
    scores = [
        low * draw if keeper == place else low + (1 - low) * draw
        for low, draw, keeper in zip(lowest, draws, keepers, strict=True)
    ]
    return scores, list(map(min, lowest, scores))
