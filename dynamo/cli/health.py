"""Collects and describes cluster health for `dynamo status`, `doctor` and `wait`."""

import re
import shlex
from collections.abc import Container, Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple, Protocol

from dynamo import api
from dynamo.api.cluster import ClusterJson, MemberJson, ProcessJson
from dynamo.api.problem_reports import OUTAGE_CODES, rank_severity
from dynamo.api.problems import BaseProblemJson
from dynamo.api.ring import RingChangeJson
from dynamo.cli.diagnosis import describe_tolerance, merge_outage_problems
from dynamo.cli.disks.status_table import list_disks
from dynamo.cli.erasure_coding import describe_pending_fragments, fetch_codes
from dynamo.cli.support.roster import describe_absence, is_in_ring, is_rejected
from dynamo.cli.support.session import Session
from dynamo.cli.verdict import fetch_readiness, fetch_verdict
from dynamo.client.calls import Answer
from dynamo.client.failure import EXIT_CRITICAL, EXIT_DENIED, EXIT_WARNING, Failure
from dynamo.client.network_errors import Unreachable
from dynamo.client.node_client import NodeClient
from dynamo.client.node_release import UnsupportedRelease
from dynamo.text.phrases import (
    escape_control_chars,
    format_count,
    iso_to_epoch_seconds,
    render_duration,
    render_names,
    render_with_verb,
)

_EXIT_STATUSES = {"bad": EXIT_CRITICAL, "warn": EXIT_WARNING}
_DISK_STATES = {"away": "is down", "joining": "is being filled", "leaving": "is being removed"}

DISK_STATES = {"disk_hangs": "disk hung", "disk_fails": "disk failing", "disk_full": "disk full"}
"""State labels by problem code, for a node whose only disk is faulty."""

SLOW_STATES = {"disk_slow": "slow disk", "node_slow": "slow", "processors_starved": "overloaded"}
"""State labels by problem code, for a slow node."""

_CAUSE_RANKS = {
    **dict.fromkeys(OUTAGE_CODES, -1),
    **dict.fromkeys(("node_away", "disk_away", "directory_outdated"), 0),
    **dict.fromkeys((*SLOW_STATES, "transfer_paused"), 1),
}
"""The sort rank of failing requests, and of root causes, which precede their other effects."""


class Diagnosis(NamedTuple):
    """The state of a cluster."""

    problems: list[BaseProblemJson]
    """All problems, the worst first."""

    tolerance: str = ""
    """A line with the durability and the availability, or "" if the node cannot tell."""

    @property
    def messages(self) -> list[BaseProblemJson]:
        """The problems, with one entry for the nodes that are down and all their effects."""
        return merge_outage_problems(self.problems)


def diagnose(session: Session, client: NodeClient, cluster: ClusterJson) -> Diagnosis:
    """Return the cluster's problems, and the failures that it tolerates."""
    verdict = fetch_verdict(session, client, cluster)
    problems = sorted(verdict.problems, key=_rank_problem)
    if cluster.isolation or not verdict.tolerance:
        return Diagnosis(problems)
    has_down_nodes = any(m.liveness != "alive" for m in cluster.members if is_in_ring(m))
    return Diagnosis(problems, describe_tolerance(verdict.tolerance, has_down_nodes=has_down_nodes))


def _rank_problem(problem: BaseProblemJson) -> tuple[bool, int, int]:
    """Put a second store first. The members that run in it are reported as down."""
    code = problem.code
    return code != "store_collision", rank_severity(problem), _CAUSE_RANKS.get(code, 2)


def format_remedy_command(session: Session, command: str) -> str:
    """Return the command of a remedy, with the address through which the user reaches the cluster.

    A node names its own, for which the user may have no route, trusted certificate or login.
    """
    option = f" --node {shlex.quote(session.node)}" if session.node else ""
    return escape_control_chars(re.sub(r" --node \S+$", lambda _: option, command))


class _Graded(Protocol):
    @property
    def severity(self) -> str: ...


def exit_status(problems: Iterable[_Graded]) -> int:
    """Return the exit status for the worst problem, or 0 if the cluster is healthy."""
    return max((_EXIT_STATUSES.get(problem.severity, 0) for problem in problems), default=0)


def down_since(problems: Iterable[BaseProblemJson]) -> dict[str, float]:
    """Return the Unix time at which each down member went down."""
    times_by_node = {
        p.about: iso_to_epoch_seconds(p.since) for p in problems if p.code == "node_away"
    }
    return {name: since for name, since in times_by_node.items() if since is not None}


def state_label(member: ProcessJson, downtime_s: float | None = None) -> str:
    liveness = member.liveness
    refill = member.refill
    if liveness in ("dead", "left"):
        label = "down" if liveness == "dead" else "stopped"
        return label if downtime_s is None else f"{label} for {render_duration(downtime_s)}"
    if liveness == "suspect":
        return "unresponsive"
    if isinstance(member, MemberJson):
        disks = member.disks or []
        if down_disks := [disk for disk in disks if disk.state == "away"]:
            return f"{len(down_disks)} of {format_count(len(disks), 'disk')} down"
        if missing := _missing_processes(member):
            return f"{len(missing)} of {len(processes_of(member))} processes down"
    if refill:
        return f"recovering, {format_count(refill.partitions_left, 'partition')} left"
    return str(member.role) if member.role in ("joining", "leaving") else "healthy"


def processes_of(member: MemberJson) -> list[ProcessJson]:
    """Return a node's processes. A single-process node is returned as its own process."""
    return [process for process in member.processes or (member,) if is_in_ring(process)]


def _is_joining(process: ProcessJson) -> bool:
    return bool(process.liveness == "alive" and process.role == "joining")


def _missing_processes(member: MemberJson) -> list[str]:
    """Return the processes that are down, except disk processes, which are reported as disks."""
    disks = {disk.name for disk in (member.disks or ())}
    return [
        process.name
        for process in processes_of(member)
        if process.liveness != "alive" and process.name not in disks
    ]


class WaitState(NamedTuple):
    """The result of one check of `dynamo wait`."""

    response: Answer[ClusterJson] | None
    """The response of `/v1/cluster`, or None if there was none."""

    reason: str
    """Why to keep waiting, or ""."""

    caveats: Sequence[str] = ()
    """What keeps the cluster from being called healthy, but is no reason to wait."""

    split: str = ""
    """Why two stores that have met both serve, or "". A rollout may go on."""


def check_cluster(
    session: Session, drained_processes: set[str], may_be_unready: Container[str] = ()
) -> WaitState:
    """Check once whether the cluster is healthy.

    `drained_processes` accumulates those that have drained their hints since all members came up.
    Their later hints are ignored, because late responses in a busy cluster always create some.
    The nodes in `may_be_unready` are exempt from the readiness check only. Raise `Failure` if all
    work is done and files are lost.
    """
    try:
        session.nodes.has_responded = False  # The caller repeats the check, so fail fast.
        response = session.client().fetch_cluster()
        cluster = response.value
    except Unreachable as failure:
        return WaitState(None, f"{failure.summary} It may still be starting.")
    except Failure as failure:
        if failure.exit_code == EXIT_DENIED or isinstance(failure, UnsupportedRelease):
            raise  # Waiting cannot fix these.
        return WaitState(None, failure.message)
    processes = [process for member in cluster.members for process in processes_of(member)]
    if any(process.liveness != "alive" for process in processes):
        drained_processes.clear()
    else:
        drained_processes.update(process.name for process in processes if not process.hints)
    members = [m for m in cluster.members if is_in_ring(m) and m.name not in may_be_unready]
    pending_work = list_restart_blockers(cluster, drained_processes)
    if pending_work:
        if not any(member.partitions for member in members):  # The node has no cluster yet.
            own_node = [member for member in members if member.name == cluster.node]
            pending_work = _list_causes(session, cluster, own_node) or pending_work
        elif cluster.change or any(process.hints for process in processes):
            pending_work += _list_causes(session, cluster, members)
        return WaitState(response, escape_control_chars(" ".join(pending_work)))
    try:
        readiness = fetch_readiness(session, members)
        if readiness.obstacle:
            return WaitState(response, escape_control_chars(readiness.obstacle))
        redundancy = session.client().call(api.redundancy.get_redundancy({})).value
        fragment_work = describe_pending_fragments(fetch_codes(session.client()))
    except Failure as failure:
        return WaitState(response, failure.message)
    if readiness.loss and not fragment_work:
        advice = "`dynamo doctor` says how to restore the files, or accept the loss."
        raise Failure(t"{readiness.loss} {advice}", EXIT_CRITICAL)
    if redundancy.settled:
        caveats = [*readiness.caveats, *redundancy.reasons]
        return WaitState(response, fragment_work, caveats, escape_control_chars(readiness.split))
    reasons = escape_control_chars(" ".join(redundancy.reasons))
    if redundancy.files_lost and not fragment_work:
        raise Failure(
            t"{reasons} Lost files are not repaired automatically. See `dynamo doctor`.",
            EXIT_CRITICAL,
        )
    return WaitState(
        response, f"{reasons} {fragment_work or 'If this persists, run `dynamo doctor`.'}"
    )


def _list_causes(
    session: Session, cluster: ClusterJson, members: Sequence[MemberJson]
) -> list[str]:
    """Return what may delay hints or a ring: a hold, or a live node that is not ready."""
    holds = list(cluster.holds)
    are_all_up = all(member.liveness == "alive" for member in members)
    if are_all_up and not (holds or cluster.change):
        with suppress(Failure):
            if obstacle := fetch_readiness(session, members).obstacle:
                return [obstacle]
    return holds


def describe_hold(client: NodeClient) -> list[str]:
    """Return the sentences about a hold for snapshots, if the node reports one."""
    try:
        report = client.call(api.problems.list_problems({"scope": "node"}), repeat=False).value
    except Failure:
        return []
    holds = [problem for problem in report.problems if problem.code == "snapshot_hold"]
    return [f"{hold.says} {hold.means}" for hold in holds]


def list_restart_blockers(
    cluster: ClusterJson, drained_processes: Container[str] = ()
) -> list[str]:
    """List the reasons why it is not yet safe to restart another node.

    Hints held by the processes in `drained_processes` are ignored.
    """
    members = [member for member in cluster.members if is_in_ring(member)]
    down_nodes = [member.name for member in members if member.liveness != "alive"]
    down_processes = [
        name for m in members if m.name not in down_nodes for name in _missing_processes(m)
    ]
    hint_counts = {
        member.name: sum(p.hints for p in processes_of(member) if p.name not in drained_processes)
        for member in members
    }
    hint_holders = [name for name, count in hint_counts.items() if count]
    rejecting_nodes = [name for name in down_nodes if is_rejected(cluster, name)]
    reasons = [describe_absence(cluster, name) for name in rejecting_nodes]
    if names := [name for name in down_nodes if name not in rejecting_nodes]:
        reasons.append(f"{render_with_verb(names)} down.")
    if down_processes:
        noun = "process" if len(down_processes) == 1 else "processes"
        reasons.append(f"The {noun} {render_with_verb(down_processes)} down.")
    evicted = cluster.evicted
    evicted_disks = set()
    for node, disk in list_disks(member for member in members if member.name not in down_nodes):
        if disk.state == "away" and disk.name in evicted:
            evicted_disks.add(disk.name)
        elif state_text := _DISK_STATES.get(disk.state):
            state_text = "is evicted" if disk.name in evicted else state_text
            reasons.append(f"The disk {disk.folder or disk.name} of {node} {state_text}.")
    if recovery := describe_recovery(cluster):
        reasons.append(recovery)
    if hints := sum(hint_counts.values()):
        subject = render_with_verb(hint_holders, "holds", "hold")
        reasons.append(f"{subject} {format_count(hints, 'hint')} for other nodes.")
    joining = [p.name for m in members for p in processes_of(m) if _is_joining(p)]
    if change := cluster.change:
        reasons.append(describe_ring_change(change))
    elif joining := [name for name in joining if name not in evicted_disks]:
        reasons.append(_describe_joiners(joining, evicted))
    if pause := describe_paused_transfers(cluster):
        reasons.append(pause)
    return reasons


def describe_paused_transfers(cluster: ClusterJson) -> str:
    """Return sentences about the nodes that have no space for their new replicas, or ""."""
    if not (names := cluster.paused_transfers):
        return ""
    return (
        f"The transfer to {render_names(names)} is paused, to keep the remaining space for "
        "uploads. Delete files, or add disks or a node. See `dynamo doctor`."
    )


def describe_recovery(cluster: ClusterJson) -> str:
    """Return a sentence about the nodes that are recovering lost data, or ""."""
    names = [m.name for m in cluster.members if is_in_ring(m) and m.refill]
    return f"{render_with_verb(names)} still recovering lost data." if names else ""


def _describe_joiners(names: list[str], evicted: Container[str]) -> str:
    """Describe the members that are up and outside the ring, while it is not changing."""
    if waiting := [name for name in names if name in evicted]:
        return f"The cluster has not let {render_names(waiting)} rejoin. `dynamo status` says why."
    return f"{render_with_verb(names)} joining."  # The change is about to begin.


def describe_ring_change(change: RingChangeJson) -> str:
    """Describe a ring change in progress."""
    activities = (
        (change.joining, "joining"),
        (change.leaving, "leaving"),
        (change.regrouping, "changing the number of processes"),
    )
    clauses = [f"{render_with_verb(names)} {activity}" for names, activity in activities if names]
    text = " and ".join(clauses) or "The ring is changing"
    partitions_left = change.partitions_left
    seconds_left = change.seconds_left
    if change.missing:
        return f"{text}, waiting for {render_names(change.missing)}."
    if partitions_left:
        text += f", {format_count(partitions_left, 'partition')} left"
    elif records := change.records_left:
        text += f", {format_count(records, 'record')} left to verify"
    if seconds_left:
        text += f", about {render_duration(seconds_left)}"
    if reason := change.restart_reason:
        text += f". The verification started over, because {reason}"
    if paused := change.paused:
        text += f". The transfer is paused on {render_names(paused)}. See `dynamo doctor`"
    return text + "."
