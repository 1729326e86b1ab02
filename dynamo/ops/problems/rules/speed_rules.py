"""Problem rules for slow nodes, CPU starvation and slow disks.

A slow process causes timeouts that look like a firewall or a node failure. These rules therefore
run first, and remove the symptoms that they explain from the snapshot. All nodes use the same text
for a slow node, so that `dynamo doctor` can deduplicate it.
"""

from collections.abc import Iterator
from statistics import median

import attrs
from msgspec.structs import replace

from dynamo.api.problem_reports import OUTAGE_CODES, REDUNDANCY_CODES
from dynamo.api.problems import Remedy
from dynamo.kernel.hosts import host_of, hosts_of
from dynamo.kernel.wire.speed import OVERLOADS, SpeedReport
from dynamo.ops.problems.rules.snapshot import HealthSnapshot, PeerSnapshot, Problem
from dynamo.text.phrases import render_latency

SLOWNESS_CODES = ("processors_starved", "node_slow", "disk_slow")

SLOW_RESPONSE_S = 0.25
OUTLIER_FACTOR = 5
"""A member is slow if its round trip reaches both this time and this multiple of the median."""

DOWN_GRACE_S = 20.0
"""A slow member that was marked down less than this long ago is assumed to be still running."""

MISTAKEN_DOWNTIME_S_MAX = 300.0
"""This node's overload does not explain why a member has been down for longer."""

_SILENCE_CODES = (
    *OUTAGE_CODES,
    *REDUNDANCY_CODES,
    *("copies_missing", "node_away", "process_away", "fragments_missing"),
)
"""The problems that follow from members that do not answer in time."""

_EFFECT = "Requests that need this node are slow, and some may fail. Nothing is lost."


def extract_slowness_problems(snapshot: HealthSnapshot) -> tuple[list[Problem], HealthSnapshot]:
    """Return slowness problems (one per host and code), and the snapshot minus their symptoms."""
    problems: dict[tuple[str, str], Problem] = {}
    for problem in _speed_problems(snapshot):
        problems.setdefault((problem.code, problem.about), problem)
    slow_hosts = tuple(sorted({about for code, about in problems if code != "disk_slow"}))
    if not slow_hosts:
        return list(problems.values()), snapshot

    def is_explained(name: str) -> bool:
        return host_of(name) in slow_hosts or snapshot.name in slow_hosts

    peers = (
        attrs.evolve(peer, tcp_blocked=False, udp_blocked=False)
        if is_explained(peer.name)
        else peer
        for peer in snapshot.peers
    )
    unreached_by = tuple(name for name in snapshot.unreached_by if not is_explained(name))
    # The silence of a disk's process then says nothing about the disk.
    disks = {
        name: disk
        for name, disk in snapshot.disks.items()
        if disk.fault or disk.state == "lost" or not is_explained(name)
    }
    reduced_snapshot = attrs.evolve(
        snapshot, slow=slow_hosts, peers=tuple(peers), unreached_by=unreached_by, disks=disks
    )
    return list(problems.values()), reduced_snapshot


def mention_own_overload(problem: Problem, snapshot: HealthSnapshot) -> Problem:
    """Qualify a problem that an overloaded node may see only because it misses responses."""
    if problem.code not in _SILENCE_CODES or snapshot.name not in snapshot.slow:
        return problem
    if not _may_miss_responses(snapshot):
        return problem
    caveat = f"{snapshot.name} is overloaded, so members that seem down to it may be running."
    remedies = tuple(dict.fromkeys((slowness_remedy(snapshot), *problem.do)))
    return replace(problem, means=f"{caveat} {problem.means}", do=remedies)


def slowness_remedy(snapshot: HealthSnapshot) -> Remedy:
    """Return the remedy for a problem caused by slow nodes."""
    return Remedy(
        f"Fix the slowness of {' and '.join(snapshot.slow[:3])}. This command shows the cause.",
        f"dynamo doctor --node {snapshot.node}",
    )


def _speed_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    is_hindered = not (snapshot.joined or snapshot.directory_fault) or any(
        _has_timeouts(snapshot, peer) for peer in snapshot.peers if not peer.downtime_s
    )
    is_hindered |= _may_miss_responses(snapshot)
    yield from _self_reported_problems(snapshot.name, snapshot.speed, is_hindered)
    absent_processes = _list_unexplained_absences(snapshot).intersection(snapshot.silent_processes)
    degraded_hosts = hosts_of(absent_processes)
    for peer in snapshot.peers:
        if (peer.is_running or 0 < peer.downtime_s < DOWN_GRACE_S) and peer.liveness != "left":
            host = host_of(peer.name)
            is_degraded = peer.speed.stalls in OVERLOADS and host in degraded_hosts
            has_timeouts = is_degraded or _has_timeouts(snapshot, peer)
            yield from _self_reported_problems(host, peer.speed, has_timeouts)
    if not snapshot.speed.stalls:  # Otherwise this node's own measurements are wrong.
        yield from _round_trip_problems(snapshot)


def _may_miss_responses(snapshot: HealthSnapshot) -> bool:
    """Return True if this node is overloaded, and members seem down to it for no known reason."""
    return snapshot.speed.stalls in OVERLOADS and bool(_list_unexplained_absences(snapshot))


def _list_unexplained_absences(snapshot: HealthSnapshot) -> set[str]:
    silent_names = {*snapshot.silent, *snapshot.silent_processes}
    silent_names.update(peer.name for peer in snapshot.peers if peer.downtime_s)
    silent_names -= {name for name, disk in snapshot.disks.items() if disk.fault}
    return silent_names - {peer.name for peer in snapshot.peers if _is_surely_down(peer)}


def _is_surely_down(peer: PeerSnapshot) -> bool:
    return peer.liveness == "left" or peer.downtime_s >= MISTAKEN_DOWNTIME_S_MAX


def _has_timeouts(snapshot: HealthSnapshot, peer: PeerSnapshot) -> bool:
    """Return True if requests between this node and a member are timing out."""
    return peer.tcp_blocked or peer.udp_blocked or peer.name in snapshot.unreached_by


def _self_reported_problems(node: str, speed: SpeedReport, has_timeouts: bool) -> Iterator[Problem]:
    """Yield the problems in a member's own speed report."""
    if speed.is_slow or (speed.stalls and has_timeouts):
        yield _stall_problem(node, speed)
    if speed.slow_disk:
        yield Problem(
            "disk_slow",
            "warn",
            node,
            f"The disk of {node} with {speed.slow_disk} is slow.",
            f"Its sync latency is {render_latency(speed.sync)} or more, which delays writes "
            "that need this node. Nothing is lost.",
            (
                Remedy(
                    f"Check on {node} whether other programs keep the disk busy.", "iostat -x 5"
                ),
                Remedy(
                    "If not, it may be failing. Check the kernel log.", "journalctl -k -p warning"
                ),
            ),
        )


def _stall_problem(node: str, speed: SpeedReport) -> Problem:
    if speed.stalls == "backlog":
        message = f"{node} is slow, because it is overloaded with reads and writes."
        impact = f"Its disk responds, but work waits {speed.delay:.0f} s or more. {_EFFECT}"
        remedy = Remedy("Reduce the request rate, or add disks or nodes.")
        return Problem("node_slow", "warn", node, message, impact, (remedy,))
    impact = (
        f"Its event loop is often delayed, by {render_latency(speed.delay)} on average. {_EFFECT}"
    )
    if speed.stalls == "starved":
        message = f"{node} is slow, because its CPUs are overloaded."
        remedy = Remedy(f"Check what else runs on {node}. Stop it, or add CPUs.", "top")
        return Problem("processors_starved", "warn", node, message, impact, (remedy,))
    if speed.stalls == "throttled":
        message = f"{node} is slow, because it is throttled by its CPU limit."
        remedy = Remedy(f"Raise the CPU limit of the container or the service of {node}.")
        return Problem("processors_starved", "warn", node, message, impact, (remedy,))
    remedy = Remedy(
        f"Check on {node} whether the machine swaps (si, so), waits for a disk (wa) or loses time "
        "to other virtual machines (st), and whether a program pauses the process.",
        "vmstat 5",
    )
    message = f"{node} is slow, because its process stalls repeatedly."
    return Problem("node_slow", "warn", node, message, impact, (remedy,))


def _round_trip_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    """Yield problems for members with high round-trip times that report no stalls themselves."""
    peers = [peer for peer in snapshot.peers if peer.is_running and not peer.speed.stalls]
    round_trips = {
        host_of(peer.name): peer.round_trip_s for peer in peers if peer.round_trip_s is not None
    }
    round_trips.pop(snapshot.name, None)
    if len(round_trips) > 1 and min(round_trips.values()) >= SLOW_RESPONSE_S:
        yield _slow_response_problem(
            snapshot.name,
            "Its round-trip time to every other node is "
            f"{render_latency(min(round_trips.values()))} or more.",
        )
    for node, trip_s in round_trips.items():
        if trip_s >= SLOW_RESPONSE_S:
            other_trips = [
                round_trip_s for name, round_trip_s in round_trips.items() if name != node
            ]
            if other_trips and trip_s >= OUTLIER_FACTOR * median(other_trips):
                yield _slow_response_problem(
                    node,
                    f"Its round-trip time from {snapshot.name} is {render_latency(trip_s)}, "
                    f"compared with {render_latency(median(other_trips))} for the other nodes.",
                )
    for peer in peers:
        if peer.tcp_blocked and peer.accepts_connections:
            yield _slow_response_problem(
                host_of(peer.name),
                f"It accepts connections from {snapshot.name}, but does not respond in time.",
            )


def _slow_response_problem(node: str, measurement: str) -> Problem:
    return Problem(
        "node_slow",
        "warn",
        node,
        f"{node} is slow to respond to the other nodes.",
        f"{measurement} {_EFFECT}",
        (
            Remedy(f"Check whether the machine of {node} is overloaded.", "top"),
            Remedy(f"If not, test the network to {node} for latency and packet loss."),
        ),
    )
