"""Weights multi-disk hosts by capacity, and assigns their partitions to disks.

A host divides its partitions exactly by disk size, because the cluster is full when its first disk
is. Rendezvous hashing limits data movement when a disk is added or removed.
"""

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
    pooled_weight = fsum(weight for weight, size in zip(weights, sizes, strict=True) if size)
    total_size = sum(sizes)
    return [
        pooled_weight * size / total_size if size else weight
        for weight, size in zip(weights, sizes, strict=True)
    ]


def divide_by_size(
    partitions: int, tiers: Sequence[Collection[int]], disks: Sequence[tuple[int, int]]
) -> list[int]:
    """Return the index in `disks`, which lists (size, slot) pairs, for each partition.

    `tiers` has the partitions that the host owns, and optionally those of each further rank. The
    disks are balanced for every prefix of `tiers`, and separately for the remaining partitions.
    """
    assignment = [-1] * partitions
    sizes = [size for size, _ in disks]
    totals = [_apportion(count, sizes) for count in accumulate(map(len, tiers), initial=0)]
    tier_quotas = [
        list(map(sub, after, before, strict=False)) for before, after in pairwise(totals)
    ]
    other_partitions = set(range(partitions)).difference(*tiers)
    for group, quotas in zip(
        [*tiers, other_partitions],
        [*tier_quotas, _apportion(len(other_partitions), sizes)],
        strict=True,
    ):
        bids: list[tuple[float, int, int]] = []
        for disk, (size, slot) in enumerate(disks):
            if size:
                scores = _slot_scores(partitions, slot)[0]
                bids += [(scores[partition] / size, partition, disk) for partition in group]
        for _, partition, disk in sorted(bids):
            if assignment[partition] < 0 and quotas[disk] > 0:
                assignment[partition] = disk
                quotas[disk] -= 1
    return assignment


def _apportion(count: int, sizes: Sequence[int]) -> list[int]:
    """Divide `count` by size, minimizing the utilization of the fullest disk (D'Hondt)."""
    total_size = sum(sizes)
    quotas = [count * size // total_size for size in sizes]
    usable_disks = [disk for disk, size in enumerate(sizes) if size]
    for _ in range(count - sum(quotas)):
        quotas[min(usable_disks, key=lambda disk: (quotas[disk] + 1) / sizes[disk])] += 1
    return quotas


@lru_cache(maxsize=2 * PROCESSES_MAX)
def _slot_scores(partitions: int, slot: int) -> tuple[list[float], list[float]]:
    """Return a disk slot's score per partition, and the minimum over all slots up to this one.

    The lowest score wins. The winner matches `divide_partitions`, so a host's processes keep their
    partitions when they become its first disks.
    """
    random_bytes = hashlib.shake_128(b"dynamo disk %d" % slot).digest(4 * partitions)
    draws = [number / 2**32 for number in struct.unpack(f"<{partitions}I", random_bytes)]
    lowest_scores = _slot_scores(partitions, slot - 1)[1] if slot else [1.0] * partitions
    keepers = divide_partitions(partitions, slot + 1)
    scores = [
        low * draw if keeper == slot else low + (1 - low) * draw
        for low, draw, keeper in zip(lowest_scores, draws, keepers, strict=True)
    ]
    return scores, list(map(min, lowest_scores, scores, strict=False))
