"""Weights multi-disk hosts by capacity, and assigns their partitions to disks.

A host divides its partitions exactly by disk size, because the cluster is full when its first disk
is. Rendezvous hashing limits data movement when a disk is added or removed.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Collection, Sequence
from functools import lru_cache
from math import fsum

from dynamo.kernel.hosts import PROCESSES_MAX, divide_partitions


def weigh_hosts(weights: Sequence[float], sizes: Sequence[int]) -> list[float]:
    """Return the hosts' effective weights.

    Hosts with disks pool their weights and divide them by capacity. Others (size 0) keep theirs.
    """
    pool = fsum(weight for weight, size in zip(weights, sizes, strict=True) if size)
    whole = sum(sizes)
    return [pool * size / whole if size else own for own, size in zip(weights, sizes, strict=True)]


def divide_by_size(
    partitions: int, owned: Collection[int], disks: Sequence[tuple[int, int]]
) -> list[int]:
    """Return for each partition the position of its disk. `disks` has their sizes and places.

    The partitions that the host has `owned` are divided by size, and so are the others, for which
    it is a fallback. A disk of the size 0 gets none.
    """
    chosen = [-1] * partitions
    sizes = [size for size, _ in disks]
    for group in (owned, [p for p in range(partitions) if p not in owned]):
        quotas = _apportion(len(group), sizes)
        bids: list[tuple[float, int, int]] = []
        for disk, (size, place) in enumerate(disks):
            if size:
                scores = _scores(partitions, place)[0]
                bids += [(scores[partition] / size, partition, disk) for partition in group]
        for _, partition, disk in sorted(bids):
            if chosen[partition] < 0 and quotas[disk]:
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
