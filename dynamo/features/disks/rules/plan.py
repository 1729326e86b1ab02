"""Estimates capacity and data movement for a disk change, assuming evenly spread data."""

from collections.abc import Mapping

import attrs

from dynamo.api.model import DiskSpace
from dynamo.features.disks.rules.changes import RESERVED_BYTES
from dynamo.features.erasure_coding.rules.forecast import CodedFilesForecast
from dynamo.kernel.hosts import host_of
from dynamo.kernel.ring.ring import Ring
from dynamo.ops.capacity.fit import DiskForecast, DiskUsage, forecast_disks


@attrs.frozen
class RingCapacity:
    """A ring's logical capacity in bytes, and the host that fills up first."""

    size: int
    limited_by: str


def estimate_usage(
    name: str, disk: DiskSpace, replicated_bytes: int, fragment_bytes: float
) -> DiskUsage:
    """Return what a member stores, from the sizes of its replicated files and of its fragments."""
    stored_bytes = max(replicated_bytes, 0) + round(fragment_bytes)
    # Files take less than their size if they are compressed, or share their chunks.
    return DiskUsage(disk.id or name, disk.free, min(stored_bytes, disk.size - disk.free))


def forecast_ring(
    ring: Ring, usages: Mapping[str, DiskUsage], loads: Mapping[str, float]
) -> list[DiskForecast]:
    """Return the disks of a ring with these loads. One that is down has its nominal size."""
    usable = {m.name: DiskUsage(m.name, m.size, 0) for m in ring.members if m.size}
    for name, usage in usages.items():
        usable[name] = usage._replace(free=usage.free - RESERVED_BYTES)
    return forecast_disks(usable, loads)


def find_capacity(
    ring: Ring, usages: Mapping[str, DiskUsage], shares: Mapping[str, float]
) -> RingCapacity | None:
    """Return a ring's capacity, or None if no member's is known. Mappings are keyed by member."""
    capacities = [
        (int(disk.capacity / disk.load), host_of(disk.names[-1]))
        for disk in forecast_ring(ring, usages, shares)
        if disk.load
    ]
    return RingCapacity(*min(capacities)) if capacities else None


def compute_storage_shares(
    ring: Ring, replicated_bytes: int, forecast: CodedFilesForecast
) -> dict[str, float]:
    """Return the bytes that each member stores per logical byte, for the current mix of data.

    `replicated_bytes` is the logical size of the replicated files.
    """
    load = forecast.load(ring)
    total = replicated_bytes + forecast.size
    replicated_share = replicated_bytes / total if total else 1.0
    return {
        name: replicated_share * ring.partitions_owned(name) / ring.partitions
        + load[name] / max(total, 1)
        for name in (member.name for member in ring.members)
    }


def estimate_logical_bytes(ring: Ring, stored_bytes: Mapping[str, int]) -> int:
    """Extrapolate the logical size of all files from the `stored_bytes` of complete members."""
    members = [name for name in stored_bytes if ring.has_member(name)]
    replicas = sum(map(ring.partitions_owned, members))
    return (
        sum(stored_bytes[name] for name in members) * ring.partitions // replicas if replicas else 0
    )


def count_moves(old_ring: Ring, new_ring: Ring) -> int:
    """Return the number of partition replicas that change owner."""
    copies = min(old_ring.copies, len(old_ring.hosts))
    return sum(
        len(set(new_ring.owners(partition, copies)) - set(old_ring.owners(partition, copies)))
        for partition in range(old_ring.partitions)
    )
