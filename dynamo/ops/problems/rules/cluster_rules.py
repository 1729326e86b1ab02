"""Runs all problem rules, and defines those for quorum, down nodes, clocks and security.

The results feed `GET /v1/problems`, `GET /readyz`, the log and the metric `dynamo_problems`.
"""

from collections.abc import Collection, Iterable, Iterator
from shlex import join, quote

from msgspec.structs import replace

from dynamo.api.problem_reports import OUTAGE_CODES, REDUNDANCY_CODES
from dynamo.api.problems import Remedy
from dynamo.api.redundancy import Partitions
from dynamo.kernel.hosts import format_member, host_of, members_by_host
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.wire.protocol import UPGRADE_ADVICE
from dynamo.ops.problems.rules.bucket_rules import (
    describe_failing_buckets,
    describe_what_still_works,
    format_percentage,
    smaller_quorum_remedies,
)
from dynamo.ops.problems.rules.certificate_rules import (
    certificate_problems,
    list_expired,
    renewal_remedy,
)
from dynamo.ops.problems.rules.disk_rules import disk_problems
from dynamo.ops.problems.rules.dns_rules import describe_unresolved, dns_remedies, is_hidden_by_dns
from dynamo.ops.problems.rules.host_rules import (
    inspect_logs_remedy,
    merge_host_processes,
    missing_process_problems,
)
from dynamo.ops.problems.rules.member_rules import member_problems, tcp_problems
from dynamo.ops.problems.rules.rejoin_rules import (
    find_isolation_problem,
    is_certificate_at_fault,
    rejecting_peer_problem,
    rejecting_seed_problems,
    secret_remedy,
)
from dynamo.ops.problems.rules.snapshot import HealthSnapshot, PeerSnapshot, Problem
from dynamo.ops.problems.rules.speed_rules import (
    DOWN_GRACE_S,
    SLOWNESS_CODES,
    extract_slowness_problems,
    mention_own_overload,
    slowness_remedy,
)
from dynamo.ops.problems.rules.task_rules import task_problems
from dynamo.text.phrases import format_count, format_names, format_seconds

LONG_OUTAGE_S = 3600.0
"""A member that is down for longer than this is unlikely to return on its own."""

CLOCK_SKEW_MAX_S = 1.0
"""The tolerated clock skew."""

_ABSENCE_CODES = ("partitions_unreadable", "fragments_missing", "freeing_waits", *REDUNDANCY_CODES)
"""The problems of features that take every member that does not serve for down."""

_CAUSE_CODES = ("directory_outdated", "secret_differs", "certificate_differs", "neighbour_differs")
_RANKS = {"bad": 0, "warn": 1, "note": 2}
_FIX_CONFIGURATION = Remedy(
    "On the mismatched node, set cluster.name, cluster.partitions, cluster.secret and "
    "replication.n to the values of the nodes that hold the data."
)
_UPGRADE = Remedy(UPGRADE_ADVICE)
_GIVE_SECRET = Remedy(
    'Give all nodes the same long random cluster.secret, in the three steps under "Changing '
    'secrets" in docs/guides/security.md. A change in a single step would leave the nodes '
    "unable to communicate or to decrypt their keys and files."
)
_CHECK_SEEDS = Remedy(
    "If this persists, check that cluster.seeds lists members that are running, and that "
    "firewalls allow TCP and UDP between the cluster ports."
)


def find_problems(
    snapshot: HealthSnapshot, feature_problems: Iterable[Problem] = ()
) -> list[Problem]:
    """Return the problems in a snapshot together with those of features, the worst first."""
    if snapshot.directory_fault == "replaced":
        # The node has left the gossip, so it takes all members for down.
        return list(serving_problems(snapshot))
    stops = any(problem.stops for problem in serving_problems(snapshot))
    if isolation := find_isolation_problem(snapshot, stops=stops):
        return [
            isolation,
            *certificate_problems(snapshot),
            *disk_problems(snapshot),
            *(p for p in feature_problems if p.stops),
        ]
    slowness, snapshot = extract_slowness_problems(snapshot)
    host_problems = list(missing_process_problems(snapshot))
    snapshot = merge_host_processes(snapshot)
    # List a closed port before its consequences.
    problems = [
        *disk_problems(snapshot),
        *slowness,
        *tcp_problems(snapshot),
        *serving_problems(snapshot),
        *(rejecting_peer_problem(snapshot, name) for name in snapshot.rejecting),
        *rejecting_seed_problems(snapshot),
    ]
    if snapshot.joined and not snapshot.directory_fault:
        problems += _outage_problems(snapshot)
    for peer in snapshot.peers:
        problems += _peer_problems(snapshot, peer)
    problems += [*host_problems, *member_problems(snapshot), *_clock_problems(snapshot)]
    problems += [
        *task_problems(snapshot),
        *_waiting_problems(snapshot),
        *_exposure_problems(snapshot),
    ]
    # The survey of redundancy also sees the partitions whose owners are all down.
    is_reported = any(
        problem.code in ("quorum_lost", "partitions_unreadable") for problem in problems
    )
    problems += (
        _blame_running_nodes(p, snapshot)
        for p in feature_problems
        if not (is_reported and p.code == "partitions_unreadable")
    )
    problems = [mention_own_overload(problem, snapshot) for problem in problems]
    return sorted(
        (_add_node_to_commands(problem, snapshot) for problem in problems), key=urgency_key
    )


def _add_node_to_commands(problem: Problem, snapshot: HealthSnapshot) -> Problem:
    """Add this node's address to each `dynamo` command of a problem that lacks one."""
    remedies = (
        Remedy(remedy.text, f"{remedy.command} --node {snapshot.node}")
        if snapshot.api
        and remedy.command.startswith("dynamo ")
        and " --node " not in remedy.command
        else remedy
        for remedy in problem.do
    )
    return replace(problem, do=tuple(remedies))


def urgency_key(problem: Problem) -> tuple[int, bool, bool, bool, bool]:
    """Return a sort key: by severity, then failing requests, then causes before symptoms."""
    code = problem.code
    return (
        _RANKS[problem.severity],
        code not in OUTAGE_CODES,
        code not in _CAUSE_CODES,
        code not in SLOWNESS_CODES,
        not problem.stops,
    )


def serving_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    """Yield the problems that keep this node or its cluster from serving all files."""
    if snapshot.directory_fault:
        yield data_directory_problem(
            snapshot.directory_fault, snapshot.name, snapshot.not_joined_reason, stops=True
        )
    elif snapshot.collisions:
        yield from snapshot.collisions
    elif not snapshot.joined:
        yield _not_joined_problem(snapshot)
    elif snapshot.role != "active":
        name = snapshot.name
        is_joining = snapshot.role == "joining"
        activity = "is fetching its partitions" if is_joining else "is handing off its data"
        if "transfer" in snapshot.paused:
            activity = "has paused its transfer"
        message = f"{name} is {snapshot.role}. It {activity}, and serves clients meanwhile."
        if name in snapshot.rebuilt:
            message = f"{name} is evicted, and owns no partitions until it has rejoined."
        if is_joining and snapshot.unreached_by:
            message = f"{name} cannot join until the other members can reach its cluster port."
        yield Problem(snapshot.role, "note", name, message, "No file is affected.", stops=True)
    elif snapshot.alive < snapshot.needed:
        yield _quorum_lost_problem(snapshot)


def data_directory_problem(fault: str, name: str, explanation: str, *, stops: bool) -> Problem:
    """Return the problem of an outdated or replaced data directory, alike on all nodes."""
    code = "directory_outdated" if fault == "outdated" else "directory_replaced"
    impact = "That node serves no requests. The other nodes do not use its files."
    return Problem(code, "warn", name, explanation, impact, stops=stops)


def _not_joined_problem(snapshot: HealthSnapshot) -> Problem:
    disk = snapshot.disk
    return Problem(
        "configuration_differs" if snapshot.mismatch else "not_joined",
        "bad" if snapshot.mismatch else "warn",
        snapshot.name,
        snapshot.not_joined_reason,
        f"{snapshot.name} is not serving clients yet.",
        () if disk.full or disk.faults else _not_joined_remedies(snapshot),
        stops=True,
    )


def _not_joined_remedies(snapshot: HealthSnapshot) -> tuple[Remedy, ...]:
    if expired_hosts := list_expired(snapshot, *snapshot.expired):
        return (renewal_remedy(expired_hosts),)
    if snapshot.mismatch:
        return (_UPGRADE if snapshot.incompatible else _FIX_CONFIGURATION,)
    if any(peer.is_unresolved for peer in snapshot.peers):
        return (*dns_remedies(snapshot), _CHECK_SEEDS)
    if snapshot.unreached_by or any(peer.tcp_blocked for peer in snapshot.peers):
        advice = "Configure the firewalls to allow TCP between the cluster ports of all nodes."
        return (Remedy(advice),)
    return (slowness_remedy(snapshot) if snapshot.slow else _CHECK_SEEDS,)


def _quorum_lost_problem(snapshot: HealthSnapshot) -> Problem:
    down_names = format_names(snapshot.silent)
    up_count = format_count(snapshot.alive, "node is", "nodes are")
    summary = f"{up_count} up. Down: {down_names}."
    if running_nodes := _describe_running_nodes(snapshot):
        summary = f"{up_count} serving. {running_nodes}"
        if down_hosts := set(snapshot.silent) - _list_running(snapshot):
            summary += f" Down: {format_names(down_hosts)}."
    if any(peer.tcp_blocked for peer in snapshot.peers):
        summary = (
            f"{snapshot.alive} can be reached from {snapshot.name}. "
            f"TCP connections fail to {down_names}."
        )
    # `/readyz` shows the message to all clients, so it names no bucket.
    message = f"A read or write needs {snapshot.needed} nodes, and only {summary}"
    impact = describe_failing_buckets(snapshot) or "Requests with the default quorum fail."
    remedies = (*_outage_remedies(snapshot), *smaller_quorum_remedies(snapshot))
    return Problem("quorum_lost", "bad", snapshot.name, message, impact, remedies, stops=True)


def _outage_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    """Yield the effects that unreachable members have on requests and replicas."""
    partitions = snapshot.partitions
    remedies = _outage_remedies(snapshot)
    if snapshot.role == "active" and snapshot.alive < snapshot.needed:
        return  # `quorum_lost` describes them.
    unwritable_names = format_names(map(format_member, snapshot.availability.unwritable_members))
    if unwritable_names and not (snapshot.silent or snapshot.silent_processes):
        return  # The problems of these disks describe them.
    if message := describe_failing_buckets(snapshot):
        is_unreadable = snapshot.availability.failing_buckets["read"]
        code = "partitions_unreadable" if is_unreadable else "buckets_unavailable"
        impact = (
            "Too few of their replicas or fragments are reachable. Nothing is lost while the "
            "disks of the missing nodes exist."
        )
        if unwritable_names:
            impact += f" Nothing can be written to {unwritable_names}."
        yield Problem(
            code,
            "bad",
            snapshot.name,
            message,
            impact,
            (*remedies, *smaller_quorum_remedies(snapshot)),
        )
    # If only processes are down, `process_away` describes the impact.
    if (
        snapshot.role == "active"
        and partitions.short
        and (snapshot.silent or not snapshot.silent_processes)
    ):
        yield Problem(
            "copies_missing",
            "warn",
            snapshot.name,
            f"{_describe_file_fraction(partitions.short, partitions)} have fewer than "
            f"{snapshot.copies} reachable replicas.",
            "They survive fewer failures than configured.",
            remedies,
        )


def _outage_remedies(snapshot: HealthSnapshot) -> tuple[Remedy, ...]:
    """Return the remedies for the members that this node cannot reach."""
    blocked_hosts = [peer.name for peer in snapshot.peers if peer.tcp_blocked]
    explained_hosts = (*blocked_hosts, *snapshot.slow, *_list_running(snapshot))
    silent_hosts = [name for name in snapshot.silent if name not in explained_hosts]
    suspected_hosts = [p.name for p in snapshot.peers if p.is_running and p.name in silent_hosts]
    down_hosts = [name for name in silent_hosts if name not in suspected_hosts]
    check_remedy = Remedy(
        f"If this persists, check the log and advertise.cluster of {format_names(suspected_hosts)}"
        ", and the network between the nodes."
    )
    start_remedy = Remedy(
        f"Start {format_names(down_hosts)}, or repair the network between the nodes."
    )
    ports = format_names(p.address for p in snapshot.peers if p.tcp_blocked and not p.is_unresolved)
    firewall_remedy = Remedy(
        f"Configure the firewalls to allow TCP from {snapshot.name} to {ports}."
    )
    processes = [p for p in snapshot.silent_processes if host_of(p) not in snapshot.outdated]
    degraded_hosts = members_by_host(name for name in processes if name not in snapshot.disks)
    disk_hosts = members_by_host(name for name in processes if name in snapshot.disks)
    mount_remedy = Remedy(f"Mount or repair the missing disks of {format_names(disk_hosts)}.")
    candidates = (
        (renewal_remedy([snapshot.name]), list_expired(snapshot) and not snapshot.rejecting),
        (slowness_remedy(snapshot), snapshot.slow),
        (start_remedy, down_hosts),
        (check_remedy, suspected_hosts),
        (firewall_remedy, ports),
        (inspect_logs_remedy(degraded_hosts), degraded_hosts),
        (mount_remedy, disk_hosts),
    )
    return (
        *_rejoin_remedies(snapshot),
        *dns_remedies(snapshot),
        *(remedy for remedy, nodes in candidates if nodes),
    )


def _rejoin_remedies(snapshot: HealthSnapshot) -> Iterator[Remedy]:
    """Yield the remedies for the members that are running, but do not serve."""
    if snapshot.outdated:
        yield Remedy(
            f"Let {format_names(snapshot.outdated)} recover. The warning about the outdated data "
            "directory says whether that needs a decision. A restart does not help."
        )
    if snapshot.incompatible:
        yield _UPGRADE
    yield from (secret_remedy(snapshot, n) for n in snapshot.rejecting if n in snapshot.silent)


def _list_running(snapshot: HealthSnapshot) -> set[str]:
    """Return the hosts that are running, but do not serve."""
    return {*snapshot.outdated, *snapshot.incompatible, *snapshot.rejecting}


def _describe_running_nodes(snapshot: HealthSnapshot) -> str:
    """Name the members that are running, but do not serve, or return ""."""
    rejecting_hosts = [name for name in snapshot.rejecting if name in snapshot.silent]
    is_untrusted = is_certificate_at_fault(snapshot, *rejecting_hosts)
    cause = "with an untrusted certificate" if is_untrusted else "with another secret"
    if list_expired(snapshot, *rejecting_hosts):
        cause = "cut off by an expired certificate"
    groups = {
        "outdated": snapshot.outdated,
        "with an incompatible release": snapshot.incompatible,
        cause: rejecting_hosts,
    }
    return " ".join(
        f"Up, but {state}: {format_names(names)}." for state, names in groups.items() if names
    )


def _blame_running_nodes(problem: Problem, snapshot: HealthSnapshot) -> Problem:
    """Replace a feature's advice to start or remove nodes, if all that it misses are up."""
    missing_hosts = {*snapshot.silent, *map(host_of, snapshot.silent_processes)}
    running_hosts = _list_running(snapshot)
    if problem.code in _ABSENCE_CODES and missing_hosts and missing_hosts <= running_hosts:
        state = "outdated" if missing_hosts == {*snapshot.outdated} else "not serving"
        message = problem.says.replace("Down or unreachable:", f"Up, but {state}:")
        return replace(problem, says=message, do=tuple(_rejoin_remedies(snapshot)))
    return problem


def _describe_file_fraction(count: int, partitions: Partitions) -> str:
    """Describe the fraction of files in `count` partitions, such as "About 5 % of all files"."""
    total = partitions.whole + partitions.short + partitions.unreadable
    if count == total:
        return "All files"
    return f"About {format_percentage(count, total)} of all files ({count} of {total} partitions)"


def _peer_problems(snapshot: HealthSnapshot, peer: PeerSnapshot) -> Iterator[Problem]:
    if peer.mismatch:
        message = f"{peer.name} {peer.mismatch}."
        impact = "The two nodes are incompatible."
        remedy = _FIX_CONFIGURATION
        if peer.name in snapshot.incompatible:
            impact = "The two nodes exchange no data. Writes are kept as hints, so nothing is lost."
            remedy = _UPGRADE
        yield Problem("neighbour_differs", "warn", peer.name, message, impact, (remedy,))
    if peer.downtime_s >= DOWN_GRACE_S or (peer.downtime_s and peer.name not in snapshot.slow):
        yield _node_down_problem(snapshot, peer)
    if peer.refilling:
        service = "Requests are served normally."
        if snapshot.silent:
            service = "It waits for any other owner that is down, and strict reads may fail."
        yield Problem(
            "disk_refills",
            "note",
            peer.name,
            f"{peer.name} is recovering its lost data. "
            f"{format_count(peer.refilling, 'partition is', 'partitions are')} left.",
            f"{service} Until recovery finishes, its files have one replica fewer.",
        )


def _node_down_problem(snapshot: HealthSnapshot, peer: PeerSnapshot) -> Problem:
    state = "was stopped" if peer.liveness == "left" else "is down"
    long_outage_note = ", for over an hour" if peer.downtime_s >= LONG_OUTAGE_S else ""
    impact = "Other nodes store its writes as hints."
    if peer.hint_count:
        verb = "is" if peer.hint_count == 1 else "are"
        hints = format_count(peer.hint_count, "hint")
        impact = f"{hints} {verb} stored for it on {format_names(peer.hint_holders)}."
    start_advice = f"Start {peer.name} again."
    if peer.accepts_connections and peer.liveness == "dead":
        start_advice = (
            f"{peer.name} still accepted connections after it became unresponsive. Check whether "
            "its machine is overloaded or its process is paused. If not, restart it."
        )
    # The remedy that is more likely to be right comes first.
    remedies = (_permanent_loss_remedy(snapshot, peer.name), Remedy(start_advice))
    successes = describe_what_still_works(snapshot, _may_lose_files(snapshot))
    message = f"{peer.name} {state}{long_outage_note}. {successes}".strip()
    ordered_remedies: tuple[Remedy, ...] = remedies[:: 1 if long_outage_note else -1]
    if is_hidden_by_dns(peer):
        cause = describe_unresolved(snapshot)
        message = f"{peer.name} cannot be reached{long_outage_note}. {cause} {successes}".strip()
        # If no other member is up, the fault is more likely this node's.
        may_be_lost = snapshot.alive > 1 or long_outage_note
        ordered_remedies = (*dns_remedies(snapshot), *(ordered_remedies if may_be_lost else ()))
    elif peer.is_unresolved:
        ordered_remedies += dns_remedies(snapshot)
    if peer.is_removed:
        message, ordered_remedies = _describe_removal(snapshot, peer.name)
    return Problem("node_away", "warn", peer.name, message, impact, ordered_remedies)


def _may_lose_files(snapshot: HealthSnapshot) -> bool:
    """Return True if some files or recent writes may be only on the members that are down."""
    down_count = sum(peer.downtime_s > 0 for peer in snapshot.peers)
    # Two members may be the only ones that have acknowledged a write.
    return (
        _count_incomplete(snapshot) > 1
        or 0 < snapshot.copies_least <= down_count
        or snapshot.has_unavailable_data
    )


def _describe_risk(snapshot: HealthSnapshot) -> str:
    """Return a sentence on what is lost with the members that are down, or ""."""
    if not _may_lose_files(snapshot):
        return ""
    copies = snapshot.copies_least or snapshot.copies
    if snapshot.has_unavailable_data or _count_incomplete(snapshot) >= copies:
        return "Some files may have no replica on the nodes that are up, and would be lost. "
    return "A recent write may have no replica yet on the nodes that are up, and would be lost. "


def _count_incomplete(snapshot: HealthSnapshot) -> int:
    """Return the number of nodes that are down, or are recovering lost data."""
    return snapshot.is_recovering + sum(
        peer.downtime_s > 0 or peer.refilling > 0 for peer in snapshot.peers
    )


def _describe_removal(snapshot: HealthSnapshot, name: str) -> tuple[str, tuple[Remedy, ...]]:
    """Return the status message and the remedies for a member that is being removed."""
    if not snapshot.change_needs:
        wait_remedy = Remedy(
            "Wait until its data is re-replicated.", f"dynamo wait --node {snapshot.node}"
        )
        # `dynamo wait` does not return while another member is down.
        can_wait = all(peer.is_removed for peer in snapshot.peers if peer.downtime_s)
        return f"{name} is down, and is being removed.", (wait_remedy,) if can_wait else ()
    blocker_names = format_names(snapshot.change_needs)
    down_hosts = [
        peer.name
        for peer in snapshot.peers
        if peer.downtime_s and peer.name in snapshot.change_needs
    ]
    if not down_hosts:
        return f"The removal of {name} is waiting for {blocker_names}.", tuple(
            map(Remedy, snapshot.change_waits)
        )
    verb = "is" if len(down_hosts) == 1 else "are"
    message = (
        f"The removal of {name} is blocked, because {format_names(down_hosts)} {verb} down too."
    )
    remedies = dict.fromkeys(_permanent_loss_remedy(snapshot, host) for host in down_hosts)
    return message, (Remedy(f"Start {format_names(down_hosts)} again."), *remedies)


def _permanent_loss_remedy(snapshot: HealthSnapshot, name: str) -> Remedy:
    """Return the remedy for a permanently lost member: removal if possible, else replacement.

    All members that are down are removed together. Otherwise each could block the others' removal.
    """
    down_peers = [peer for peer in snapshot.peers if peer.downtime_s]
    hosts = sorted({name, *(peer.name for peer in down_peers if not peer.is_removed)})
    risk = _describe_risk(snapshot)
    condition = f"{risk}If {name} and its disk are permanently lost"
    if shortfall := _count_hosts_to_restore(snapshot, hosts):
        advice = f"{condition}, replace it with an empty node. This command prints the steps."
        if shortfall < len(hosts):
            verb = "is" if shortfall == 1 else "are"
            advice += (
                f" Once {shortfall} of {format_names(hosts)} {verb} up, the rest can be removed."
            )
        return Remedy(advice, f"dynamo ring replace {quote(name)} --node {snapshot.node}")
    if snapshot.removal_shortage:
        return Remedy(
            f"{condition}, replace it with an empty node. Its data would not fit on the others: "
            f"{snapshot.removal_shortage} To remove it instead, first add a node or disks, or "
            "delete files.",
            f"dynamo ring replace {quote(name)} --node {snapshot.node}",
        )
    advice = f"{condition}, remove it. Its data is then re-replicated."
    if len(hosts) > 1:
        advice = (
            f"{risk}Start those of {format_names(hosts)} whose disks are intact. If all are "
            "permanently lost, remove them together. Their data is then re-replicated."
        )
    loss_option = " --accept-loss" if risk else ""
    return Remedy(advice, f"dynamo ring remove {join(hosts)}{loss_option} --node {snapshot.node}")


def _count_hosts_to_restore(snapshot: HealthSnapshot, down_hosts: Collection[str]) -> int:
    """Return how many of the hosts that are down must be up before the rest can be removed.

    A majority must vote, and each replica needs a host.
    """
    remaining = snapshot.members - sum(peer.downtime_s > 0 for peer in snapshot.peers)
    copies = max(snapshot.copies, snapshot.copies_most)
    if snapshot.next_hosts:
        remaining = len(set(snapshot.next_hosts).difference(down_hosts))
        if remaining == len(snapshot.next_hosts):
            copies = 0  # They were all leaving anyway.
    return max(majority(snapshot.members) - snapshot.alive, copies - remaining, 0)


def _clock_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    """Yield clock skew problems. If a majority of peers is off the same way, blame this node."""
    live_count = sum(peer.is_running for peer in snapshot.peers)
    for direction, sign in (("behind", 1), ("ahead of", -1)):
        skews = sorted(
            peer.clock_ahead_s * sign
            for peer in snapshot.peers
            if peer.clock_ahead_s * sign > CLOCK_SKEW_MAX_S
        )
        if len(skews) > 1 and len(skews) > live_count / 2:
            skew_s = skews[len(skews) // 2]
            yield _clock_skew_problem(
                snapshot.name,
                f"The clock of {snapshot.name} is {skew_s:.0f} s {direction} the others.",
            )
            return
    for peer in snapshot.peers:
        skew_s = peer.clock_ahead_s
        if abs(skew_s) > CLOCK_SKEW_MAX_S:
            direction = "ahead of" if skew_s > 0 else "behind"
            message = (
                f"The clock of {peer.name} is {abs(skew_s):.0f} s {direction} the clock of "
                f"{snapshot.name}."
            )
            yield _clock_skew_problem(peer.name, message)


def _clock_skew_problem(about: str, message: str) -> Problem:
    impact = (
        "Nodes use the time that a majority agrees on. Without one, file timestamps are wrong, and "
        'in buckets with "conflicts": "latest" an old write may win.'
    )
    remedy = Remedy("Enable NTP on the machine.", "timedatectl set-ntp true")
    return Problem("clock_off", "warn", about, message, impact, (remedy,))


def _paused_transfer_problem(snapshot: HealthSnapshot) -> Problem:
    name = snapshot.name
    remedies = [
        Remedy(
            f"Delete files, add a disk to {name}, or add a node. The transfer then continues by "
            "itself. If you have raised a replication factor or a weight, you can also lower it."
        )
    ]
    remedies += (
        Remedy(
            f"Or let {host} stay. If a new node or disk does not end the pause, do this too, and "
            f"let {host} leave after `dynamo wait`.",
            f"dynamo ring cancel {quote(host)} --node {snapshot.node}",
        )
        for host in snapshot.leaving
    )
    impact = "Until it ends, some files have fewer replicas than they should."
    if snapshot.leaving:
        impact = f"Until it ends, {format_names(snapshot.leaving)} cannot leave."
    message = f"The transfer of files to {name} is paused, to keep its remaining space for uploads."
    return Problem("transfer_paused", "warn", name, message, impact, tuple(remedies))


def _waiting_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    if snapshot.is_transfer_paused:
        yield _paused_transfer_problem(snapshot)
    if snapshot.change_waits:
        message = f"The ring change is blocked. {' '.join(snapshot.change_waits)}"
        yield Problem("change_waits", "note", snapshot.name, message, "Files are served as before.")
    if snapshot.late_scrub_age_s:
        yield Problem(
            "scrub_late",
            "warn",
            snapshot.name,
            f"The scrub of {snapshot.name} is late: no pass has completed for "
            f"{format_seconds(snapshot.late_scrub_age_s)}.",
            "Corruption of rarely read files may go undetected.",
            (
                Remedy(
                    "Run a pass at full speed.",
                    snapshot.curl_command("/v1/background/scrub/hurry", " -X POST"),
                ),
                Remedy(
                    "If it recurs, raise or unset repair.scrub_interval and "
                    "repair.scrub_bytes_per_second."
                ),
            ),
        )
    if snapshot.tombstones_wait:
        files = format_count(snapshot.tombstones, "deleted file")
        verb = "takes" if snapshot.tombstones == 1 else "take"
        message = f"{files} still {verb} disk space: {snapshot.tombstones_wait}."
        impact = "This has no other effect."
        yield Problem("tombstones_wait", "note", snapshot.name, message, impact)


def _exposure_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    if snapshot.flooded_at:
        port = snapshot.flooded_at.rpartition(":")[2]
        yield Problem(
            "gossip_flooded",
            "warn",
            snapshot.name,
            f"More UDP packets arrive at {snapshot.flooded_at} than {snapshot.name} can read, so "
            "some gossip packets are dropped.",
            "Files are served normally, but failure detection is slower.",
            (
                Remedy("Find the sender.", f"tcpdump -n -c 20 udp port {port}"),
                Remedy(
                    "Configure the firewall to allow UDP to this port only from the other nodes."
                ),
            ),
        )
    if snapshot.open_at:
        yield Problem(
            "open_to_strangers",
            "warn",
            snapshot.name,
            f"Anybody who reaches {snapshot.open_at} can act as a member of this cluster.",
            "An unauthenticated peer can read, change and delete all files.",
            (_GIVE_SECRET,),
        )
    yield from certificate_problems(snapshot)
    if snapshot.log_fault:
        yield Problem(
            "log_fails",
            "warn",
            snapshot.name,
            f"The log of {snapshot.name} cannot be written: {snapshot.log_fault}.",
            "No file is affected, but events are missing from the log.",
            (Remedy("Free up space on the log's disk, or repair the log directory."),),
        )
