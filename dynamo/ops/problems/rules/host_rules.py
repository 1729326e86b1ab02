"""Problem rules for multi-process hosts: processes and disks that are down.

The other rules see each host as one node, so a host failure is a single problem.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from shlex import quote

import attrs

from dynamo.kernel.hosts import by_host, host_of, index_of
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.ops.problems.rules.snapshot import Neighbour, Problem, Remedy, Snapshot
from dynamo.ops.problems.rules.speed_rules import speed_up
from dynamo.text.phrases import format_names, format_size

UNEQUAL = 1.25
"""The tolerated ratio between the disk capacities of a node's processes."""


def with_hosts(seen: Snapshot) -> Snapshot:
    """Return the snapshot with each remote host's processes merged into a single peer entry."""
    named = {other.name: other for other in seen.neighbours}
    return attrs.evolve(
        seen,
        neighbours=tuple(
            _as_host(host, [named[name] for name in names])
            for host, names in by_host(named).items()
            if host != seen.name
        ),
        change_needs=tuple(by_host(seen.change_needs)),
        unreached_by=tuple(by_host(seen.unreached_by)),
        releases={release: tuple(by_host(names)) for release, names in seen.releases.items()},
    )


def _as_host(name: str, processes: Sequence[Neighbour]) -> Neighbour:
    up = [each for each in processes if each.is_running]
    away = [] if up else [each for each in processes if each.away_s]
    first = next((each for each in up if each.udp_blocked), (up or away or processes)[0])
    died = [each.died_s for each in up or processes if each.died_s is not None]
    return attrs.evolve(
        first,
        name=name,
        liveness="dead" if any(each.liveness == "dead" for each in away) else first.liveness,
        away_s=min((each.away_s for each in away), default=0.0),
        died_s=min(died, default=None),
        kept=sum(each.kept for each in away),
        keepers=tuple(by_host(keeper for each in away for keeper in each.keepers)),
        mismatch=next((each.mismatch for each in up if each.mismatch), ""),
        refilling=sum(each.refilling for each in up),
        undelivered=sum(each.undelivered for each in up),
        tcp_blocked=bool(up) and all(each.tcp_blocked for each in up),
    )


def process_problems(seen: Snapshot) -> Iterator[Problem]:
    """Yield a problem for each live host with missing processes. Needs a per-process snapshot."""
    if seen.unused_processes:
        means = "No file is affected, but the node is slower than it could be."
        if seen.disk.is_listed:
            means = "No file is affected, but the cluster has less capacity than it could have."
        yield Problem("processes_unused", "note", seen.name, seen.unused_processes, means)
    named = {other.name: other for other in seen.neighbours}
    yield from _disk_problems(seen, named)
    missing = (n for n in seen.silent_processes if n in named and n not in seen.disks)
    for host, names in by_host(n for n in missing if _is_out(named[n])).items():
        count = sum(host_of(n) == host and _belongs(each) for n, each in named.items())
        count += host == seen.name
        verb, noun = ("is", "process") if len(names) == 1 else ("are", "processes")
        harm = "Some files temporarily have one replica fewer. Nothing is lost."
        if seen.partitions.unreadable:
            harm = "Some files are temporarily unreadable."
        ports = format_names(named[name].address for name in names)
        opening = (
            f"If the log shows no fault, configure the firewalls to allow TCP and UDP to {ports}."
        )
        is_slow = host in seen.slow or seen.name in seen.slow
        yield Problem(
            "process_away",
            "warn",
            host,
            f"{host} is up, but {len(names)} of its {count} processes {verb} down ({noun} "
            f"{format_names(str(index_of(name) + 1) for name in names)}).",
            f"{harm} If a process has exited, {host} restarts it.",
            (check_log_remedy([host]), speed_up(seen) if is_slow else Remedy(opening)),
        )


def _disk_problems(seen: Snapshot, named: Mapping[str, Neighbour]) -> Iterator[Problem]:
    """Yield a problem for each failed disk, and for processes on disks of different sizes."""
    for name, disk in seen.disks.items():
        is_out = name in seen.silent_processes and name in named and _is_out(named[name])
        if disk.state != "lost" and (disk.fault or is_out):
            yield _disk_away(seen, name, disk)
    if seen.process_capacities and max(seen.process_capacities) > UNEQUAL * min(
        seen.process_capacities
    ):
        smallest = format_size(min(seen.process_capacities))
        largest = format_size(max(seen.process_capacities))
        command = f"dynamo disk add {quote(seen.name)} {quote(seen.disk.where)} --node {seen.node}"
        yield Problem(
            "disks_unequal",
            "warn",
            seen.name,
            f"The processes of {seen.name} get equal shares of the data, but their capacities "
            f"range from {smallest} to {largest}.",
            "The cluster is full when the smallest of these disks is.",
            (Remedy("Weight each disk by its size.", command),),
        )


def _disk_away(seen: Snapshot, name: str, disk: HostDisk) -> Problem:
    host = host_of(name)
    folder = disk.folder or name
    harm = "The files on it temporarily have one replica fewer."
    if seen.partitions.unreadable or 1 in (seen.copies, seen.copies_least):
        harm = "Files without another replica are temporarily unreadable."
    if name in seen.rebuilt:
        harm = "It is evicted, and its data has been rebuilt on the other disks."
    named = f"{quote(host)} {quote(folder)} --node {seen.node}"
    back = Remedy(f"Mount or repair it. {host} then uses it again automatically.")
    if not disk.folder:
        add = f"dynamo disk add {quote(host)} FOLDER --node {seen.node}"
        back = Remedy("If the disk still exists, specify its directory.", add)
    remedies = [
        back if disk.fault else check_log_remedy([host]),
        Remedy("If it is broken, mount a new disk there, and run:", f"dynamo disk replace {named}"),
        Remedy("Or remove the disk.", f"dynamo disk remove {named}"),
    ]
    if disk.state == "leaves" or not disk.folder or not disk.index:
        del remedies[1]
    says = f"The disk {folder} of {host} {disk.fault or 'is down'}."
    means = f"{harm} The other disks of {host} keep working."
    return Problem("disk_away", "warn", host, says, means, tuple(remedies))


def _is_out(process: Neighbour) -> bool:
    """Return True if a process is down or unreachable.

    Suspicion is not enough, because the whole host may just have failed.
    """
    return process.away_s > 0 or process.tcp_blocked


def _belongs(process: Neighbour) -> bool:
    return process.is_running or process.away_s > 0


def check_log_remedy(hosts: Iterable[str]) -> Remedy:
    """Return the remedy for hosts with processes that are down."""
    return Remedy(f"If this persists, check the log of {format_names(hosts)}.")
