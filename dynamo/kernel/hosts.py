"""The mapping between hosts (machines) and ring members (their processes).

A host's primary member has the host's name, such as `n1`; the others are `n1/2`, `n1/3` and so on.
`node.name` cannot contain a slash, so a member's name identifies its host.

In majority decisions each host has one vote, cast by its primary member. Changing the number of
processes therefore does not affect any majority.
"""

from collections.abc import Iterable

PROCESSES_MAX = 64

_SEPARATOR = "/"


def member_name(host: str, index: int) -> str:
    """Return the member name of a host's process with this zero-based index."""
    return f"{host}{_SEPARATOR}{index + 1}" if index else host


def host_of(member: str) -> str:
    return member.partition(_SEPARATOR)[0]


def process_index_of(member: str) -> int:
    """Return a member's zero-based process index within its host."""
    number = member.partition(_SEPARATOR)[2]
    return int(number) - 1 if number.isdecimal() else 0


def format_member(member: str) -> str:
    """Return a member's display name: "n1" or "n1 (process 2)"."""
    return member if is_first(member) else format_process(member)


def format_process(member: str) -> str:
    """Return a display name that always includes the process number: "n1 (process 1)"."""
    return f"{host_of(member)} (process {process_index_of(member) + 1})"


def is_first(member: str) -> bool:
    """Return True if this is its host's primary member, which has the host's name."""
    return _SEPARATOR not in member


def matches_member_or_host(member: str, name: str) -> bool:
    """Return True if `name` is the name of a member, or that of its host."""
    return name in (member, host_of(member))


def hosts_of(members: Iterable[str]) -> list[str]:
    """Return the distinct hosts of these members, preserving order."""
    return list(dict.fromkeys(map(host_of, members)))


def members_by_host(members: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Return the members of each host. Hosts are sorted by name, and their members by index."""
    host_members: dict[str, list[str]] = {}
    for member in members:
        host_members.setdefault(host_of(member), []).append(member)
    return {
        host: tuple(sorted(host_members[host], key=process_index_of))
        for host in sorted(host_members)
    }


def divide_partitions(partitions: int, count: int) -> list[int]:
    """Return the index of the process that stores each partition on a host of `count` processes.

    The split is even, and adding a process moves only the partitions that it takes over. All hosts
    use the same mapping, so a process mostly talks to one process per host and batches stay large.
    """
    assignments = [list(range(partitions))]
    while len(assignments) < count:
        assignments.append(
            [max(assignments, key=len).pop() for _ in range(partitions // (len(assignments) + 1))]
        )
    indexes = [0] * partitions
    for index, assignment in enumerate(assignments):
        for partition in assignment:
            indexes[partition] = index
    return indexes
