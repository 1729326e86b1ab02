"""Runs all problem rules, and defines those for quorum, down nodes, clocks and security.

The results feed `GET /v1/problems`, `GET /readyz`, the log and the metric `dynamo_problems`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from shlex import join, quote

from msgspec.structs import replace

from dynamo.kernel.hosts import by_host
from dynamo.kernel.quorum.counting import majority
from dynamo.ops.problems.rules.bucket_rules import (
    OUTAGE_CODES,
    describe_failures,
    describe_successes,
    format_share,
    list_reliefs,
)
from dynamo.ops.problems.rules.disk_rules import disk_problems
from dynamo.ops.problems.rules.host_rules import check_log_remedy, process_problems, with_hosts
from dynamo.ops.problems.rules.member_rules import member_problems, tcp_problems
from dynamo.ops.problems.rules.snapshot import Neighbour, Partitions, Problem, Remedy, Snapshot
from dynamo.ops.problems.rules.speed_rules import AWAY_S, CODES, explain_by_speed, speed_up
from dynamo.ops.problems.rules.task_rules import task_problems
from dynamo.text.phrases import format_count, format_names, format_time

LONG_OUTAGE_S = 3600.0
"""A member that is down for longer than this is unlikely to return on its own."""

CLOCK_S = 1.0
"""The tolerated clock skew."""

CERTIFICATE_S = 14 * 86400.0
"""How long before a certificate's expiry the warning starts."""

_RANKS = {"bad": 0, "warn": 1, "note": 2}
_FIX_CONFIGURATION = Remedy(
    "On the mismatched node, set cluster.name, cluster.partitions, cluster.secret and "
    "replication.n to the values of the nodes that hold the data, and run a compatible release."
)
_GIVE_SECRET = Remedy(
    'Give all nodes the same long random cluster.secret, in the three steps under "Changing '
    'secrets" in docs/guides/security.md. A change in a single step would leave the nodes '
    "unable to communicate or to decrypt their keys and files."
)
_CHECK_SEEDS = Remedy(
    "If this persists, check that cluster.seeds lists members that are running, and that "
    "firewalls allow TCP and UDP between the cluster ports."
)


def find_problems(seen: Snapshot, of_features: Iterable[Problem] = ()) -> list[Problem]:
    """Return the problems in a snapshot together with those of features, the worst first."""
    if seen.directory_fault == "replaced":
        # The node has left the gossip, so it takes all members for down.
        return list(serving_problems(seen))
    of_speed, seen = explain_by_speed(seen)
    of_processes = list(process_problems(seen))
    seen = with_hosts(seen)
    # List a closed port before its consequences.
    found = [*disk_problems(seen), *of_speed, *tcp_problems(seen), *serving_problems(seen)]
    if seen.joined and not seen.directory_fault:
        found += _outage_problems(seen)
    for other in seen.neighbours:
        found += _neighbour_problems(seen, other)
    found += [*of_processes, *member_problems(seen), *_clock_problems(seen)]
    found += [*task_problems(seen), *_waiting_problems(seen), *_exposure_problems(seen)]
    # The survey of redundancy also sees the partitions whose owners are all down.
    is_reported = any(problem.code in ("quorum_lost", "partitions_unreadable") for problem in found)
    found += (p for p in of_features if not (is_reported and p.code == "partitions_unreadable"))
    return sorted((_with_node(problem, seen) for problem in found), key=urgency)


def _with_node(problem: Problem, seen: Snapshot) -> Problem:
    """Add this node's address to each `dynamo` command of a problem that lacks one."""
    remedies = (
        Remedy(remedy.text, f"{remedy.command} --node {seen.node}")
        if seen.api and remedy.command.startswith("dynamo ") and " --node " not in remedy.command
        else remedy
        for remedy in problem.do
    )
    return replace(problem, do=tuple(remedies))


def urgency(problem: Problem) -> tuple[int, bool, bool, bool]:
    """Return a sort key: by severity, then failing requests, then slow nodes before symptoms."""
    code = problem.code
    return _RANKS[problem.severity], code not in OUTAGE_CODES, code not in CODES, not problem.stops


def serving_problems(seen: Snapshot) -> Iterator[Problem]:
    """Yield the problems that keep this node or its cluster from serving all files."""
    if seen.directory_fault:
        yield directory_problem(seen.directory_fault, seen.name, seen.why_not_joined, stops=True)
    elif not seen.joined:
        yield _not_joined(seen)
    elif seen.role != "active":
        does = (
            "is fetching its partitions" if seen.role == "joining" else ("is handing off its data")
        )
        says = f"{seen.name} is {seen.role}. It {does}, and serves clients meanwhile."
        if seen.role == "joining" and seen.unreached_by:
            says = f"{seen.name} cannot join until the other members can reach its cluster port."
        yield Problem(seen.role, "note", seen.name, says, "No file is affected.", stops=True)
    elif seen.alive < seen.needed:
        yield _quorum_lost(seen)


def directory_problem(fault: str, name: str, explanation: str, *, stops: bool) -> Problem:
    """Return the problem of an outdated or replaced data directory, alike on all nodes."""
    code = "directory_outdated" if fault == "outdated" else "directory_replaced"
    means = "That node serves no requests. The other nodes do not use its files."
    return Problem(code, "warn", name, explanation, means, stops=stops)


def _not_joined(seen: Snapshot) -> Problem:
    remedy = (_FIX_CONFIGURATION if seen.mismatch else _CHECK_SEEDS,)
    if not seen.mismatch and (seen.unreached_by or any(o.tcp_blocked for o in seen.neighbours)):
        remedy = (
            Remedy("Configure the firewalls to allow TCP between the cluster ports of all nodes."),
        )
    elif not seen.mismatch and seen.slow:
        remedy = (speed_up(seen),)
    code, severity = ("configuration_differs", "bad") if seen.mismatch else ("not_joined", "warn")
    return Problem(
        code,
        severity,  # type: ignore[arg-type]
        seen.name,
        seen.why_not_joined,
        f"{seen.name} is not serving clients yet. The other nodes are not affected.",
        () if seen.disk.full or seen.disk.faults else remedy,
        stops=True,
    )


def _quorum_lost(seen: Snapshot) -> Problem:
    gone = format_names(seen.silent)
    up = f"{format_count(seen.alive, 'node is', 'nodes are')} up. Down: {gone}."
    if any(other.tcp_blocked for other in seen.neighbours):
        up = f"{seen.alive} can be reached from {seen.name}. TCP connections fail to {gone}."
    # `/readyz` shows `says` to all clients, so it names no bucket.
    says = f"A read or write needs {seen.needed} nodes, and only {up}"
    means = describe_failures(seen) or "Requests with the default quorum fail."
    remedies = (*_bring_back(seen), *list_reliefs(seen))
    return Problem("quorum_lost", "bad", seen.name, says, means, remedies, stops=True)


def _outage_problems(seen: Snapshot) -> Iterator[Problem]:
    """Yield the effects that unreachable members have on requests and replicas."""
    partitions = seen.partitions
    remedies = _bring_back(seen)
    if seen.role == "active" and seen.alive < seen.needed:
        return  # `quorum_lost` describes them.
    if says := describe_failures(seen):
        is_unreadable = seen.availability.failing_buckets["read"]
        code = "partitions_unreadable" if is_unreadable else "buckets_unavailable"
        means = (
            "Too few of their replicas or fragments are reachable. Nothing is lost while the "
            "disks of the missing nodes exist."
        )
        yield Problem(code, "bad", seen.name, says, means, (*remedies, *list_reliefs(seen)))
    # If only processes are down, `process_away` describes the impact.
    if seen.role == "active" and partitions.short and (seen.silent or not seen.silent_processes):
        yield Problem(
            "copies_missing",
            "warn",
            seen.name,
            f"{_share(partitions.short, partitions)} have fewer than {seen.copies} reachable "
            "replicas.",
            "They survive fewer failures than configured.",
            remedies,
        )


def _bring_back(seen: Snapshot) -> tuple[Remedy, ...]:
    """Return the remedies for the members that this node cannot reach."""
    blocked = {other.name: other.address for other in seen.neighbours if other.tcp_blocked}
    down = [name for name in seen.silent if name not in blocked and name not in seen.slow]
    start = Remedy(f"Start {format_names(down)}, or repair the network between the nodes.")
    ports = format_names(blocked.values())
    opening = Remedy(f"Configure the firewalls to allow TCP from {seen.name} to {ports}.")
    lacking = by_host(name for name in seen.silent_processes if name not in seen.disks)
    disks = by_host(name for name in seen.silent_processes if name in seen.disks)
    mount = Remedy(f"Mount or repair the missing disks of {format_names(disks)}.")
    ways = (
        (speed_up(seen), seen.slow),
        (start, down),
        (opening, blocked),
        (check_log_remedy(lacking), lacking),
        (mount, disks),
    )
    return tuple(remedy for remedy, nodes in ways if nodes)


def _share(count: int, partitions: Partitions) -> str:
    """Describe the fraction of files in `count` partitions, such as "About 5 % of all files"."""
    total = partitions.whole + partitions.short + partitions.unreadable
    if count == total:
        return "All files"
    return f"About {format_share(count, total)} of all files ({count} of {total} partitions)"


def _neighbour_problems(seen: Snapshot, other: Neighbour) -> Iterator[Problem]:
    if other.mismatch:
        says = f"{other.name} {other.mismatch}."
        means = "The two nodes are incompatible."
        yield Problem("neighbour_differs", "warn", other.name, says, means, (_FIX_CONFIGURATION,))
    if other.away_s >= AWAY_S or (other.away_s and other.name not in seen.slow):
        yield _away(seen, other)
    if other.refilling:
        yield Problem(
            "disk_refills",
            "note",
            other.name,
            f"{other.name} is recovering its lost data. "
            f"{format_count(other.refilling, 'partition is', 'partitions are')} left.",
            "Requests are served normally. Until recovery finishes, its files have one replica "
            "fewer.",
        )


def _away(seen: Snapshot, other: Neighbour) -> Problem:
    state = "was stopped" if other.liveness == "left" else "is down"
    long = ", for over an hour" if other.away_s >= LONG_OUTAGE_S else ""
    kept = "Other nodes store its writes as hints."
    if other.kept:
        verb = "is" if other.kept == 1 else "are"
        hints = format_count(other.kept, "hint")
        kept = f"{hints} {verb} stored for it on {format_names(other.keepers)}."
    start = f"Start {other.name} again."
    if other.takes_connections and other.liveness == "dead":
        start = (
            f"{other.name} still accepted connections after it became unresponsive. Check whether "
            "its machine is overloaded or its process is paused. If not, restart it."
        )
    # The remedy that is more likely to be right comes first.
    remedies = (_permanent_loss_remedy(seen, other.name), Remedy(start))
    says = f"{other.name} {state}{long}. {describe_successes(seen, _may_lose_files(seen))}".strip()
    do: tuple[Remedy, ...] = remedies[:: 1 if long else -1]
    if other.is_removed:
        says, do = _removal(seen, other.name)
    return Problem("node_away", "warn", other.name, says, kept, do)


def _may_lose_files(seen: Snapshot) -> bool:
    """Return True if some files may have no replica on the members that are up."""
    down = sum(other.away_s > 0 for other in seen.neighbours)
    # Two members may be the only ones that have acknowledged a write.
    incomplete = seen.is_recovering + sum(o.away_s > 0 or o.refilling > 0 for o in seen.neighbours)
    return incomplete > 1 or 0 < seen.copies_least <= down or seen.has_unavailable_data


def _removal(seen: Snapshot, name: str) -> tuple[str, tuple[Remedy, ...]]:
    """Return the status message and the remedies for a member that is being removed."""
    if not seen.change_needs:
        wait = Remedy("Wait until its data is re-replicated.", f"dynamo wait --node {seen.node}")
        # `dynamo wait` does not return while another member is down.
        can_wait = all(other.is_removed for other in seen.neighbours if other.away_s)
        return f"{name} is down, and is being removed.", (wait,) if can_wait else ()
    needed = format_names(seen.change_needs)
    away = [o.name for o in seen.neighbours if o.away_s and o.name in seen.change_needs]
    if not away:
        return f"The removal of {name} is waiting for {needed}.", tuple(
            map(Remedy, seen.change_waits)
        )
    verb = "is" if len(away) == 1 else "are"
    says = f"The removal of {name} is blocked, because {format_names(away)} {verb} down too."
    remedies = dict.fromkeys(_permanent_loss_remedy(seen, host) for host in away)
    return says, (Remedy(f"Start {format_names(away)} again."), *remedies)


def _permanent_loss_remedy(seen: Snapshot, name: str) -> Remedy:
    """Return the remedy for a permanently lost member: removal if possible, else replacement.

    All members that are down are removed together. Otherwise each could block the others' removal.
    """
    down = [other for other in seen.neighbours if other.away_s]
    hosts = sorted({name, *(other.name for other in down if not other.is_removed)})
    risk = ""
    if _may_lose_files(seen):
        risk = "Some files may have no replica on the nodes that are up, and would be lost. "
    if_lost = f"{risk}If {name} and its disk are permanently lost"
    if shortfall := _count_replacements(seen, hosts):
        text = f"{if_lost}, replace it with an empty node. This command prints the steps."
        if shortfall < len(hosts):
            verb = "is" if shortfall == 1 else "are"
            text += (
                f" Once {shortfall} of {format_names(hosts)} {verb} up, the rest can be removed."
            )
        return Remedy(text, f"dynamo ring replace {quote(name)} --node {seen.node}")
    text = f"{if_lost}, remove it. Its data is then re-replicated."
    if len(hosts) > 1:
        text = (
            f"{risk}Start those of {format_names(hosts)} whose disks are intact. If all are "
            "permanently lost, remove them together. Their data is then re-replicated."
        )
    consent = " --accept-loss" if risk else ""
    return Remedy(text, f"dynamo ring remove {join(hosts)}{consent} --node {seen.node}")


def _count_replacements(seen: Snapshot, down: Collection[str]) -> int:
    """Return how many of the hosts that are down must be up before the rest can be removed.

    A majority must vote, and each replica needs a host.
    """
    remaining = seen.members - sum(other.away_s > 0 for other in seen.neighbours)
    copies = max(seen.copies, seen.copies_most)
    if seen.next_hosts:
        remaining = len(set(seen.next_hosts).difference(down))
        if remaining == len(seen.next_hosts):
            copies = 0  # They were all leaving anyway.
    return max(majority(seen.members) - seen.alive, copies - remaining, 0)


def _clock_problems(seen: Snapshot) -> Iterator[Problem]:
    """Yield clock skew problems. If a majority of peers is off the same way, blame this node."""
    there = sum(not other.away_s for other in seen.neighbours)
    for word, sign in (("behind", 1), ("ahead of", -1)):
        off = sorted(
            other.clock_ahead_s * sign
            for other in seen.neighbours
            if other.clock_ahead_s * sign > CLOCK_S
        )
        if len(off) > 1 and len(off) > there / 2:
            by = off[len(off) // 2]
            yield _clock(seen.name, f"The clock of {seen.name} is {by:.0f} s {word} the others.")
            return
    for other in seen.neighbours:
        by = other.clock_ahead_s
        if abs(by) > CLOCK_S:
            word = "ahead of" if by > 0 else "behind"
            says = f"The clock of {other.name} is {abs(by):.0f} s {word} the clock of {seen.name}."
            yield _clock(other.name, says)


def _clock(about: str, says: str) -> Problem:
    means = 'File timestamps are wrong. In buckets with "conflicts": "latest" an old write may win.'
    remedy = Remedy("Enable NTP on the machine.", "timedatectl set-ntp true")
    return Problem("clock_off", "warn", about, says, means, (remedy,))


def _waiting_problems(seen: Snapshot) -> Iterator[Problem]:
    if seen.change_waits:
        says = f"The ring change is blocked. {' '.join(seen.change_waits)}"
        yield Problem("change_waits", "note", seen.name, says, "Files are served as before.")
    if seen.late_scrub_age_s:
        yield Problem(
            "scrub_late",
            "warn",
            seen.name,
            f"The scrub of {seen.name} is late: no pass has completed for "
            f"{format_time(seen.late_scrub_age_s)}.",
            "Corruption of rarely read files may go undetected.",
            (
                Remedy(
                    "Run a pass at full speed.", seen.ask("/v1/background/scrub/hurry", " -X POST")
                ),
                Remedy(
                    "If it recurs, raise or unset repair.scrub_interval and "
                    "repair.scrub_bytes_per_second."
                ),
            ),
        )
    if seen.tombstones_wait:
        files = format_count(seen.tombstones, "deleted file")
        take = "takes" if seen.tombstones == 1 else "take"
        says = f"{files} still {take} disk space: {seen.tombstones_wait}."
        means = "This has no other effect."
        yield Problem("tombstones_wait", "note", seen.name, says, means)


def _exposure_problems(seen: Snapshot) -> Iterator[Problem]:
    if seen.flooded_at:
        port = seen.flooded_at.rpartition(":")[2]
        yield Problem(
            "gossip_flooded",
            "warn",
            seen.name,
            f"More UDP packets arrive at {seen.flooded_at} than {seen.name} can read, so some "
            "gossip packets are dropped.",
            "Files are served normally, but failure detection is slower.",
            (
                Remedy("Find the sender.", f"tcpdump -n -c 20 udp port {port}"),
                Remedy(
                    "Configure the firewall to allow UDP to this port only from the other nodes."
                ),
            ),
        )
    if seen.open_at:
        yield Problem(
            "open_to_strangers",
            "warn",
            seen.name,
            f"Anybody who reaches {seen.open_at} can act as a member of this cluster.",
            "An unauthenticated peer can read, change and delete all files.",
            (_GIVE_SECRET,),
        )
    if seen.open_to_clients:
        yield Problem(
            "open_to_clients",
            "warn",
            seen.name,
            f"Anybody who reaches {seen.api} can use the store, because `access` is not set.",
            "An unauthenticated client can read, change and delete all files.",
            (
                Remedy(
                    "Give each client a key, and then set `access: keys`.", "dynamo key make NAME"
                ),
                Remedy("Or set `access: open` if only trusted clients can reach this address."),
            ),
        )
    yield from _certificate_problems(seen)
    if seen.log_fault:
        yield Problem(
            "log_fails",
            "warn",
            seen.name,
            f"The log of {seen.name} cannot be written: {seen.log_fault}.",
            "No file is affected, but events are missing from the log.",
            (Remedy("Free up space on the log's disk, or repair the log directory."),),
        )


def _certificate_problems(seen: Snapshot) -> Iterator[Problem]:
    for use, seconds in seen.certificates_end_s.items():
        if seconds >= CERTIFICATE_S:
            continue
        days = int(seconds // 86400)
        when = f"expires in {format_count(days, 'day')}" if days else "expires within a day"
        if seconds < 0:
            when = "has expired"
        is_for_clients = use == "clients"
        section = "tls" if is_for_clients else "cluster.tls"
        yield Problem(
            "certificate_ends" if is_for_clients else "member_certificate_ends",
            "warn",
            seen.name,
            f"The certificate of {seen.name} for {use} {when}.",
            f"Once it has expired, {use} cannot connect to this node.",
            (Remedy(f"Put a new certificate into the files {section}.cert and {section}.key."),),
        )
