"""The JSON of nodes, which `GET /v1/cluster` and `GET /v1/events` both send."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import attrs

from dynamo.api.hosts.host_status import host_status
from dynamo.api.object_response import timestamp
from dynamo.core.ring.hosts import index_of
from dynamo.core.ring.ring import Ring
from dynamo.core.traffic import TrafficReport
from dynamo.interfaces import MemberStatus


def host_json(processes: Sequence[MemberStatus], ring: Ring) -> dict[str, Any]:
    """Return a node as it is sent to clients. If it has several processes, they are listed."""
    parts = [member_json(process, ring) for process in processes]
    if len(parts) == 1 and not index_of(processes[0].name):
        return parts[0]
    whole = member_json(host_status(processes), ring)
    return {**whole, "partitions": sum(part["partitions"] for part in parts), "processes": parts}


def member_json(member: MemberStatus, ring: Ring) -> dict[str, Any]:
    """Return a member as it is sent to clients. `ring` is the one that reads use."""
    owned = ring.partitions_owned(member.name) if ring.has_member(member.name) else 0
    fields = attrs.asdict(member)
    traffic: TrafficReport | None = fields.pop("traffic")
    return {
        **fields,
        "partitions": owned,
        "started": None if member.started is None else timestamp(int(member.started * 1000)),
        "requests_per_second": traffic and traffic.requests_per_second,
        "p99": traffic and traffic.p99,
        "failed_last_hour": traffic and traffic.failed_last_hour,
    }


def traffic_json(members: Iterable[Mapping[str, Any]]) -> dict[str, Any]:
    """Return the traffic of the whole cluster, from the JSON of its members.

    Members that do not tell their traffic are left out. `p99` is that of the slowest member.
    """
    known_members = list(members)

    def known(field: str) -> list[Any]:
        return [member[field] for member in known_members if member.get(field) is not None]

    rates, failed = known("requests_per_second"), known("failed_last_hour")
    return {
        "requests_per_second": round(sum(rates), 2) if rates else None,
        "p99": max(known("p99"), default=None),
        "failed_last_hour": sum(failed) if failed else None,
    }
