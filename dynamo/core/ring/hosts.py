"""Hosts: the machines that run the members of a ring.

A host runs one member for each of its processes. The first member has the name of the host, such as
`n1`. The others are `n1/2`, `n1/3` and so on. No release allows a slash in `node.name`, so the name
of a member tells its host, and a node of an earlier release is a host with one member.
"""

from __future__ import annotations

from collections.abc import Iterable

_SEPARATOR = "/"


def member_name(host: str, index: int) -> str:
    """Return the name of the member that a host runs as its process `index`, counted from 0."""
    return f"{host}{_SEPARATOR}{index + 1}" if index else host


def host_of(member: str) -> str:
    """Return the name of the host that runs a member."""
    return member.partition(_SEPARATOR)[0]


def index_of(member: str) -> int:
    """Return the index of a member among the processes of its host, counted from 0."""
    number = member.partition(_SEPARATOR)[2]
    return int(number) - 1 if number.isdecimal() else 0


def by_host(members: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Return the members of each host. Hosts are sorted by name, and their members by index."""
    found: dict[str, list[str]] = {}
    for member in members:
        found.setdefault(host_of(member), []).append(member)
    return {host: tuple(sorted(found[host], key=index_of)) for host in sorted(found)}


def hosts_of(members: Iterable[str]) -> list[str]:
    """Return the hosts of members in the same order, each of them once."""
    return list(dict.fromkeys(map(host_of, members)))
