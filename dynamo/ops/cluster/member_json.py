"""The JSON representation of nodes in `GET /v1/cluster` and `GET /v1/events`."""

from collections.abc import Collection, Sequence
from typing import Any

import attrs
import msgspec
from msgspec import UNSET

from dynamo.api.cluster import DiskJson, MemberJson, ProcessJson
from dynamo.kernel.hosts import member_name, process_index_of
from dynamo.kernel.interfaces import MemberStatus
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.storage.disk.disk import PROBE_BYTES
from dynamo.ops.capacity.store import usable_bytes
from dynamo.ops.cluster.host_status import host_status
from dynamo.text.timestamps import timestamp


def host_json(processes: Sequence[MemberStatus], ring: Ring) -> MemberJson:
    """Build a node's JSON from the statuses of its processes."""
    process_jsons = [member_json(process, ring) for process in processes]
    primary = processes[0]
    if len(process_jsons) == 1 and not (process_index_of(primary.name) or primary.disks):
        return MemberJson(*msgspec.structs.astuple(process_jsons[0]))
    node_json = MemberJson(*msgspec.structs.astuple(member_json(host_status(processes), ring)))
    node_json.partitions = sum(process.partitions for process in process_jsons)
    node_json.processes = process_jsons
    by_name = {process.name: process for process in process_jsons}
    disks_by_name = {member_name(primary.name, disk.index): disk for disk in primary.disks}
    node_json.disks = [
        _disk_json(name, disk, by_name.get(name), ring) for name, disk in disks_by_name.items()
    ] or UNSET
    return node_json


def _disk_json(name: str, disk: HostDisk, process: ProcessJson | None, ring: Ring) -> DiskJson:
    is_up = process is not None and process.liveness in ("alive", "suspect")
    is_in_use = any(m.name == name and m.size == disk.size for m in ring.members)
    disk_json = DiskJson(
        name, disk.folder or None, "well", disk.fault or None, disk.size, None, None, 0
    )
    if disk.state != "stays":
        disk_json.state = "leaving"
    elif disk.fault or (ring.has_member(name) and not is_up):
        disk_json.state = "away"
    elif not is_in_use:
        disk_json.state = "joining"
    elif process is not None and process.refill is not None:
        disk_json.state = "restoring"
    elif process is not None and process.disk and usable_bytes(process.disk) < PROBE_BYTES:
        disk_json.state = "full"
    if process is not None:
        disk_json.partitions = process.partitions
        if process.disk is not None:
            disk_json.size = process.disk.size
            disk_json.free = process.disk.free
            disk_json.objects = process.objects
    return disk_json


def member_json(member: MemberStatus, ring: Ring) -> ProcessJson:
    """Build a member's JSON. `ring` is the ring used for reads."""
    fields = attrs.asdict(member, recurse=False)
    traffic = member.traffic
    del fields["traffic"], fields["started"], fields["disks"]
    return ProcessJson(
        **fields,
        started=None if member.started is None else timestamp(int(member.started * 1000)),
        partitions=ring.partitions_owned(member.name) if ring.has_member(member.name) else 0,
        requests_per_second=None if traffic is None else traffic.requests_per_second,
        p99=None if traffic is None else traffic.p99,
        failed_last_hour=None if traffic is None else traffic.failed_last_hour,
    )


def traffic_json(members: Collection[MemberJson]) -> dict[str, Any]:
    """Sum the request statistics that the members report. `p99` is the maximum."""

    def reported_values(field: str) -> list[Any]:
        return [value for member in members if (value := getattr(member, field)) is not None]

    rates = reported_values("requests_per_second")
    failure_counts = reported_values("failed_last_hour")
    return {
        "requests_per_second": round(sum(rates), 2) if rates else None,
        "p99": max(reported_values("p99"), default=None),
        "failed_last_hour": sum(failure_counts) if failure_counts else None,
    }
