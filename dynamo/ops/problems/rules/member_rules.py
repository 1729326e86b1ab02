"""Problem rules for blocked ports, stuck hints, zone failures, mixed releases and siblings."""

from __future__ import annotations

from collections.abc import Iterator

from dynamo.kernel.model.size_limits import VERSIONS_MANY, VERSIONS_MAX
from dynamo.ops.problems.rules.snapshot import Neighbour, Problem, Remedy, Snapshot
from dynamo.text.phrases import format_count, format_names

TOGETHER_S = 3.0
"""Member failures detected within this many seconds count as simultaneous."""


def member_problems(seen: Snapshot) -> Iterator[Problem]:
    """Yield the problems of live members, and of simultaneous failures in a zone."""
    for other in seen.neighbours:
        if other.undelivered and not other.tcp_blocked:
            yield _undelivered(seen, other)
        if other.udp_blocked:
            yield _udp_blocked(seen, other)
    yield from _zone_problems(seen)
    if len(seen.releases) > 1:
        yield _mixed_releases(seen)
    if seen.crowded:
        yield _crowded_files(seen)


def tcp_problems(seen: Snapshot) -> Iterator[Problem]:
    """Yield problems for unreachable TCP ports on members whose UDP gossip works."""
    blocked = [other for other in seen.neighbours if other.tcp_blocked]
    up = [other for other in seen.neighbours if not other.away_s]
    # If both directions fail, the other member's problem covers it.
    callers = set(seen.unreached_by) - {other.name for other in blocked}
    if callers:
        yield _port_closed(seen.name, seen.address, format_names(callers))
    if len(blocked) < max(len(up), 2):
        yield from (_port_closed(other.name, other.address, seen.name) for other in blocked)
        return
    where = format_names(other.address for other in blocked)
    yield Problem(
        "tcp_blocked",
        "warn",
        seen.name,
        f"{seen.name} cannot open TCP connections to {where}, although gossip over UDP works.",
        f"Client requests to {seen.name} fail. The other nodes are not affected.",
        (Remedy(f"Configure the firewall of {seen.name} to allow outgoing TCP to these ports."),),
    )


def _port_closed(name: str, address: str, callers: str) -> Problem:
    # Both sides use the same text, so that `dynamo doctor` can deduplicate it.
    return Problem(
        "port_closed",
        "warn",
        name,
        f"{name} is up, but TCP connections to its cluster port {address} fail.",
        f"Reported by {callers}. Other nodes store hints for {name}, and nothing is lost.",
        (
            Remedy(
                f"Configure the firewalls to allow TCP from {callers} to {address}. The cluster "
                "port needs both TCP and UDP."
            ),
            Remedy(f"Check that advertise.cluster of {name} leads to its listen.cluster."),
        ),
    )


def _undelivered(seen: Snapshot, other: Neighbour) -> Problem:
    me = seen.name
    name = other.name
    hints = format_count(other.undelivered, "hint")
    return Problem(
        "hints_stay",
        "warn",
        name,
        f"{name} is up, but {me} cannot deliver {hints} to it.",
        f"Reads get these files from other nodes. Until {name} has them, they have one replica "
        "fewer.",
        (
            Remedy(f"Check the log of {me} for the cause."),
            Remedy(
                "Check whether the handoff task is paused or throttled.",
                seen.ask("/v1/background"),
            ),
        ),
    )


def _udp_blocked(seen: Snapshot, other: Neighbour) -> Problem:
    remedy = (
        f"Configure the firewalls to allow UDP between {seen.address} and {other.address}, both "
        "ways."
    )
    if other.is_of_other_family:
        remedy = (
            f"One of {seen.address} and {other.address} has only IPv4, and the other only IPv6. "
            'Give both nodes addresses of one family, or the host "[::]" in listen.cluster.'
        )
    return Problem(
        "udp_blocked",
        "warn",
        other.name,
        f"{other.name} responds to {seen.name} over TCP, but not over UDP.",
        "Files are served normally, but failure detection is slower.",
        (Remedy(remedy),),
    )


def _zone_problems(seen: Snapshot) -> Iterator[Problem]:
    """Yield a problem for each zone of which several members died at the same time."""
    died: dict[str, list[tuple[float, str]]] = {}
    for other in seen.neighbours:
        if other.died_s is not None:
            died.setdefault(other.zone, []).append((other.died_s, other.name))
    for zone, found in sorted(died.items()):
        latest = min(found)[0]
        names = [name for died_s, name in found if died_s - latest <= TOGETHER_S]
        if len(names) > 1:
            yield Problem(
                "zone_away",
                "warn",
                zone,
                f"{format_names(names)} of zone {zone} went down at the same time.",
                "A shared component has probably failed, such as a switch or the power supply.",
                (
                    Remedy(
                        f"Check the shared infrastructure of zone {zone} before the individual "
                        "machines."
                    ),
                ),
            )


def _mixed_releases(seen: Snapshot) -> Problem:
    summary = ", ".join(
        f"{release or 'an older one'} ({format_names(names)})"
        for release, names in sorted(seen.releases.items())
    )
    return Problem(
        "releases_mixed",
        "note",
        seen.name,
        f"The nodes have run different releases for over a day: {summary}.",
        "The releases are compatible, but the upgrade should be finished.",
        (Remedy("Upgrade the remaining nodes, one at a time."),),
    )


def _crowded_files(seen: Snapshot) -> Problem:
    """Return one problem for all files with many siblings, naming the worst."""
    name, count = max(seen.crowded.items(), key=lambda item: (item[1], item[0]))
    others = len(seen.crowded) - 1
    has = "other file has" if others == 1 else "other files have"
    more = f" {others} {has} over {VERSIONS_MANY}." if others else ""
    return Problem(
        "many_versions",
        "warn",
        seen.name,
        f"The file {name} has {count} siblings.{more}",
        f"Each read and write transfers all siblings. At {VERSIONS_MAX}, writes are rejected.",
        (
            Remedy(
                "Make clients send back the X-Dynamo-Context of their last read with each write."
            ),
        ),
    )
