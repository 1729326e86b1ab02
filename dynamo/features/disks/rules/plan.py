"""The effect of a change of disks: on the capacity, and on the data that moves.

The sizes are estimates. They assume that the files are spread evenly over the partitions.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

import attrs

from dynamo.features.disks.rules.changes import RESERVED_BYTES, Use
from dynamo.features.erasure_coding.rules.forecast import CodedFilesForecast
from dynamo.kernel.hosts import host_of
from dynamo.kernel.ring.ring import Ring


@attrs.frozen
class Room:
    """The bytes of files that a ring can hold in all, and the host whose disk is full first."""

    size: int
    limited_by: str


def find_room(ring: Ring, uses: Mapping[str, Use], shares: Mapping[str, float]) -> Room | None:
    """Return the room of a ring, or None if that of no member is known.

    `uses` and `shares` are by member. A disk that is away counts with its size.
    """
    room: Counter[str] = Counter({use.file_system: use.free for use in uses.values()})
    for use in uses.values():
        room[use.file_system] += use.stored
    taken: dict[str, float] = {}
    hosts: dict[str, str] = {}
    for member in ring.members:
        if member.name in uses or member.size:
            where = uses[member.name].file_system if member.name in uses else member.name
            room.setdefault(where, member.size + RESERVED_BYTES)
            taken[where] = taken.get(where, 0.0) + shares[member.name]
            hosts[where] = host_of(member.name)
    rooms = [
        (int(max(room[where] - RESERVED_BYTES, 0) / share), hosts[where])
        for where, share in taken.items()
        if share
    ]
    return Room(*min(rooms)) if rooms else None


def find_shares(ring: Ring, plain: int, coded: CodedFilesForecast) -> dict[str, float]:
    """Return the room that each member needs for a byte of files such as the present ones.

    `plain` is the size of those that have full copies.
    """
    load, total = coded.load(ring), plain + coded.size
    copied = plain / total if total else 1.0
    return {
        name: copied * ring.partitions_owned(name) / ring.partitions + load[name] / max(total, 1)
        for name in (member.name for member in ring.members)
    }


def estimate_files(ring: Ring, stored: Mapping[str, int]) -> int:
    """Return the bytes of all files, from what those members have `stored` that lack nothing."""
    known = [name for name in stored if ring.has_member(name)]
    owned = sum(map(ring.partitions_owned, known))
    return sum(stored[name] for name in known) * ring.partitions // owned if owned else 0


def count_moves(before: Ring, after: Ring) -> int:
    """Return how many copies of partitions get another owner."""
    copies = min(before.copies, len(before.hosts))
    return sum(
        len(set(after.owners(partition, copies)) - set(before.owners(partition, copies)))
        for partition in range(before.partitions)
    )
