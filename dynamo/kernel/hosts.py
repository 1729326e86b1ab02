"""Hosts: the machines that run the members of a ring.

A host runs one member for each of its processes. The first member has the name of the host, such as
`n1`. The others are `n1/2`, `n1/3` and so on. No release allows a slash in `node.name`, so the name
of a member tells its host, and a node of an earlier release is a host with one member.

Wherever most members have to agree, a host has one vote, which its first member casts. So a host
with many processes counts no more than another one, and a new count changes no majority.
"""

from __future__ import annotations

from collections.abc import Iterable

PROCESSES_MAX = 64
"""The most members that a host may run."""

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


def spoken_member(member: str) -> str:
    """Return the name of a member for people, who know only its host by name."""
    return member if is_first(member) else spoken_process(member)


def spoken_process(member: str) -> str:
    """Return the words for a member of a host that has several, such as "n1 (process 2)"."""
    return f"{host_of(member)} (process {index_of(member) + 1})"


def is_first(member: str) -> bool:
    """Return True if a member is the first one of its host, and so has the name of the host."""
    return _SEPARATOR not in member


def belongs_to(member: str, name: str) -> bool:
    """Return True if `name` is the name of a member, or that of its host."""
    return name in (member, host_of(member))


def hosts_of(members: Iterable[str]) -> list[str]:
    """Return the hosts of members in the same order, each of them once."""
    return list(dict.fromkeys(map(host_of, members)))


def by_host(members: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Return the members of each host. Hosts are sorted by name, and their members by index."""
    found: dict[str, list[str]] = {}
    for member in members:
        found.setdefault(host_of(member), []).append(member)
    return {host: tuple(sorted(found[host], key=index_of)) for host in sorted(found)}


def divide_partitions(partitions: int, count: int) -> list[int]:
    """Return for each partition which of `count` processes keeps it, if their host has a copy.

    The processes get equally many. Each further one takes its partitions from the others, and
    nothing else moves. The result is the same for all hosts. So a process mostly talks to one
    process of each other host, in batches as large as those between single processes.
    """
    held = [list(range(partitions))]
    while len(held) < count:
        held.append([max(held, key=len).pop() for _ in range(partitions // (len(held) + 1))])
    indexes = [0] * partitions
    for index, own in enumerate(held):
        for partition in own:
            indexes[partition] = index
    return indexes
