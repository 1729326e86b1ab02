"""Aggregates the statuses of a host's processes into one host status."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TypeVar

import attrs

from dynamo.kernel.hosts import by_host, host_of
from dynamo.kernel.interfaces import MemberStatus
from dynamo.kernel.ring.recovery import Progress
from dynamo.kernel.wire.node_info import DiskSpace
from dynamo.kernel.wire.traffic import TrafficReport

T = TypeVar("T")

_LIVENESSES = ("alive", "suspect", "dead", "left")
_ROLES = ("active", "leaving", "joining")
"""Ring roles by precedence. A host reports the first one that any of its processes has."""


def group_by_host(members: Iterable[MemberStatus]) -> dict[str, list[MemberStatus]]:
    """Return the processes of each host, by name."""
    named = {member.name: member for member in members}
    return {host: [named[name] for name in names] for host, names in by_host(named).items()}


def host_statuses(members: Iterable[MemberStatus]) -> list[MemberStatus]:
    return [host_status(processes) for processes in group_by_host(members).values()]


def host_status(processes: Sequence[MemberStatus]) -> MemberStatus:
    """Combine the statuses of a host's processes. The primary process must come first."""
    first = processes[0]
    best = min(processes, key=lambda each: _LIVENESSES.index(each.liveness))
    return attrs.evolve(
        best,
        name=host_of(first.name),
        cluster=first.cluster,
        incarnation=first.incarnation,
        role=min((each.role for each in processes), key=_ROLES.index),
        objects=sum(each.objects for each in processes),
        bytes=sum(each.bytes for each in processes),
        hints=sum(each.hints for each in processes),
        last_heard=min(_known(each.last_heard for each in processes), default=None),
        started=min(_known(each.started for each in processes), default=None),
        round_trip=max(_known(each.round_trip for each in processes), default=None),
        sync=max(_known(each.sync for each in processes), default=None),
        refill=_add_refills(_known(each.refill for each in processes)),
        disk=_add_disks(_known(each.disk for each in _storing(processes))),
        traffic=_add_traffic(_known(each.traffic for each in processes)),
    )


def _storing(processes: Sequence[MemberStatus]) -> Sequence[MemberStatus]:
    """Return the processes that store data. The primary is omitted if it serves no listed disk."""
    disks = processes[0].disks
    return processes[1:] if disks and all(disk.index for disk in disks) else processes


def _known(values: Iterable[T | None]) -> list[T]:
    return [value for value in values if value is not None]


def _add_refills(parts: Sequence[Progress]) -> Progress | None:
    if not parts:
        return None
    return Progress(
        sum(part.partitions_done for part in parts),
        sum(part.partitions_left for part in parts),
        sum(part.bytes for part in parts),
        sum(part.bytes_per_second for part in parts),
        max(_known(part.seconds_left for part in parts), default=None),
        next((part.waits_for for part in parts if part.waits_for), ""),
    )


def _add_disks(spaces: Sequence[DiskSpace]) -> DiskSpace | None:
    """Return the space of a host. A disk that several processes use counts once."""
    disks = list({space.id: space for space in reversed(spaces)}.values())
    if len(disks) < 2:
        return disks[0] if disks else None
    paces = _known(disk.bytes_per_day for disk in disks)
    size = sum(disk.size for disk in disks)
    free = sum(disk.free for disk in disks)
    return DiskSpace(size, free, "", sum(paces) if paces else None)


def _add_traffic(parts: Sequence[TrafficReport]) -> TrafficReport | None:
    if not parts:
        return None
    return TrafficReport(
        round(sum(part.requests_per_second for part in parts), 2),
        max(_known(part.p99 for part in parts), default=None),
        sum(part.failed_last_hour for part in parts),
    )
