"""Problem rules for slow nodes, CPU starvation and slow disks.

A slow process causes timeouts that look like a firewall or a node failure. These rules therefore
run first, and remove the symptoms that they explain from the snapshot. All nodes use the same text
for a slow node, so that `dynamo doctor` can deduplicate it.
"""

from __future__ import annotations

from collections.abc import Iterator
from statistics import median

import attrs

from dynamo.kernel.hosts import host_of
from dynamo.kernel.wire.speed import SpeedReport
from dynamo.ops.problems.rules.snapshot import Neighbour, Problem, Remedy, Snapshot
from dynamo.text.phrases import latency

CODES = ("processors_starved", "node_slow", "disk_slow")

SLOW_ANSWER_S, UNLIKE_FACTOR = 0.25, 5
"""A member is slow if its round trip reaches both this time and this multiple of the median."""

AWAY_S = 20.0
"""A slow member that was marked down less than this long ago is assumed to be still running."""

_EFFECT = "Requests that need this node are slow, and some may fail. Nothing is lost."


def explain_by_speed(seen: Snapshot) -> tuple[list[Problem], Snapshot]:
    """Return slowness problems (one per host and code), and the snapshot minus their symptoms."""
    found: dict[tuple[str, str], Problem] = {}
    for problem in _speed_problems(seen):
        found.setdefault((problem.code, problem.about), problem)
    slow = tuple(sorted({about for code, about in found if code != "disk_slow"}))
    if not slow:
        return list(found.values()), seen

    def is_explained(name: str) -> bool:
        return host_of(name) in slow or seen.name in slow

    neighbours = (
        attrs.evolve(other, tcp_blocked=False, udp_blocked=False)
        if is_explained(other.name)
        else other
        for other in seen.neighbours
    )
    unreached_by = tuple(name for name in seen.unreached_by if not is_explained(name))
    rest = attrs.evolve(seen, slow=slow, neighbours=tuple(neighbours), unreached_by=unreached_by)
    return list(found.values()), rest


def speed_up(seen: Snapshot) -> Remedy:
    """Return the remedy for a problem caused by slow nodes."""
    return Remedy(
        f"Fix the slowness of {' and '.join(seen.slow[:3])}. This command shows the cause.",
        f"dynamo doctor --node {seen.node}",
    )


def _speed_problems(seen: Snapshot) -> Iterator[Problem]:
    is_hindered = not seen.joined or any(
        _has_trouble(seen, other) for other in seen.neighbours if not other.away_s
    )
    yield from _reported(seen.name, seen.speed, is_hindered)
    for other in seen.neighbours:
        if other.away_s < AWAY_S and other.liveness != "left":
            yield from _reported(host_of(other.name), other.speed, _has_trouble(seen, other))
    if not seen.speed.stalls:  # Otherwise this node's own measurements are wrong.
        yield from _answering_slowly(seen)


def _has_trouble(seen: Snapshot, other: Neighbour) -> bool:
    """Return True if requests between this node and a member are timing out."""
    return other.tcp_blocked or other.udp_blocked or other.name in seen.unreached_by


def _reported(node: str, speed: SpeedReport, has_trouble: bool) -> Iterator[Problem]:
    """Yield the problems in a member's own speed report."""
    if speed.is_slow or (speed.stalls and has_trouble):
        yield _stalling(node, speed)
    if speed.slow_disk:
        yield Problem(
            "disk_slow",
            "warn",
            node,
            f"The disk of {node} with {speed.slow_disk} is slow.",
            f"Its sync latency is {latency(speed.sync)} or more, which delays writes that need "
            "this node. Nothing is lost.",
            (
                Remedy(
                    f"Check on {node} whether other programs keep the disk busy.", "iostat -x 5"
                ),
                Remedy(
                    "If not, it may be failing. Check the kernel log.", "journalctl -k -p warning"
                ),
            ),
        )


def _stalling(node: str, speed: SpeedReport) -> Problem:
    means = f"Its event loop is often delayed, by {latency(speed.delay)} on average. {_EFFECT}"
    if speed.stalls == "starved":
        says = f"{node} is slow, because its CPUs are overloaded."
        remedy = Remedy(f"Check what else runs on {node}. Stop it, or add CPUs.", "top")
        return Problem("processors_starved", "warn", node, says, means, (remedy,))
    if speed.stalls == "throttled":
        says = f"{node} is slow, because it is throttled by its CPU limit."
        remedy = Remedy(f"Raise the CPU limit of the container or the service of {node}.")
        return Problem("processors_starved", "warn", node, says, means, (remedy,))
    remedy = Remedy(
        f"Check on {node} whether the machine swaps (si, so), waits for a disk (wa) or loses time "
        "to other virtual machines (st), and whether a program pauses the process.",
        "vmstat 5",
    )
    says = f"{node} is slow, because its process stalls repeatedly."
    return Problem("node_slow", "warn", node, says, means, (remedy,))


def _answering_slowly(seen: Snapshot) -> Iterator[Problem]:
    """Yield problems for members with high round-trip times that report no stalls themselves."""
    others = [other for other in seen.neighbours if not other.away_s and not other.speed.stalls]
    trips = {host_of(o.name): o.round_trip_s for o in others if o.round_trip_s is not None}
    trips.pop(seen.name, None)
    if len(trips) > 1 and min(trips.values()) >= SLOW_ANSWER_S:
        yield _far(
            seen.name,
            (f"Its round-trip time to every other node is {latency(min(trips.values()))} or more."),
        )
    for node, seconds in trips.items():
        if seconds >= SLOW_ANSWER_S:
            rest = [each for name, each in trips.items() if name != node]
            if rest and seconds >= UNLIKE_FACTOR * median(rest):
                yield _far(
                    node,
                    f"Its round-trip time from {seen.name} is {latency(seconds)}, compared with "
                    f"{latency(median(rest))} for the other nodes.",
                )
    for other in others:
        if other.tcp_blocked and other.takes_connections:
            yield _far(
                host_of(other.name),
                f"It accepts connections from {seen.name}, but does not respond in time.",
            )


def _far(node: str, measured: str) -> Problem:
    return Problem(
        "node_slow",
        "warn",
        node,
        f"{node} is slow to respond to the other nodes.",
        f"{measured} {_EFFECT}",
        (
            Remedy(f"Check whether the machine of {node} is overloaded.", "top"),
            Remedy(f"If not, test the network to {node} for latency and packet loss."),
        ),
    )
