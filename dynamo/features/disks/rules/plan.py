"""Estimates capacity and data movement for a disk change, assuming evenly spread data."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

import attrs

from dynamo.features.disks.rules.changes import RESERVED_BYTES, Use
from dynamo.features.erasure_coding.rules.forecast import CodedFilesForecast
from dynamo.kernel.hosts import host_of
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.wire.node_info import DiskSpace


@attrs.frozen
class RingCapacity:
    """A ring's logical capacity in bytes, and the host that fills up first."""

    size: int
    limited_by: str


def estimate_use(name: str, disk: DiskSpace, replicated: int, fragments: float) -> Use:
    """Return what a member stores, from the sizes of its replicated files and of its fragments."""
    stored = max(replicated, 0) + round(fragments)
    # Files take less than their size if they are compressed, or share their chunks.
    return Use(disk.id or name, disk.free, min(stored, disk.size - disk.free))


def find_capacity(
    ring: Ring, uses: Mapping[str, Use], shares: Mapping[str, float]
) -> RingCapacity | None:
    """Return a ring's capacity, or None if no member's is known.

    `uses` and `shares` are keyed by member. A disk that is down counts with its nominal size.
    """
    capacity: Counter[str] = Counter({use.file_system: use.free for use in uses.values()})
    for use in uses.values():
        capacity[use.file_system] += use.stored
    taken: dict[str, float] = {}
    hosts: dict[str, str] = {}
    for member in ring.members:
        if member.name in uses or member.size:
            where = uses[member.name].file_system if member.name in uses else member.name
            capacity.setdefault(where, member.size + RESERVED_BYTES)
            taken[where] = taken.get(where, 0.0) + shares[member.name]
            hosts[where] = host_of(member.name)
    capacities = [
        (int(max(capacity[where] - RESERVED_BYTES, 0) / share), hosts[where])
        for where, share in taken.items()
        if share
    ]
    return RingCapacity(*min(capacities)) if capacities else None


def find_shares(ring: Ring, plain: int, coded: CodedFilesForecast) -> dict[str, float]:
    """Return the bytes that each member stores per logical byte, for the current mix of data.

    `plain` is the logical size of the replicated files.
    """
    load = coded.load(ring)
    total = plain + coded.size
    copied = plain / total if total else 1.0
    return {
        name: copied * ring.partitions_owned(name) / ring.partitions + load[name] / max(total, 1)
        for name in (member.name for member in ring.members)
    }


def estimate_files(ring: Ring, stored: Mapping[str, int]) -> int:
    """Extrapolate the logical size of all files from the bytes `stored` by complete members."""
    known = [name for name in stored if ring.has_member(name)]
    owned = sum(map(ring.partitions_owned, known))
    return sum(stored[name] for name in known) * ring.partitions // owned if owned else 0


def count_moves(before: Ring, after: Ring) -> int:
    """Return the number of partition replicas that change owner."""
    copies = min(before.copies, len(before.hosts))
    return sum(
        len(set(after.owners(partition, copies)) - set(before.owners(partition, copies)))
        for partition in range(before.partitions)
    )
