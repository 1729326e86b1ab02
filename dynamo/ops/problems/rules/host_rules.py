"""Hosts with several processes: they count as one node, and a missing process is a problem.

All other rules know only nodes. So a host that is away is one problem, however many processes it
has.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import attrs

from dynamo.kernel.hosts import by_host, host_of, index_of
from dynamo.ops.problems.rules.snapshot import Neighbour, Problem, Remedy, Snapshot
from dynamo.ops.problems.rules.speed_rules import speed_up
from dynamo.text.phrases import spoken_names


def with_hosts(seen: Snapshot) -> Snapshot:
    """Return a snapshot whose neighbours are the other hosts, from one with all other members."""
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
    """Yield a problem for each host that is up and lacks processes. `seen` has all members."""
    if seen.unused_processes:
        means = "No file is affected, but the node is slower than it could be."
        yield Problem("processes_unused", "note", seen.name, seen.unused_processes, means)
    named = {other.name: other for other in seen.neighbours}
    missing = (n for n in seen.silent_processes if n in named)
    for host, names in by_host(n for n in missing if _is_out(named[n])).items():
        count = sum(host_of(n) == host and _belongs(each) for n, each in named.items())
        count += host == seen.name
        verb, noun = ("is", "process") if len(names) == 1 else ("are", "processes")
        harm = "Some files have one copy less meanwhile. Nothing is lost."
        if seen.partitions.unreadable:
            harm = "Some files cannot be read meanwhile."
        ports = spoken_names(named[name].address for name in names)
        opening = f"If the log shows no fault, let the firewalls pass TCP and UDP to {ports}."
        is_slow = host in seen.slow or seen.name in seen.slow
        yield Problem(
            "process_away",
            "warn",
            host,
            f"{host} is up, but {len(names)} of its {count} processes {verb} away "
            f"({noun} {spoken_names(str(index_of(name) + 1) for name in names)}).",
            f"{harm} If a process has ended, {host} starts it again.",
            (look_at_log([host]), speed_up(seen) if is_slow else Remedy(opening)),
        )


def _is_out(process: Neighbour) -> bool:
    """Return False for a process that is only suspected. Its whole host may just have died."""
    return process.away_s > 0 or process.tcp_blocked


def _belongs(process: Neighbour) -> bool:
    return process.is_running or process.away_s > 0


def look_at_log(hosts: Iterable[str]) -> Remedy:
    """Return what to do about hosts that lack processes."""
    return Remedy(f"If this lasts, look for the reason in the log of {spoken_names(hosts)}.")
