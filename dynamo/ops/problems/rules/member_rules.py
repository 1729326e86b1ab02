"""Problem rules for blocked ports, stuck hints, zone failures, mixed releases and siblings."""

from collections.abc import Iterator

from dynamo.api.problems import Remedy
from dynamo.kernel.model.size_limits import VERSIONS_MANY, VERSIONS_MAX
from dynamo.ops.problems.rules.dns_rules import describe_unresolved, dns_remedies, is_hidden_by_dns
from dynamo.ops.problems.rules.snapshot import HealthSnapshot, PeerSnapshot, Problem
from dynamo.text.phrases import format_count, format_names
from dynamo.text.releases import release_sort_key

SIMULTANEOUS_S = 3.0
"""Member failures detected within this many seconds count as simultaneous."""


def member_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    """Yield the problems of live members, and of simultaneous failures in a zone."""
    for peer in snapshot.peers:
        if peer.undelivered and not peer.tcp_blocked:
            yield _stuck_hints_problem(snapshot, peer)
        if peer.udp_blocked:
            yield _udp_blocked_problem(snapshot, peer)
    yield from _zone_outage_problems(snapshot)
    if len(snapshot.releases) > 1:
        yield _mixed_releases_problem(snapshot)
    if snapshot.crowded:
        yield _many_siblings_problem(snapshot)


def tcp_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    """Yield problems for unreachable TCP ports on members whose UDP gossip works."""
    blocked_peers = [peer for peer in snapshot.peers if peer.tcp_blocked]
    live_peers = [peer for peer in snapshot.peers if peer.is_running]
    # If both directions fail, the other member's problem covers it.
    reporters = set(snapshot.unreached_by) - {peer.name for peer in blocked_peers}
    if reporters:
        yield _closed_port_problem(snapshot.name, snapshot.address, format_names(reporters))
    if names := [peer.name for peer in blocked_peers if peer.is_unresolved]:
        cause = describe_unresolved(snapshot)
        message = f"{snapshot.name} cannot connect to {format_names(names)}. {cause}"
        impact = "Gossip still uses the last known addresses, but requests cannot."
        yield Problem("tcp_blocked", "warn", snapshot.name, message, impact, dns_remedies(snapshot))
        blocked_peers = [peer for peer in blocked_peers if not peer.is_unresolved]
    if len(blocked_peers) < max(len(live_peers), 2):
        yield from (
            _closed_port_problem(peer.name, peer.address, snapshot.name) for peer in blocked_peers
        )
        return
    addresses = format_names(peer.address for peer in blocked_peers)
    yield Problem(
        "tcp_blocked",
        "warn",
        snapshot.name,
        f"{snapshot.name} cannot open TCP connections to {addresses}, although gossip over UDP "
        "works.",
        f"Client requests to {snapshot.name} fail. The other nodes are not affected.",
        (
            Remedy(
                f"Configure the firewall of {snapshot.name} to allow outgoing TCP to these ports."
            ),
        ),
    )


def _closed_port_problem(name: str, address: str, reporters: str) -> Problem:
    # Both sides use the same text, so that `dynamo doctor` can deduplicate it.
    return Problem(
        "port_closed",
        "warn",
        name,
        f"{name} is up, but TCP connections to its cluster port {address} fail.",
        f"Reported by {reporters}. Other nodes store hints for {name}, and nothing is lost.",
        (
            Remedy(
                f"Configure the firewalls to allow TCP from {reporters} to {address}. The cluster "
                "port needs both TCP and UDP."
            ),
            Remedy(
                f"Check that advertise.cluster of {name} leads to its listen.cluster. Its machine "
                "may have a new address."
            ),
        ),
    )


def _stuck_hints_problem(snapshot: HealthSnapshot, peer: PeerSnapshot) -> Problem:
    local_name = snapshot.name
    name = peer.name
    hints = format_count(peer.undelivered, "hint")
    return Problem(
        "hints_stay",
        "warn",
        name,
        f"{name} is up, but {local_name} cannot deliver {hints} to it.",
        f"Reads get these files from other nodes. Until {name} has them, they have one replica "
        "fewer.",
        (
            Remedy(f"Check the log of {local_name} for the cause."),
            Remedy(
                "Check whether the handoff task is paused or throttled.",
                snapshot.curl_command("/v1/background"),
            ),
        ),
    )


def _udp_blocked_problem(snapshot: HealthSnapshot, peer: PeerSnapshot) -> Problem:
    advice = (
        f"Configure the firewalls to allow UDP between {snapshot.address} and {peer.address}, both "
        "ways."
    )
    if peer.is_of_other_family:
        advice = (
            f"One of {snapshot.address} and {peer.address} has only IPv4, and the other only IPv6. "
            'Give both nodes addresses of one family, or the host "[::]" in listen.cluster.'
        )
    elif snapshot.has_own_ca:
        # The certificates let a node with another secret connect, but its gossip is dropped.
        advice = (
            f"If {snapshot.name} or {peer.name} has missed a secret rotation, give it the new "
            "cluster secret, and restart it. Otherwise allow UDP in the firewalls between "
            f"{snapshot.address} and {peer.address}, both ways."
        )
    return Problem(
        "udp_blocked",
        "warn",
        peer.name,
        f"{peer.name} responds to {snapshot.name} over TCP, but not over UDP.",
        "Files are served normally, but failure detection is slower.",
        (Remedy(advice),),
    )


def _zone_outage_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    """Yield a problem for each zone of which several members died at the same time."""
    deaths_by_zone: dict[str, list[tuple[float, str]]] = {}
    for peer in snapshot.peers:
        if peer.died_s is not None and not is_hidden_by_dns(peer):
            deaths_by_zone.setdefault(peer.zone, []).append((peer.died_s, peer.name))
    for zone, deaths in sorted(deaths_by_zone.items()):
        latest_s = min(deaths)[0]
        names = [name for died_s, name in deaths if died_s - latest_s <= SIMULTANEOUS_S]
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


def _mixed_releases_problem(snapshot: HealthSnapshot) -> Problem:
    summary = ", ".join(
        f"{release} ({format_names(snapshot.releases[release])})"
        for release in sorted(snapshot.releases, key=release_sort_key)
    )
    return Problem(
        "releases_mixed",
        "note",
        snapshot.name,
        f"The nodes have run different releases for over a day: {summary}.",
        "The releases are compatible, but the upgrade should be finished.",
        (Remedy("Upgrade the remaining nodes, one at a time."),),
    )


def _many_siblings_problem(snapshot: HealthSnapshot) -> Problem:
    """Return one problem for all files with many siblings, naming the worst."""
    name, count = max(snapshot.crowded.items(), key=lambda item: (item[1], item[0]))
    other_count = len(snapshot.crowded) - 1
    phrase = "other file has" if other_count == 1 else "other files have"
    others_note = f" {other_count} {phrase} over {VERSIONS_MANY}." if other_count else ""
    return Problem(
        "many_versions",
        "warn",
        snapshot.name,
        f"The file {name} has {count} siblings.{others_note}",
        f"Each read and write transfers all siblings. At {VERSIONS_MAX}, writes are rejected.",
        (
            Remedy(
                "Make clients send back the X-Dynamo-Context of their last read with each write."
            ),
        ),
    )
