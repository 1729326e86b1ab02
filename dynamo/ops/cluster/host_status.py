"""Aggregates the statuses of a host's processes into one host status."""

from collections.abc import Iterable, Sequence

import attrs

from dynamo.api.model import DiskSpace, Progress
from dynamo.kernel.hosts import host_of, members_by_host
from dynamo.kernel.interfaces import MemberStatus
from dynamo.kernel.ring.ring import RingMember
from dynamo.kernel.wire.traffic import TrafficReport

_LIVENESSES = ("alive", "suspect", "dead", "left")
_ROLES = ("active", "leaving", "joining")
"""Ring roles by precedence. A host reports the first one that any of its processes has."""


def group_by_host[Member: (MemberStatus, RingMember)](
    members: Iterable[Member],
) -> dict[str, list[Member]]:
    """Return the processes of each host, by name."""
    members_by_name = {member.name: member for member in members}
    return {
        host: [members_by_name[name] for name in names]
        for host, names in members_by_host(members_by_name).items()
    }


def host_statuses(members: Iterable[MemberStatus]) -> list[MemberStatus]:
    return [host_status(processes) for processes in group_by_host(members).values()]


def host_status(processes: Sequence[MemberStatus]) -> MemberStatus:
    """Combine the statuses of a host's processes. The primary process must come first."""
    primary = processes[0]
    healthiest = min(processes, key=lambda process: _LIVENESSES.index(process.liveness))
    return attrs.evolve(
        healthiest,
        name=host_of(primary.name),
        cluster=primary.cluster,
        incarnation=primary.incarnation,
        role=min((process.role for process in processes), key=_ROLES.index),
        objects=sum(process.objects for process in processes),
        bytes=sum(process.bytes for process in processes),
        hints=sum(process.hints for process in processes),
        last_heard=min(_drop_none(process.last_heard for process in processes), default=None),
        started=min(_drop_none(process.started for process in processes), default=None),
        round_trip=max(_drop_none(process.round_trip for process in processes), default=None),
        sync=max(_drop_none(process.sync for process in processes), default=None),
        refill=_merge_refills(_drop_none(process.refill for process in processes)),
        disk=_merge_disks(_drop_none(process.disk for process in _storage_processes(processes))),
        traffic=_merge_traffic(_drop_none(process.traffic for process in processes)),
    )


def _storage_processes(processes: Sequence[MemberStatus]) -> Sequence[MemberStatus]:
    """Return the processes that store data. The primary is omitted if it serves no listed disk."""
    disks = processes[0].disks
    return processes[1:] if disks and all(disk.index for disk in disks) else processes


def _drop_none[T](values: Iterable[T | None]) -> list[T]:
    return [value for value in values if value is not None]


def _merge_refills(refills: Sequence[Progress]) -> Progress | None:
    if not refills:
        return None
    return Progress(
        sum(refill.partitions_done for refill in refills),
        sum(refill.partitions_left for refill in refills),
        sum(refill.bytes for refill in refills),
        sum(refill.bytes_per_second for refill in refills),
        max(_drop_none(refill.seconds_left for refill in refills), default=None),
        next((refill.waits_for for refill in refills if refill.waits_for), ""),
    )


def _merge_disks(spaces: Sequence[DiskSpace]) -> DiskSpace | None:
    """Return the space of a host. A disk that several processes use counts once."""
    disks = list({space.id: space for space in reversed(spaces)}.values())
    if len(disks) < 2:
        return disks[0] if disks else None
    growth_rates = _drop_none(disk.bytes_per_day for disk in disks)
    size = sum(disk.size for disk in disks)
    free = sum(disk.free for disk in disks)
    metadata = min(disks, key=lambda disk: (not disk.metadata_size, disk.metadata_free))
    return DiskSpace(
        size,
        free,
        "",
        sum(growth_rates) if growth_rates else None,
        metadata_size=metadata.metadata_size,
        metadata_free=metadata.metadata_free,
    )


def _merge_traffic(reports: Sequence[TrafficReport]) -> TrafficReport | None:
    if not reports:
        return None
    return TrafficReport(
        round(sum(report.requests_per_second for report in reports), 2),
        max(_drop_none(report.p99 for report in reports), default=None),
        sum(report.failed_last_hour for report in reports),
    )
